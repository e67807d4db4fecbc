"""Checks that no stream stores what the previous release can't read, until the finalization."""

from contracts.messages.frames import is_narrow, split_deadline
from contracts.subjects import JOURNAL_STREAM_PREFIX, QUEUE_STREAM_PREFIX
from contracts.versions import RELEASE
from simulation.audit.books import check
from simulation.audit.journals import NEW_ENCODINGS
from simulation.world import Appended, World


def check_format(world: World, appended: Appended) -> None:
    """Raise InvariantError if a frame has an encoding that the cluster version doesn't allow."""
    if world.cluster_version.active >= RELEASE:
        return
    data = appended.message.data
    if appended.stream.startswith(JOURNAL_STREAM_PREFIX):
        check(data[0] not in NEW_ENCODINGS, "a journal has the new format before the finalization")
    elif appended.stream.startswith(QUEUE_STREAM_PREFIX):
        _, commands = split_deadline(data)
        check(not is_narrow(commands), "a narrow batch was sent before the finalization")
