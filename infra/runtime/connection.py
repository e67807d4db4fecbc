"""Connects a process to the NATS servers in its settings."""

from typing import Any

from contracts.versions import RELEASE
from infra.broker.nats.broker import NatsBroker
from infra.runtime.settings import ServerSettings


async def connect(
    settings: ServerSettings, *, name: str, kind: type[NatsBroker] = NatsBroker, **options: Any
) -> NatsBroker:
    """Connect with the `options` of `NatsBroker.connect`.

    The name gets this release as a suffix, for `ewallet upgrade`.
    """
    return await kind.connect(
        settings.nats_url,
        name=f"{name}@{RELEASE}",
        password=settings.nats_password,
        ca_file=settings.nats_ca_file,
        archive=settings.archive,
        **options,
    )
