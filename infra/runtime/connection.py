"""Connects a process to the NATS servers in its settings."""

from contracts.versions import RELEASE
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import APPEND_S_MAX
from infra.runtime.settings import ServerSettings


async def connect(
    settings: ServerSettings,
    *,
    name: str,
    role: str,
    replicas: int = 1,
    append_timeout_s: float = APPEND_S_MAX,
    reconnect_timeout_s: float = 0,
    inbox: str | None = None,
    kind: type[NatsBroker] = NatsBroker,
) -> NatsBroker:
    """See NatsBroker.connect. The name gets this release as a suffix, for `ewallet upgrade`."""
    return await kind.connect(
        settings.nats_url,
        name=f"{name}@{RELEASE}",
        role=role,
        password=settings.nats_password,
        replicas=replicas,
        append_timeout_s=append_timeout_s,
        reconnect_timeout_s=reconnect_timeout_s,
        ca_file=settings.nats_ca_file,
        archive=settings.archive,
        inbox=inbox,
    )
