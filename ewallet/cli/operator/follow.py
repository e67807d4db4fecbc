"""`ewallet follow`: every business event as a line of JSON."""

import asyncio
import os
from contextlib import suppress
from typing import Any, BinaryIO, Final

import click
import msgspec

from ewallet.cli.escaping import escape_json
from ewallet.cli.operator.connection import (
    marks_folder,
    nats_options,
    read_as_reader,
    reader_settings,
    run_command,
)
from ewallet.cli.options import setting
from ewallet.feed.consumer import Cursor, HistoryReplacedError, write_lines
from infra.broker.port import Broker
from infra.runtime.process import FatalError

_STDOUT: Final = 1
_CURSOR: Final = msgspec.json.Decoder(Cursor)


@click.command()
@click.option("--from-start", is_flag=True, help="Begin with the first event.")
@click.option(
    "--resume",
    "earlier",
    type=click.File("rb"),
    help="File with earlier lines, or - for stdin. Resume after the last line of each partition.",
)
@click.option("--until-now", is_flag=True, help="Exit at the newest event instead of waiting.")
@setting("--partitions", type=click.IntRange(min=1), help="Number of partitions of the wallet.")
@nats_options
def follow(
    *,
    from_start: bool,
    earlier: BinaryIO | None,
    until_now: bool,
    **servers: Any,
) -> None:
    """Print every event as a line of JSON.

    Events are account openings, account changes and transfers. Without --from-start or --resume,
    only new events are printed. The command needs only the readers' password.
    """
    if from_start and earlier is not None:
        raise click.UsageError("Give --from-start or --resume, not both.")
    only_new = not from_start and earlier is None
    if until_now and only_new:
        raise click.UsageError("--until-now needs --from-start or --resume.")
    cursors = [] if earlier is None else _last_cursors(earlier)
    partition_count = reader_settings(servers).partition_count

    async def read(broker: Broker) -> None:
        try:
            await write_lines(
                broker,
                partition_count,
                None if only_new else cursors,
                _Output().write,
                until_now=until_now,
                data_dir=marks_folder(servers),
            )
        except HistoryReplacedError as error:
            raise FatalError(
                f"{error} Discard what you built from the earlier lines, and use --from-start."
            ) from error

    with suppress(KeyboardInterrupt):
        run_command(
            read_as_reader(read, servers, name="follow", restart_hint="Continue with --resume")
        )


def _last_cursors(earlier: BinaryIO) -> list[Cursor]:
    """Return the last cursor of each partition in earlier lines."""
    cursors = {}
    for number, line in enumerate(earlier, 1):
        try:
            cursor = _CURSOR.decode(line)
        except msgspec.DecodeError as error:
            raise click.UsageError(
                f"Line {number} of --resume lacks the partition, sequence and hash of an event"
                f" ({error}). If a crash cut off the last line, remove it."
            ) from error
        cursors[cursor.partition] = cursor
    return list(cursors.values())


class _Output:
    """Standard output, which the lines of all partitions share."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def write(self, lines: bytes) -> None:
        """Write whole lines in a thread, so that a full pipe does not block the NATS connection."""
        async with self._lock:
            await asyncio.to_thread(_write_all, lines)


def _write_all(lines: bytes) -> None:
    rest = memoryview(escape_json(lines))
    while rest:
        rest = rest[os.write(_STDOUT, rest) :]
