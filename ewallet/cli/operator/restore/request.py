"""What the operator has asked a restore to do."""

import shlex
from typing import NamedTuple

from ewallet.cli.operator.connection import NatsOptions
from ewallet.host.data_folder import DataFolder
from infra.runtime.settings import ServerSettings


class Request(NamedTuple):
    """The command's options, and the new wallet's settings."""

    only_check: bool
    allows_holes: bool
    may_supersede: bool
    is_declared_incomplete: bool
    until_ms: int | None
    secret: str | None
    """The source's secret, or None if it is not to be authenticated."""
    settings: ServerSettings
    servers: NatsOptions
    replicas: int
    nats_server: str | None

    @property
    def is_embedded(self) -> bool:
        """Whether the new wallet gets a data folder, instead of servers that run already."""
        return self.servers["nats_url"] is None

    @property
    def folder(self) -> DataFolder:
        """The data folder of a new embedded wallet."""
        return DataFolder(self.servers["data_dir"].expanduser().absolute())

    def command(self, name: str) -> str:
        """Return the command line that runs a command on the new wallet."""
        if self.is_embedded:
            return f"ewallet {name} --data-dir {shlex.quote(str(self.servers['data_dir']))}"
        return f"ewallet {name}"
