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
from contracts.parties import COORDINATOR
from tests.journals.recorded import FOLDER, Account, Message, in_words
from tests.journals.story import told
from tests.reader.desk import Desk
from tests.writer.world import World


def lines_of(world: World) -> Iterator[Message | Account]:
    """Yield the content of a recording: journals, answers and accounts."""
    for party, journal in world.journals.items():
        for data in journal:
            yield Message(party, data, in_words(decode_events(data)))
        if party != COORDINATOR:
            with TemporaryDirectory() as folder:
                answers = answered(Desk(Path(folder), party), journal)
            results = ResultFrame(answers, 1, 2)
            yield Message(party, RESULT_FRAME.encode(results), in_words(results))
    for partition in world.partitions():
        for account_id in partition.accounts.numbers:
            party = world.slots.partition_of(account_id)
            yield Account(party, account_id, *world.columns(account_id))


def answered(desk: Desk, journal: list[bytes]) -> list[Result]:
    """Let a reader follow a journal, and return its results without repeats."""
    results = [result for data in journal for result in desk.take(data).get("proxy", [])]
    return [result for result in results if not result.repeated]


if __name__ == "__main__":
    with (FOLDER / f"{sys.argv[1]}.jsonl").open("xb") as file:
        file.write(msgspec.json.Encoder().encode_lines(lines_of(told())))
