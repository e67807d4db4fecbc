"""Where a journal ends: a stream sequence at or after every frame that is committed.

With one replica, NATS stores a frame before anyone learns of it, so the last sequence that NATS
reports is exact. With more replicas, the responding server may be behind, and only the partition's
leading writer knows the end (`writer.service.read_lease`).
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from contracts.partitions import partition_title
from contracts.subjects import end_subject, journal_stream
from infra.broker.port import APPEND_S_MAX, Broker, BrokerError, NoResponseError
from infra.fail_stop import spawn

_FAILOVER_S: Final = APPEND_S_MAX + 0.5
"""If no writer responds for this long, the partition is taken to have no leader."""
_STORED_S_MAX: Final = 30.0
"""How long NATS may take to report a frame that a running leader has sent."""
_SAMPLES: Final = 16
"""How often NATS is asked for the end of a journal that no writer leads. A deposed stream leader
and its successor race to respond, so a single response may be stale.
"""
_POLL_S: Final = 0.02


def encode_end(stream_sequence: int) -> bytes:
    """Return a leader's response to `request_end`."""
    return b"%d" % stream_sequence


async def request_end(broker: Broker, partition: int) -> int:
    """Ask the leader of a replicated journal for its end.

    The frame at that stream sequence may still be in flight. If that frame is lost, the next
    epoch's first frame takes its place.

    Raise NoResponseError if no leader gives a valid response in time.
    """
    response = await broker.request(end_subject(partition), b"", timeout_s=APPEND_S_MAX)
    if not response.isdigit():
        raise NoResponseError(f"{end_subject(partition)}: response not understood")
    return int(response)


async def committed_ends(broker: Broker, partitions: Collection[int]) -> dict[int, int]:
    """Return, by partition, a stored stream sequence at or after all that is committed now.

    The command line must also work while the writers are stopped, so for a partition without a
    leader this function trusts NATS. Raise BrokerError if a request to NATS fails.
    """
    tasks = {
        partition: spawn(_committed_end(broker, partition), expected=BrokerError)
        for partition in partitions
    }
    try:
        return {partition: await task for partition, task in tasks.items()}
    finally:
        for task in tasks.values():
            task.cancel()
        await asyncio.gather(*tasks.values(), return_exceptions=True)


async def _committed_end(broker: Broker, partition: int) -> int:
    stream = journal_stream(partition)
    loop = asyncio.get_running_loop()
    extent = await broker.extent(stream)
    if not extent.is_replicated:
        return extent.last
    deadline_s = loop.time() + _STORED_S_MAX
    while loop.time() < deadline_s:
        leaders_end = await _end_if_led(broker, partition)
        if leaders_end is None:
            samples = [await broker.last_sequence(stream) for _ in range(_SAMPLES)]
            return max(samples)
        # The leader's last frame may still be in flight, so wait until NATS reports it. If NATS
        # doesn't within the time of a failover, ask again for the leader's end.
        for _ in range(round(_FAILOVER_S / _POLL_S)):
            stored_end = await broker.last_sequence(stream)
            if stored_end >= leaders_end:
                return stored_end
            await asyncio.sleep(_POLL_S)
    raise BrokerError(
        f"{partition_title(partition)}: for {_STORED_S_MAX:g} s, NATS has reported less than the"
        " writer has appended. Check the NATS servers' disks and routes, and try again."
    )


async def _end_if_led(broker: Broker, partition: int) -> int | None:
    """Return the end that the partition's leader reports, or None if it has no leader."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_FAILOVER_S):
            while True:
                with suppress(NoResponseError):
                    return await request_end(broker, partition)
                await asyncio.sleep(_POLL_S)
    return None
