"""Record the present format: python -m tests.journals.record NAME.

A recording is never replaced. If journals change their format, make a new recording. The present
code must still understand the old ones.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from contracts.messages.frames import (
    RESULT_FRAME,
    ResultFrame,
    decode_events,
)
from contracts.messages.results import Result
from contracts.partitions import COORDINATOR
from tests.journals.recorded import FOLDER, Account, Message, in_words
from tests.journals.story import told
from tests.reader.desk import Desk
from tests.writer.world import World


def lines_of(world: World) -> Iterator[Message | Account]:
    """Yield the content of a recording: journals, answers and accounts."""
    for number, journal in world.journals.items():
        for data in journal:
            yield Message(number, data, in_words(decode_events(data)))
        if number != COORDINATOR:
            with TemporaryDirectory() as folder:
                responses = answered(Desk(Path(folder), number), journal)
            results = ResultFrame(responses, 1, 2)
            yield Message(number, RESULT_FRAME.encode(results), in_words(results))
    for partition in world.partitions():
        for account_id in partition.accounts.numbers:
            number = world.slots.partition_of(account_id)
            yield Account(number, account_id, *world.columns(account_id))


def answered(desk: Desk, journal: list[bytes]) -> list[Result]:
    """Let a reader follow a journal, and return its results without repeats."""
    results = [result for data in journal for result in desk.take(data).get("proxy", [])]
    return [result for result in results if not result.duplicate]


if __name__ == "__main__":
    with (FOLDER / f"{sys.argv[1]}.jsonl").open("xb") as file:
        file.write(msgspec.json.Encoder().encode_lines(lines_of(told())))
