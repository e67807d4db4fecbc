"""What a restore tells the operator: its warnings, its result and the next steps."""

import os
import shlex
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import click

from backup.history.stored_cuts import Cut
from backup.restore.completeness import Restored
from backup.restore.origin import Origin
from contracts.chain import tip_after
from contracts.partitions import partition_title
from contracts.timestamps import format_timestamp
from contracts.versions import RELEASE, Version
from ewallet.cli.operator.restore.request import Request
from ewallet.cli.tables import counted
from infra.backup.archive import Archive
from infra.backup.base import Base
from infra.broker.port import FatalBrokerError

say: Final = partial(click.echo, err=True)

_NEXT_STEPS: Final = """\
The wallet is sure to have every write through {certain}. Later ones may be lost.
{first_step}
  2. Repeat every write that had succeeded since then, with its original id and in its original
     order. Include accounts and their settings, but not what --until was meant to undo.
  3. Retry the requests whose outcome was unknown.
  4. Run `{finish}`.
See docs/operate/incomplete-restores.md, also if a repeat is declined."""

_REHEARSAL: Final = """\
This copy is a rehearsal: it serves reads, and rejects every write.
To keep it as your wallet, stop the old one, run `{keep}`, and take the steps below."""

_LOSSLESS: Final = """\
Nothing was lost: the wallet has every write that the old one confirmed, and its API keys.
That is untrue only if the location was rolled back, as to an earlier copy or version, or if the old
wallet paid under --skip-backup-check and has stored no cut there since. In those cases, don't start
this wallet. Restore again, into an empty place, with --incomplete."""

_START: Final = "  1. Start the wallet."

_FIRST_STEP: Final = {
    True: """\
Until you finish the restore, tokens are shut out:
  1. Start the wallet, and run `ewallet keys create`, because this restore omits the API keys.""",
    False: """\
Until you finish the restore, keep the wallet's clients stopped:
  1. Start the wallet.""",
    None: """\
Until you finish the restore, tokens are shut out. Without authentication, stop the clients:
  1. Start the wallet. If it has authentication, run `ewallet keys create`.""",
}
"""By `Origin.has_authentication`."""


def print_result(restored: Restored, request: Request, took_s: float) -> None:
    """Say what was restored, what may be lost, and what to do next."""
    origin = restored.origin
    for partition in range(origin.slots.partition_count):
        if last_frame := origin.first_in_nats(partition).frame:
            sequence = tip_after(last_frame).sequence
            click.echo(f"{partition_title(partition)} is restored through event {sequence:,}.")
    if restored.doubt:
        click.echo(f"This restore is incomplete, because {restored.doubt}.")
    elif origin.restore is None or origin.restore.is_finished:
        click.echo(_LOSSLESS)
    elif not origin.is_rehearsal:
        click.echo("This restore adds no loss, but the old wallet's own restore is unfinished.")
    if origin.is_rehearsal:
        click.echo(_REHEARSAL.format(keep=request.command("keep-restore")))
    if restored.certain_ms is not None:
        steps = _NEXT_STEPS.format(
            certain=format_timestamp(max(restored.certain_ms, 0)),
            first_step=_FIRST_STEP[origin.has_authentication] if restored.doubt else _START,
            finish=request.command("finish-restore"),
        )
        click.echo(steps)
    if request.is_embedded:
        next_step = f"start the wallet with the same settings: {request.command('up')}"
        if request.nats_server and request.nats_server != os.environ.get("EWALLET_NATS_SERVER"):
            next_step += f" --nats-server {shlex.quote(request.nats_server)}"
    else:
        next_step = "start the wallet's services"
    click.echo(f"restored in {took_s:.1f} s; now {next_step}")


def warn_of_base(base: Base | None, *, is_authenticated: bool) -> None:
    """Say so if the history begins at a base."""
    if base is None:
        return
    say(f"note: the history begins at a base, at {format_timestamp(base.at_ms)}.")
    if not is_authenticated:
        say(
            "warning: nothing authenticates the balances in that base. Run `ewallet verify` with a"
            " checkpoint that names it."
        )


def warn_of_later_parts(source: Archive, cut: Cut) -> None:
    """Warn of frames that parts have beyond the last cut."""
    for partition, journal in cut.journals.items():
        newest = max(source.location.parts(journal.name, refresh=True), default=0)
        if newest <= journal.archived:
            continue
        with suppress(FatalBrokerError):  # a restore doesn't need it
            later = source.messages(journal.name, newest)[-1].sequence - journal.stream_sequence
            if later > 0:
                say(
                    f"warning: {partition_title(partition)} has {counted(later, 'frame')} in parts"
                    " beyond the last cut. No cut vouches for them, so they are left out."
                )


def warn_of_upgrade(cluster_version: Version) -> None:
    """Warn if the restore finalizes an upgrade."""
    if cluster_version < RELEASE:
        say(f"warning: this restore finalizes the upgrade from {cluster_version} to {RELEASE}.")


def warn_of_replays(origin: Origin, partitions: Iterable[int]) -> None:
    """Say which of the partitions without a snapshot must replay their past."""
    for partition in partitions:
        if (tail := origin.tail_of(partition)).first > 1:
            say(
                f"{partition_title(partition)} gets no snapshot, so its first start replays"
                f" {counted(tail.last, 'frame')}."
            )


def warn_of_keys(api_keys: str) -> None:
    """Warn of the API keys that a split's cut or an old backup file brings along."""
    if api_keys:  # no checkpoint covers them
        say(
            "warning: this backup has API keys, which only `ewallet split` includes. The restored"
            " wallet accepts them, even if they were revoked since. Review them with `ewallet keys"
            " list` before you start the proxies."
        )


def warn_of_discarded_events(until_ms: int | None) -> None:
    """Warn of the consequences of --until."""
    if until_ms is not None:
        say(
            f"warning: a restore to {format_timestamp(until_ms)} discards all later events and"
            " forgets their idempotency keys. A client that retries one of those transfers makes it"
            " again. Cursors and page tokens for those events are rejected."
        )
