"""Ends a run with the checks of `ewallet verify`, over the journals as the broker stores them."""

from collections.abc import Iterator

from contracts.chain import Chained, genesis, verify_frame
from contracts.partitions import all_partitions
from contracts.subjects import journal_stream
from ewallet.audit.verifier import verify_frames
from ewallet.backup.history import Frame
from simulation.audit.books import check
from simulation.processes import PARTITION_COUNT
from simulation.world import World


def check_verified(world: World) -> None:
    """Raise InvariantError if `verify` has a finding."""
    findings = verify_frames(PARTITION_COUNT, [*_frames(world)]).findings
    check(not findings, "; ".join(map(str, findings)))


def _frames(world: World) -> Iterator[Frame]:
    for partition in all_partitions(PARTITION_COUNT):
        tip = genesis(partition)
        for message in world.server.streams[journal_stream(partition)].messages:
            if isinstance(link := verify_frame(tip, message.data), Chained):
                tip = link.tip
                yield Frame(partition, tip, link.content, message.data)
