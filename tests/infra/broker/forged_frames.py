"""Frames that continue a hash chain, and frames with a forged epoch."""

from collections.abc import Sequence

from contracts.chain import Tip, tip_after
from contracts.messages.events import JOURNAL_FORMAT, AccountOpened, EpochOpened
from tests.support.chained_frames import next_frame


def frames_after(tip: Tip, *names: str) -> list[bytes]:
    """Return a frame for each name. A capitalised one opens an epoch, others open an account."""
    frames = []
    for name in names:
        event = (
            EpochOpened(name, b"key", JOURNAL_FORMAT)
            if name.istitle()
            else AccountOpened(name, "USD", 0)
        )
        tip, data = next_frame(tip, event)
        frames.append(data)
    return frames


def with_forged_epoch(journal: Sequence[bytes]) -> list[bytes]:
    """Replace the last frame but one, so that the last one looks fenced."""
    return [*journal[:-2], *frames_after(tip_after(journal[-3]), "Forged"), journal[-1]]
