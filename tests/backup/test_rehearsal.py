"""Which restores are rehearsals, and how their record changes."""

from pathlib import Path
from typing import Final

import msgspec
import pytest
from msgspec.structs import replace

from backup.history.stored_cuts import store_cut
from backup.restore.takeover import supersedes_paying_wallet
from backup.service.finish import finish_restore, keep_restore
from infra.backup.succession import claim
from infra.backup.timeline import cut_name
from infra.broker.restore_record import (
    RestoreRecord,
    begin_restore,
    read_restore_record,
    store_restore_record,
)
from tests.backup.archived_wallet import SECRET, new_wallet

pytestmark = pytest.mark.virtual_time

RECORDS: Final = {
    "none": None,
    "rehearsal": RestoreRecord(is_rehearsal=True),
    "unfinished": RestoreRecord(),
    "finished": RestoreRecord(is_finished=True),
}


@pytest.mark.parametrize(
    ("before", "step", "after"),
    [
        ("none", "keep", "none"),
        ("none", "finish", "none"),
        ("none", "replace by a restore", "unfinished"),
        ("rehearsal", "keep", "unfinished"),
        ("rehearsal", "finish", "finished"),
        ("rehearsal", "replace by a restore", "rehearsal"),
        ("unfinished", "keep", "unfinished"),
        ("unfinished", "finish", "finished"),
        ("unfinished", "replace by a restore", "unfinished"),
        ("finished", "keep", "finished"),
        ("finished", "finish", "finished"),
        ("finished", "replace by a restore", "unfinished"),
    ],
)
async def test_the_transitions_of_the_record(
    tmp_path: Path, before: str, step: str, after: str
) -> None:
    broker = (await new_wallet(tmp_path)).world.connect()
    if record := RECORDS[before]:
        await store_restore_record(broker, record)
    if step == "keep":
        await keep_restore(broker, SECRET)
    elif step == "finish":
        await finish_restore(broker, SECRET)
    else:
        await store_restore_record(broker, begin_restore(record, 0, None))
    stored = await read_restore_record(broker)
    assert (stored and replace(stored, finished_ms=0)) == RECORDS[after]


def test_an_unfinished_restore_of_2_7_is_no_rehearsal() -> None:
    stored = b'{"is_finished":false,"predecessors":[],"certain_ms":5,"finished_ms":0}'
    assert not msgspec.json.decode(stored, type=RestoreRecord).is_rehearsal


async def test_a_file_replaces_a_wallet_only_by_superseding_one_that_may_pay(
    tmp_path: Path,
) -> None:
    wallet = await new_wallet(tmp_path)
    location = wallet.location
    cut = await wallet.back_up()
    assert supersedes_paying_wallet(location, [cut.timeline])
    assert not supersedes_paying_wallet(location, [])

    never_started = str(int(cut.timeline) + 1)
    claim(location, never_started, SECRET, [], {})
    assert not supersedes_paying_wallet(location, [never_started])

    store_cut(location, replace(cut, number=cut.number + 1, restore=RECORDS["rehearsal"]), SECRET)
    assert not supersedes_paying_wallet(location, [cut.timeline])

    location.create(cut_name(cut.timeline, cut.number + 2), b"damaged")
    assert supersedes_paying_wallet(location, [cut.timeline])
