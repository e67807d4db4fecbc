"""The options of `ewallet up`, and what it has fixed before its first child starts."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ewallet.host.child import Program
from ewallet.host.data_folder import DataFolder
from ewallet.nats.configuration import NatsSettings
from ewallet.nats.permissions import Role
from infra.backup.archive import Archive
from infra.broker.nats.broker import NatsBroker
from infra.runtime.settings import ServerSettings, read_settings
from proxy.config import ProxySettings

OVERRIDDEN: Final = {
    "EWALLET_NATS_URL": "",
    "EWALLET_NATS_PASSWORD_FILE": "",
    "EWALLET_NATS_CA_FILE": "",
    "EWALLET_HTTP_PORT": "",
}
"""Variables that `ewallet up` sets itself, so inherited values are ignored."""


@dataclass(frozen=True, kw_only=True)
class UpSettings:
    """The options of `ewallet up`. `partitions` is None to use the data folder's number."""

    data_dir: Path
    http_port: int
    partitions: int | None
    groups: int
    writers: int
    """Number of writers in each group."""
    proxies: int | None
    """None to size them to the CPUs."""
    backup_metrics_port: int | None
    nats_server: str | None
    log_to_stderr: bool
    test_clock: int | None
    """Set to create a test wallet, whose clock starts at this time, Unix ms."""
    skip_backup_check: bool = False
    """Whether the wallet may pay before it has been compared with its backup."""
    backup_wait: bool = True
    """Whether the wallet waits for a named backup. See `Plan.waits`."""
    confirm_move: str | None = None
    """See `DataFolder.confirm_move`."""
    services: Mapping[str, str]
    """The environment of all services, except for what `ewallet up` sets itself."""


@dataclass(frozen=True, kw_only=True)
class Plan:
    """Everything that is fixed before the first child starts."""

    settings: UpSettings
    proxy: ProxySettings
    folder: DataFolder
    partitions: int
    http_port: int
    nats_binary: Path
    nats_version: str
    server: Program
    nats: NatsSettings
    location_record: Mapping[Path, str]
    """The data folder's, from before this start."""
    waits: bool
    """Whether the wallet shows nothing until its backup has it."""

    @property
    def has_own_backup(self) -> bool:
        """Whether the backup is in the data folder."""
        return self.settings.services["EWALLET_BACKUP"] == str(self.folder.backup)

    @property
    def copier_count(self) -> int:
        """One for each of several groups. A single group leaves the copying to the backup service.

        A waiting wallet has none, because copiers add two requests to each cut.
        """
        groups = self.settings.groups
        return groups if groups > 1 and not self.waits else 0

    def required_backup(self) -> tuple[Archive, str]:
        """Return the backup's archive and its secret. Raise FatalError if either can't be read."""
        variables = {**self.settings.services, **OVERRIDDEN}
        return read_settings(ServerSettings, variables).required_backup()

    async def connect(self) -> NatsBroker:
        """Connect to the wallet's server with the writers' password, and without the archive."""
        url = self.nats.url(Role.WRITER)
        return await NatsBroker.connect(url, name="up", role=Role.WRITER.value)

    def log(self, name: str) -> Path | None:
        """Return the log file of the child process `name`, or None if it logs to stderr."""
        return None if self.settings.log_to_stderr else self.folder.log(name)
