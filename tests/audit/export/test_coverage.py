"""No report shows a time or a period that its tables don't cover."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import duckdb
import pytest

from audit.export.database import (
    DatabaseError,
    catch_up,
    catch_up_with_backup,
    complete_ms,
    run_query,
)
from backup.history.stored import StoredHistory
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from contracts.messages.commands import CloseTimestamp
from contracts.timestamps import format_timestamp, parse_timestamp
from infra.backup.locations import Folder
from infra.broker.port import APPEND_S_MAX
from infra.broker.slot_map import ensure_slot_map
from tests.audit.export.office import Office
from tests.audit.verification.forgery import run
from tests.backup.based_wallet import history_from_base
from tests.backup.growing_wallet import SECRET, stored
from writer.core.accounts.fingerprints import TEST_WALLET_KEY

pytestmark = pytest.mark.slow

END = "2025-12-01T04:59:59.999Z"
"""The last millisecond of November in New York."""
ZONE = "time_zone := 'America/New_York'"
PERIOD = f"'2025-11-01', '2025-11-30', {ZONE}"
QUERIES = (
    f"FROM trial_balance({PERIOD})",
    f"FROM trial_balance({PERIOD}, date_key := 'date') SELECT closing WHERE account = 'card'",
    f"FROM trial_balance({PERIOD}) WHERE account LIKE 'unused:%'",
    f"FROM trial_balance('2025-10-01', '2025-10-31', booked_until := '{END}')",
    f"FROM late_entries('2025-11-30', '2025-11-02', {ZONE})",
    f"FROM late_entries('2025-10-31', '{END}')",
    f"FROM late_entries('2025-10-31', '2025-11-02', booked_until := '{END}')",
    f"FROM dated_entries({ZONE}, first_day := '2025-11-30', last_day := '2025-11-30')",
    f"FROM dated_entries({ZONE}, last_day := '2025-11-30') WHERE account_id = 'unused'",
    f"FROM dated_entries({ZONE}, last_day := '2025-11-30') WHERE amount > 5000",
    f"FROM dated_entries({ZONE}, last_day := '2025-11-30') WHERE time > '2025-11-20'",
    f"FROM late_entries('2025-10-31', '{END}') WHERE account_id = 'unused'",
    f"FROM balances_at('{END}') WHERE currency = 'XXX'",
    f"FROM dated_entries({ZONE}, last_day := '2025-11-30') WHERE stated_date IS NOT NULL",
    f"FROM dated_entries({ZONE}, last_day := '2025-11-30') LIMIT 1",
    f"FROM (VALUES ('2025-11-30')) AS ends(day), trial_balance(day, day, {ZONE})",
    f"FROM dated_entries(booked_until := '{END}')",
    f"FROM totals_at('{END}')",
    f"FROM totals_at('{END}') WHERE currency = 'XXX'",
    f"FROM balances_at('{END}') WHERE account_id = 'unused'",
    f"FROM (VALUES ('2025-11-02'), ('{END}')) AS ends(moment), totals_at(moment)",
)


def command(*arguments):
    with ThreadPoolExecutor(1) as thread:  # commands run an event loop of their own
        return thread.submit(run, *arguments).result()


def office_with_a_sale():
    office = Office(1)
    office.set_clock("2025-11-10T12:00:00Z")
    office.pay("bank", "card", 10_000)
    return office


async def back_up(office, folder, complete_through=None):
    """Store a cut now, or else at the moment at which it is complete through a timestamp."""
    broker = await office.broker()
    await ensure_slot_map(broker, office.slots)
    await asyncio.to_thread(folder.mkdir, exist_ok=True)

    async def cut_at(**clock):
        limits = CutLimits(idle_ms=0)
        async with CutWriter(broker, Folder(folder), SECRET, limits=limits, **clock) as cuts:
            return await cuts.catch_up()

    if complete_through is None:
        await cut_at()
    else:
        end_ms = parse_timestamp(complete_through)
        cut = await cut_at(now_ms=lambda: end_ms + int(1_000 * APPEND_S_MAX))
        assert cut.complete_ms == end_ms
    return stored(Folder(folder))


def assert_all_fail(file):
    with duckdb.connect(file, read_only=True) as client:
        errors = {}
        for query in QUERIES:
            try:
                client.execute(query).fetchall()
            except duckdb.Error as error:
                errors[query] = str(error)
    assert [each for each in QUERIES if "The tables end at" not in errors.get(each, "")] == []


def assert_all_pass(file):
    with duckdb.connect(file, read_only=True) as client:
        for query in QUERIES:
            client.execute(query).fetchall()
        assert client.execute(QUERIES[1]).fetchall() == [(100,)]


async def test_every_macro_fails_in_a_kept_file_that_ends_a_millisecond_too_early(tmp_path):
    office = office_with_a_sale()
    early = "2025-12-01T04:59:59.998Z"
    await catch_up_with_backup(tmp_path / "copy", await back_up(office, tmp_path / "a", early))
    assert_all_fail(tmp_path / "copy")
    until = f"FROM trial_balance({PERIOD}, booked_until := '{early}') SELECT closing"
    assert (100,) in run_query(tmp_path / "copy", until)

    # An idle wallet's next cut has no new event.
    await catch_up_with_backup(tmp_path / "copy", await back_up(office, tmp_path / "a", END))
    assert_all_pass(tmp_path / "copy")


async def test_every_macro_fails_even_if_the_tables_have_no_rows(tmp_path):
    backup = await back_up(office_with_a_sale(), tmp_path / "backup", "2025-11-11T00:00:00Z")
    await catch_up_with_backup(tmp_path / "copy", backup)
    with duckdb.connect(tmp_path / "copy") as database:
        for part in ("entries_final", "transfers_final", "accounts_current"):
            database.execute(f"ALTER TABLE stored.{part} RENAME TO old_{part}")
            database.execute(f"CREATE TABLE stored.{part} AS FROM stored.old_{part} LIMIT 0")
    assert_all_fail(tmp_path / "copy")


async def test_an_open_period_needs_the_days_that_are_over(tmp_path):
    backup = await back_up(office_with_a_sale(), tmp_path / "backup", "2025-11-20T04:59:59.999Z")
    await catch_up_with_backup(tmp_path / "copy", backup)
    query = "SELECT covers_period($first, $last, 'America/New_York', NULL, $now)"
    for first, last in (("2025-11-01", "2025-11-30"), ("2025-11-01", None), (None, "2099-12-31")):
        period = {"first": first, "last": last}
        on_the_20th = run_query(tmp_path / "copy", query, period | {"now": "2025-11-21T04:59:59Z"})
        assert list(on_the_20th)[1:] == [(True,)]
        with pytest.raises(DatabaseError, match="before the period does"):
            list(run_query(tmp_path / "copy", query, period | {"now": "2025-11-21T05:00:00Z"}))


async def test_both_commands_fail_without_output_and_say_how_to_see_what_there_is(tmp_path):
    end = "2025-11-11T00:00:00.000Z"
    await back_up(office_with_a_sale(), tmp_path / "backup", end)
    source = "--backup", tmp_path / "backup", "--data-dir", tmp_path, "--csv"
    november = "trial-balance", "2025-11-01", "2025-11-30"
    for arguments in (november, (*november, "--booked-after", end), ("sql", QUERIES[0])):
        result = command(*arguments, *source)
        assert (result.exit_code, result.stdout) == (1, "")
        assert f"add --booked-until {end}" in result.stderr
    assert "card,EUR,0.00,0.00,100.00" in command(*november, *source, "--booked-until", end).stdout


@pytest.fixture
def marked(monkeypatch):
    """A test wallet, whose clock stands at 10 November 2025."""
    monkeypatch.setattr("tests.writer.world.KEY", TEST_WALLET_KEY)
    return office_with_a_sale()


async def test_a_test_wallets_backup_ends_by_its_own_clock(tmp_path, marked):
    backup = await back_up(marked, tmp_path / "stopped")
    assert backup.complete_ms > parse_timestamp(END)
    source = "--backup", tmp_path / "stopped", "--data-dir", tmp_path
    result = command("trial-balance", "2025-11-01", "2025-11-30", *source)
    assert (result.exit_code, result.stdout) == (1, "")
    assert "complete through 2025-11-10T11:59:59.999Z" in result.stderr
    assert_all_fail(tmp_path / "sql-backup.duckdb")
    for arguments in (("replay",), ("export", tmp_path / "tables")):
        result = command(*arguments, *source, "--until", END)
        assert (result.exit_code, result.stdout) == (os.EX_CONFIG, "")
        assert "complete only through 2025-11-10" in result.stderr
    assert not list((tmp_path / "tables").iterdir())

    marked.set_clock("2025-12-01T05:00:00Z")
    marked.command(CloseTimestamp("any", 0))
    moved = await back_up(marked, tmp_path / "moved")
    await catch_up_with_backup(tmp_path / "sql-backup.duckdb", moved)
    assert_all_pass(tmp_path / "sql-backup.duckdb")


async def test_a_test_wallet_is_recognised_by_its_base(tmp_path, marked):
    broker = await marked.broker()
    base = (await history_from_base(broker, marked.slots, marked.written, tmp_path)).base
    whole = await back_up(marked, tmp_path / "backup")
    await catch_up_with_backup(tmp_path / "copy", StoredHistory(whole.location, whole.cut, base))
    assert format_timestamp(complete_ms(tmp_path / "copy")) == "2025-11-10T11:59:59.999Z"


async def test_the_entries_through_a_day_before_a_base_are_an_error(tmp_path):
    office = office_with_a_sale()
    broker = await office.broker()
    base = (await history_from_base(broker, office.slots, office.written, tmp_path)).base
    whole = await back_up(office, tmp_path / "backup")
    await catch_up_with_backup(tmp_path / "copy", StoredHistory(whole.location, whole.cut, base))
    query = "FROM dated_entries(last_day := $day)"
    assert list(run_query(tmp_path / "copy", query, {"day": "2025-11-11"}))[1:]
    with pytest.raises(DatabaseError, match="before a base on 2025-11-10 is lost"):
        list(run_query(tmp_path / "copy", query, {"day": "2025-11-09"}))


async def test_a_running_test_wallet_has_its_open_month_but_its_kept_file_does_not(
    tmp_path, marked
):
    await catch_up(tmp_path / "copy", await marked.broker(), 1)
    assert list(run_query(tmp_path / "copy", QUERIES[1], is_current=True))[1:] == [(100,)]
    assert_all_fail(tmp_path / "copy")


async def test_a_running_wallets_kept_file_covers_the_time_until_it_was_read(tmp_path):
    await catch_up(tmp_path / "copy", await office_with_a_sale().broker(), 1)
    assert_all_pass(tmp_path / "copy")
    later = {"later": datetime.now(UTC) + timedelta(days=1)}
    with pytest.raises(DatabaseError, match="The tables end at"):
        list(run_query(tmp_path / "copy", "FROM totals_at($later)", later))
