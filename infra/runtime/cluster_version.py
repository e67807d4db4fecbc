"""A service's view of the cluster version, which gates all that the previous release can't read."""

import asyncio
import logging
from functools import partial
from typing import Final, Self

from contracts.versions import PREVIOUS_RELEASE, RELEASE, Version
from infra.broker.port import Broker, BrokerError
from infra.broker.slot_map import ObsoleteReleaseError, read_cluster_version
from infra.runtime.process import FatalError, retry_until_success

_log = logging.getLogger(__name__)

REFRESH_S: Final = 2.0
"""Interval between a service's reads of the cluster version."""


class ClusterVersion:
    """The version that the wallet has turned on, as far as this process knows."""

    def __init__(self, active: Version = RELEASE) -> None:
        self.active = active
        """It may lag behind the wallet's, but is never ahead of it and never decreases."""

    @classmethod
    async def load(cls, broker: Broker) -> Self:
        """Wait until the wallet exists, and read its version.

        Raise FatalError or ObsoleteReleaseError if this release can't run under it.
        """
        read = partial(read_cluster_version, broker)
        active = await retry_until_success(broker, read, "the cluster version")
        if active < PREVIOUS_RELEASE:
            raise FatalError(
                f"The cluster version is {active}, and {RELEASE} can roll only from"
                f" {PREVIOUS_RELEASE}. Upgrade and finalize one minor release at a time, or stop"
                f" all services and run `ewallet upgrade finalize` of {RELEASE}."
            )
        if active < RELEASE:
            _log.warning(
                "The cluster version is %s, so what is new in %s is off. When all processes are"
                " upgraded, run `ewallet upgrade finalize`.",
                active,
                RELEASE,
            )
        return cls(active)

    async def follow(self, broker: Broker) -> None:
        """Keep `active` current until cancelled.

        Raise ObsoleteReleaseError if an upgrade left this process behind, such as a paused one.
        """
        while True:
            await asyncio.sleep(REFRESH_S)
            try:
                stored = await read_cluster_version(broker)
            except ObsoleteReleaseError:
                raise
            except BrokerError:
                continue  # lagging behind is safe
            if stored > self.active:  # a deposed NATS leader may return an earlier value
                self.active = stored
                _log.info("The upgrade is finalized: the cluster version is %s.", stored)
