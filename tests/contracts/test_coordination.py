"""Writer and reader each define which amounts a step moves. Both definitions must agree."""

from contracts.protocols import MOVES
from reader.core.coordinated import POSTED_BY_OUTCOME, POSTED_BY_STEP


def test_the_reader_posts_what_the_writer_moves() -> None:
    moved = {step: move.posted for (_, step), move in MOVES.items() if move.posted}
    assert moved == dict(POSTED_BY_STEP) | dict(POSTED_BY_OUTCOME)
