"""Record the current journal format: python -m tests.journals.record NAME.

NAME is `format-N`, or `split-N` for a wallet that is split, where N is the format's number.
A recording is never replaced. When the format changes, add a new one; the current code must still
understand the old ones.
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
from tests.journals.recorded import FOLDER, Account, Message, describe
from tests.journals.scenario import play_scenario, play_splits
from tests.reader.desk import Desk
from tests.writer.world import Cores


def lines_of(world: Cores) -> Iterator[Message | Account]:
    """Yield the content of a recording: journals, results and accounts."""
    for number, journal in world.journals.items():
        for data in journal:
            yield Message(number, data, describe(decode_events(data)))
        if number != COORDINATOR:
            with TemporaryDirectory() as folder:
                responses = results_of(Desk(Path(folder), number), journal)
            results = ResultFrame(responses, [], 2)
            yield Message(number, RESULT_FRAME.encode(results), describe(results))
    for partition in world.partitions():
        for account_id in partition.accounts.numbers:
            number = world.slots.partition_of(account_id)
            yield Account(number, account_id, *world.columns(account_id))


def results_of(desk: Desk, journal: list[bytes]) -> list[Result]:
    """Feed a journal to a reader, and return its results without duplicates."""
    results = [result for data in journal for result in desk.take(data).get("proxy", [])]
    return [result for result in results if not result.duplicate]


if __name__ == "__main__":
    play = play_splits if sys.argv[1].startswith("split") else play_scenario
    with (FOLDER / f"{sys.argv[1]}.jsonl").open("xb") as file:
        file.write(msgspec.json.Encoder().encode_lines(lines_of(play())))
