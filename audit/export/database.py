"""The DuckDB file of `ewallet sql`: an export that each run continues where the last one ended.

Loading rows into DuckDB costs three times as much as writing them as Parquet. So a large file of a
run stays as it is, in a folder beside the database, and only small ones are loaded. Each table is a
view of both. One transaction stores a run's rows, the names of its files and the state to resume
from, so an interrupted run leaves only files that the next one deletes.
"""

import glob
import secrets
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from typing import Any, Final

import duckdb
import msgspec
from msgspec.structs import replace

from audit.export.coverage import SET_CURRENT, checked
from audit.export.history_end import is_test_wallet
from audit.export.opening import add_base
from audit.export.parquet import add_history, parquet_files
from audit.export.rows import TABLES, final_schema
from audit.export.state import Snapshot, State
from audit.export.trial_balance import MACROS
from backup.history.bound import StoredBound
from backup.history.running import SeekableHistory, WalletHistory
from backup.history.source import History, Progress, no_progress, proven_ms
from backup.history.stored import StoredHistory
from contracts.chain import Tip, genesis, tip_after
from contracts.messages.frames import decode_events, frame_hash
from contracts.partitions import COORDINATOR
from contracts.subjects import journal_stream
from infra.backup.base import Base, JournalBase, journal_base
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.committed_end import committed_ends
from infra.broker.port import Broker, StoredMessage
from infra.broker.verifier import Link
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from infra.storage.checked_file import make_folder
from infra.storage.paths import exists, find_paths

LOADED_ROWS_MAX: Final = 50_000
"""Files with more rows are queried in place."""

MEMORY_MAX: Final = "1GB"
"""Larger queries spill to disk, because the wallet may need the rest of the memory."""

DatabaseError = duckdb.Error
"""Any DuckDB error. Its message is suitable for users."""

_NULL_IN_OLDER_ROWS: Final = frozenset(
    {
        "parts",
        "previous_spending_limit_also",
        "previous_spending_limit_also_utc_offset",
        "privileged",
        "spending_limit_also",
        "spending_limit_also_utc_offset",
    }
)
"""A file that lacks these columns needs no rebuild. Only journal format 15 fills those of holds and
limits, and the one macro that needs `privileged` fails where it is unknown.
"""

_OTHER_VERSION: Final = "Another version of ewallet made this file."
_LOST: Final = "The wallet has lost events that this file lacks, and its history begins at a base."

_SCHEMA: Final = """
CREATE SCHEMA IF NOT EXISTS stored;
CREATE TABLE IF NOT EXISTS stored.positions (
    partition INTEGER, sequence BIGINT, stream_sequence BIGINT, hash BLOB
);
CREATE TABLE IF NOT EXISTS stored.files (part VARCHAR, name VARCHAR);
CREATE TABLE IF NOT EXISTS stored.state (snapshot BLOB);
CREATE TABLE IF NOT EXISTS stored.base (at_ms BIGINT);
CREATE TABLE IF NOT EXISTS stored.coverage (complete_ms BIGINT, is_test_wallet BOOLEAN);
"""

_BALANCES: Final = """
SELECT account_id, currency, coalesce(posted.balance, 0) AS balance
FROM accounts
LEFT JOIN (
    SELECT account_id, sum(amount) AS balance
    FROM entries WHERE time <= cut::TIMESTAMPTZ GROUP BY account_id
) AS posted USING (account_id)
WHERE opened_at <= cut::TIMESTAMPTZ
"""

_TOTALS: Final = f"""
CREATE OR REPLACE MACRO balances_at(cut) AS TABLE {checked(_BALANCES, "covers_time(cut)")};

CREATE OR REPLACE MACRO totals_at(cut) AS TABLE
SELECT
    currency, sum(greatest(balance, 0)) AS positive, sum(least(balance, 0)) AS negative,
    (
        SELECT coalesce(sum(amount), 0) FROM clearing
        WHERE clearing.currency = balances.currency AND time <= cut::TIMESTAMPTZ
    ) AS in_transit
FROM balances_at(cut) AS balances GROUP BY currency ORDER BY currency;

CREATE OR REPLACE VIEW totals AS
SELECT
    currency, sum(greatest(balance, 0)) AS positive, sum(least(balance, 0)) AS negative,
    (
        SELECT coalesce(sum(amount), 0) FROM clearing WHERE clearing.currency = accounts.currency
    ) AS in_transit
FROM accounts GROUP BY currency ORDER BY currency;
"""  # noqa: S608 - it is made of constants
"""`in_transit` comes from postings of its own, so a sum of zero is a check and not a tautology."""

_REFUNDS: Final = """
CREATE OR REPLACE VIEW refunds AS
SELECT transaction_id, from_account_id, to_account_id, currency, sum(amount) AS amount, refunded
FROM transfers
JOIN (
    SELECT
        refund_of_transaction_id AS transaction_id,
        transfers.to_account_id AS from_account_id,
        transfers.from_account_id AS to_account_id,
        sum(amount) AS refunded
    FROM transfers
    WHERE refund_of_transaction_id IS NOT NULL AND status = 'completed' GROUP BY ALL
) USING (transaction_id, from_account_id, to_account_id)
WHERE status = 'completed' GROUP BY ALL;
"""
"""A payment consumes its id for every payer, so the join needs no first payer."""

_REJECTIONS: Final = """
CREATE OR REPLACE VIEW rejections AS
WITH legs AS (
    SELECT
        *,
        bool_or(transfer_index IS NULL OR transfer_index = 0) OVER payer AS is_first_payer,
        bool_or(transfer_index IS NULL OR transfer_index = leg) OVER payer AS has_failed,
        code IN ('account_not_owned', 'idempotency_conflict')
            OR (drawn AND coordination != 'tcc') AS is_id_unconsumed
    FROM transfers WHERE status = 'rejected'
    WINDOW payer AS (PARTITION BY from_account_id, transaction_id, partition, sequence)
)
SELECT
    from_account_id AS account_id, time, code, NOT has_failed AS other_payer_failed, transaction_id,
    to_account_id, if(is_first_payer, hold_id, NULL) AS hold_id,
    coalesce(requested_amount, amount) AS amount, currency, reference, metadata
FROM legs WHERE is_first_payer OR (has_failed AND NOT is_id_unconsumed)
UNION ALL BY NAME
SELECT
    account_id, placed_at AS time, code, false AS other_payer_failed, hold_id, amount, currency,
    reference, metadata
FROM holds WHERE status = 'rejected';
"""
"""The rule of `reader.queries.rejections`. A later payer's failure leaves its id unconsumed if the
caller may not debit it, if the id was in use, or if it is a source of a draw that never began.
"""

_TURNOVER: Final = """
CREATE OR REPLACE VIEW turnover AS
WITH completed AS NOT MATERIALIZED (
    SELECT
        *,
        refund_of_transaction_id IS NOT NULL AS is_linked,
        force AND NOT is_linked AND metadata['reverses_refund'] IS NOT NULL AS reverses_refund
    FROM transfers WHERE status = 'completed' AND NOT drawn
),
forced AS (
    SELECT
        from_account_id, to_account_id, transaction_id, time, is_linked, refund_of_transaction_id,
        metadata['dispute'] AS dispute,
        metadata['chargeback_of'] IS NOT NULL AS is_labelled,
        row_number() OVER (PARTITION BY dispute ORDER BY time, sequence) = 1 AS is_first
    FROM completed
    WHERE force AND NOT reverses_refund AND (is_labelled OR dispute IS NOT NULL)
),
disputed_orders AS (
    SELECT dispute, refund_of_transaction_id AS order_id FROM forced WHERE is_linked
),
unlinked_chargebacks AS (
    SELECT from_account_id, transaction_id FROM forced WHERE NOT is_linked AND is_labelled
    UNION
    SELECT from_account_id, transaction_id FROM forced AS debit
    WHERE is_first
        AND NOT EXISTS (FROM forced WHERE (is_labelled OR is_linked) AND dispute = debit.dispute)
    UNION
    SELECT from_account_id, transaction_id
    FROM forced AS debit LEFT JOIN disputed_orders USING (dispute)
    WHERE NOT is_linked
        AND NOT EXISTS (FROM forced WHERE is_labelled AND dispute = debit.dispute)
        AND EXISTS (
            FROM completed AS refund
            WHERE refund.is_linked
                AND refund.from_account_id = debit.from_account_id
                AND refund.to_account_id = debit.to_account_id
                AND (order_id IS NULL OR refund.refund_of_transaction_id = order_id)
                AND refund.time <= debit.time
                AND refund.metadata['dispute'] IS DISTINCT FROM debit.dispute
        )
),
requested AS NOT MATERIALIZED (
    SELECT completed.*, chargeback.transaction_id IS NOT NULL AS is_unlinked_chargeback
    FROM completed
    LEFT JOIN unlinked_chargebacks AS chargeback USING (from_account_id, transaction_id)
)
SELECT
    * EXCLUDE (
        is_linked, reverses_refund, is_unlinked_chargeback, returns_chargeback, is_refund,
        is_reversal, may_return_credit
    ),
    if(is_refund, from_account_id, to_account_id) AS payee_id,
    if(is_refund OR is_reversal, 0, amount) AS paid,
    CASE WHEN is_refund THEN amount WHEN is_reversal THEN -amount ELSE 0 END AS refunded
FROM (
    SELECT
        *,
        reverses_refund OR returns_chargeback IS TRUE AS is_reversal,
        (is_linked OR is_unlinked_chargeback) AND NOT is_reversal AS is_refund,
        is_linked
            AND from_account_id = refund_of_account_id
            AND split_part(from_account_id, '@', 1) = split_part(to_account_id, '@', 1)
            AS may_return_credit
    FROM requested
    LEFT JOIN (
        SELECT
            from_account_id AS refund_of_account_id,
            transaction_id AS refund_of_transaction_id,
            true AS returns_chargeback
        FROM unlinked_chargebacks
    ) USING (refund_of_account_id, refund_of_transaction_id)
) AS counted
WHERE NOT may_return_credit OR EXISTS (
    FROM completed AS original
    WHERE original.transfer_index > 0
        AND original.transaction_id = counted.refund_of_transaction_id
        AND original.from_account_id = counted.to_account_id
        AND original.to_account_id = counted.from_account_id
);
"""
"""Credit passes through the first payer's account, so its legs would count that amount twice.

A refund's leg from the first payer to another account of her root returns credit, unless it
reverses a leg that the original requested. That also works if the original precedes a base.

The part of a chargeback that exceeds what is left of its order can't have `refund_of`, so only the
label `chargeback_of` shows that it is no sale. A won dispute refunds that part: a reversal.

Before 2.4, the recipe wrote only the label `dispute`, which a dispute's fee may have too. An order
falls short of its chargeback after a refund. So in a dispute without `chargeback_of`, a debit is
part of the chargeback if an earlier refund, outside that dispute, had the same payer and payee.
If the chargeback has a part with `refund_of`, that refund must name the same order. If it has
none, the dispute's first debit is the chargeback in any case.

Any payer can write these labels or `reverses_refund`, and can even name a real refund. Only the
platform can force a payment, so labels count only together with `force`.
"""

_FINAL = "final"
_CURRENT = "current"
"""A table's two parts: rows that never change, and rows that each run replaces."""


async def catch_up(
    path: Path,
    broker: Broker,
    partition_count: int,
    data_dir: Path | None = None,
    *,
    base: Base | None = None,
    snapshots: SnapshotStore | None = None,
    bound: StoredBound | None = None,
    progress: Progress = no_progress,
    loaded_rows_max: int = LOADED_ROWS_MAX,
) -> int | None:
    """Add the events that the database lacks, creating it if needed.

    `data_dir` holds the journals' high-water marks. A new database begins at the wallet's `base`,
    whose files `snapshots` has. With a `bound`, it gets only the events of a stored cut. Return the
    time of the base at which its rows begin, if any.

    Raise FatalError if the file is a copy of another history or its next events are lost,
    BlockingIOError if it is in use, and DatabaseError if DuckDB fails. Raise the errors of
    `add_base` and `add_history` if the history can't be read.
    """

    async def stored_message(partition: int, stream_sequence: int) -> StoredMessage | None:
        return await broker.stored_message(journal_stream(partition), stream_sequence)

    def history_after(after: Mapping[int, Link], base: Base | None) -> WalletHistory:
        return WalletHistory(
            broker,
            partition_count,
            data_dir,
            close_timeout_s=None,
            after=after,
            partitions=range(partition_count),
            base=base,
            store=snapshots,
            bound=bound,
        )

    begun_ms = unix_ms()
    with _opened_store(path) as store:
        after = await store.positions(stored_message, partition_count, base)
        rest = history_after(after, store.without_unread(base, after))
        if not await _is_current(broker, partition_count, after):
            await store.extend(rest, progress, loaded_rows_max)
        tips = {partition: genesis(partition) for partition in range(partition_count)}
        tips |= {partition: link.tip for partition, link in rest.last.items()}
        real_ms = begun_ms if rest.unstored_ms is None else min(begun_ms, rest.unstored_ms - 1)
        await store.record_end(history_after({}, base), tips, real_ms)
        store.create_views()
        return store.base_ms


async def catch_up_with_backup(
    path: Path, backup: History, progress: Progress = no_progress
) -> int | None:
    """Like `catch_up`, but read a backup's location, or a backup file.

    A file can only be read from its beginning, so it needs a new database, which can't continue.
    """
    with _opened_store(path) as store:
        if isinstance(backup, StoredHistory):
            await _continue_from_location(store, backup, progress)
        else:
            assert store.is_new  # noqa: S101 - its rows would be added twice
            await store.extend(backup, progress, LOADED_ROWS_MAX)
        await store.record_end(backup, backup.tips, backup.complete_ms)
        store.create_views()
        return store.base_ms


async def _continue_from_location(store: _Store, whole: StoredHistory, progress: Progress) -> None:
    partitions = range(whole.partition_count)
    after = await store.positions(whole.stored_message, whole.partition_count, whole.base)
    stored_tips = {partition: link.tip for partition, link in after.items()}
    if stored_tips == {partition: whole.tips[partition] for partition in partitions}:
        return
    base = store.without_unread(whole.base, after)
    rest = StoredHistory(whole.location, whole.cut, base, after=after, partitions=partitions)
    await store.extend(rest, progress, LOADED_ROWS_MAX)


@contextmanager
def _opened_store(path: Path) -> Iterator[_Store]:
    with _open(path) as database:
        store = _Store(database, path)
        try:
            yield store
        finally:
            store.delete_unused_files()


async def _is_current(broker: Broker, partition_count: int, after: Mapping[int, Link]) -> bool:
    ends = await committed_ends(broker, range(partition_count))
    return ends == {partition: link.message.sequence for partition, link in after.items()}


class _Store:
    """The schema `stored`, and the folder of Parquet files."""

    def __init__(self, database: duckdb.DuckDBPyConnection, path: Path) -> None:
        self._database = database
        self._path = path
        self._folder = path.absolute().with_name(f"{path.name}.parquet")
        database.execute(_SCHEMA)
        if not self.is_new:
            self._migrate_columns()

    def _migrate_columns(self) -> None:
        """Add the `_NULL_IN_OLDER_ROWS`. Raise FatalError if the tables differ in another way."""
        query = (
            "SELECT table_name, list(column_name ORDER BY column_index) FROM duckdb_columns()"
            " WHERE schema_name = 'stored' GROUP BY table_name"
        )
        stored = dict(self._database.execute(query).fetchall())
        for (table, row_type), kind in product(TABLES.items(), (_FINAL, _CURRENT)):
            part = f"{table}_{kind}"
            schema = final_schema(row_type)
            present = stored.get(part, [])
            added = [name for name in schema.names if name not in present]
            if present + added != schema.names or not _NULL_IN_OLDER_ROWS.issuperset(added):
                raise self._unusable(_OTHER_VERSION)
            for name in added:
                (sql_type,) = self._database.from_arrow(schema.empty_table().select([name])).types
                self._database.execute(f"ALTER TABLE stored.{part} ADD {name} {sql_type}")

    @property
    def is_new(self) -> bool:
        """Whether no run has been committed."""
        return not self._database.execute("SELECT 1 FROM stored.state").fetchall()

    @property
    def base_ms(self) -> int | None:
        """The time of the base at which the rows begin, Unix ms. None if they are complete."""
        return next((at_ms for (at_ms,) in self._rows("base")), None)

    async def positions(
        self,
        stored_message: Callable[[int, int], Awaitable[StoredMessage | None]],
        partition_count: int,
        base: Base | None,
    ) -> dict[int, Link]:
        """Return each partition's last stored frame. Raise FatalError if its journal lacks it."""
        if not all(exists(self._folder / name) for _, name in self._rows("files")):
            raise self._unusable(f"Files are missing in {self._folder}.")
        found = {}
        for partition, sequence, stream_sequence, hash_ in self._rows("positions"):
            message = None
            if partition < partition_count:
                if stream_sequence < journal_base(base, partition).first_part:
                    raise self._unusable(_LOST)
                message = await stored_message(partition, stream_sequence)
            if message is None or frame_hash(message.data) != hash_:
                raise self._unusable(
                    f"Partition {partition} was read up to sequence {sequence}, but its journal"
                    " lacks that event. This is an earlier backup, another wallet, or one that was"
                    " split, or restored from an older backup."
                )
            found[partition] = Link(tip_after(message.data), decode_events(message.data), message)
        return found

    def without_unread(self, base: Base | None, after: Mapping[int, Link]) -> Base | None:
        """Return a base that skips no journal which the database has yet to read from its start.

        Raise FatalError if that start is lost.
        """
        if base is None or self.is_new:
            return base
        unread = base.journals.keys() - {*after, COORDINATOR}
        if any(base.journals[each].first_part > 1 for each in unread):
            raise self._unusable(_LOST)
        return replace(base, journals=base.journals | dict.fromkeys(unread, JournalBase()))

    async def extend(self, history: History, progress: Progress, loaded_rows_max: int) -> None:
        """Export a history that begins at the stored positions, and commit it."""
        make_folder(self._folder)
        base = history.base if self.is_new else None
        run = secrets.token_hex(8)
        with (
            parquet_files(self._folder, f"_{_FINAL}-{run}") as final,
            parquet_files(self._folder, f"_{_CURRENT}-{run}") as current,
        ):
            state = State(final.write, self._snapshot())
            if base:
                await add_base(state, history)
            await add_history(state, history, None, progress)
            snapshot = msgspec.msgpack.encode(state.finish(current.write))
        execute = self._database.execute
        execute("BEGIN; DELETE FROM stored.state; DELETE FROM stored.positions")
        execute("INSERT INTO stored.state VALUES (?)", [snapshot])
        if base:
            execute("INSERT INTO stored.base VALUES (?)", [base.at_ms])
        last = history.last if isinstance(history, SeekableHistory) else {}
        for partition, (tip, _, message) in last.items():
            position = [partition, tip.sequence, message.sequence, tip.hash]
            execute("INSERT INTO stored.positions VALUES (?, ?, ?, ?)", position)
        for table in TABLES:
            execute(f"DROP TABLE IF EXISTS stored.{table}_{_CURRENT}")
            execute("DELETE FROM stored.files WHERE part = ?", [f"{table}_{_CURRENT}"])
            for kind, files in ((_FINAL, final), (_CURRENT, current)):
                part = f"{table}_{kind}"
                name = f"{part}-{run}.parquet"
                rows = self._read([name])
                execute(f"CREATE TABLE IF NOT EXISTS stored.{part} AS {rows} LIMIT 0")
                if files.row_counts[table] > loaded_rows_max:
                    execute("INSERT INTO stored.files VALUES (?, ?)", [part, name])
                elif files.row_counts[table]:
                    execute(f"INSERT INTO stored.{part} {rows}")
        execute("COMMIT")

    async def record_end(self, whole: History, tips: Mapping[int, Tip], real_ms: int) -> None:
        """Record through which time the rows are complete, once they are committed up to `tips`.

        `real_ms` is that time by the real clock. See `audit.export.history_end` for test wallets.
        """
        is_test = next((is_test for _, is_test in self._rows("coverage")), None)
        if is_test is None:
            is_test = await is_test_wallet(whole)
        end_ms = proven_ms(tips) if is_test else max(proven_ms(tips), real_ms)
        self._database.execute("BEGIN; DELETE FROM stored.coverage")
        self._database.execute("INSERT INTO stored.coverage VALUES (?, ?)", [end_ms, is_test])
        self._database.execute("COMMIT")

    def create_views(self) -> None:
        """Define the tables that users query. Views name files by their present absolute paths."""
        files = self._rows("files")
        for table in TABLES:
            parts = (f"{table}_{_FINAL}", f"{table}_{_CURRENT}")
            sources = [f"FROM stored.{part}" for part in parts]
            if names := [name for part, name in files if part in parts]:
                sources.insert(0, self._read(names))
            self._database.execute(
                f"CREATE OR REPLACE VIEW {table} AS {' UNION ALL BY NAME '.join(sources)}"
            )
        self._database.execute(MACROS + _TOTALS + _REFUNDS + _REJECTIONS + _TURNOVER)

    def delete_unused_files(self) -> None:
        """Delete the files that were loaded, replaced or never committed."""
        with suppress(duckdb.TransactionException):
            self._database.rollback()
        used = {name for _, name in self._rows("files")}
        for part in (_FINAL, _CURRENT):
            for file in find_paths(self._folder, f"*_{part}-*.parquet*"):
                if file.name not in used:
                    file.unlink()
        with suppress(OSError):
            self._folder.rmdir()

    def _snapshot(self) -> Snapshot:
        for (data,) in self._rows("state"):
            try:
                return msgspec.msgpack.decode(data, type=Snapshot)
            except msgspec.DecodeError as error:
                raise self._unusable(_OTHER_VERSION) from error
        return Snapshot()

    def _read(self, names: list[str]) -> str:
        """Return a query for the rows of some files."""
        paths = (glob.escape(str(self._folder / name)).replace("'", "''") for name in names)
        quoted = ", ".join(f"'{path}'" for path in paths)
        return f"FROM read_parquet([{quoted}], hive_partitioning = false, union_by_name = true)"

    def _rows(self, table: str) -> list[tuple[Any, ...]]:
        return self._database.execute(f"FROM stored.{table}").fetchall()

    def _unusable(self, why: str) -> FatalError:
        return FatalError(
            f"{why} Delete {self._path} to rebuild it, or name another file with --database."
        )


def asset_decimals(path: Path) -> dict[str, int]:
    """Return the decimals of each custom asset.

    Raise DatabaseError if the database can't be read.
    """
    _, *rows = run_query(path, "SELECT code, decimals FROM assets")
    return dict(rows)


def complete_ms(path: Path) -> int:
    """Return the time through which the tables are complete, Unix ms.

    Raise DatabaseError if the database can't be read.
    """
    _, (at_ms,) = run_query(path, "SELECT complete_ms FROM stored.coverage")
    return int(at_ms)


def run_query(
    path: Path, query: str, parameters: Mapping[str, Any] | None = None, *, is_current: bool = False
) -> Iterator[tuple[Any, ...]]:
    """Run a read-only query, and yield the column names and then the rows.

    `parameters` has the value of each `$name` in the query. `is_current` says that `catch_up` has
    just read all of the wallet itself, so that no period can lack what was booked.

    Raise DatabaseError if the query is invalid or fails.
    """
    with _open(path, read_only=True) as database:
        database.execute("SET TimeZone = 'UTC'")
        if is_current:
            database.execute(SET_CURRENT)
        database.execute(query, parameters)
        yield tuple(column[0] for column in database.description or ())
        while rows := database.fetchmany(1_000):
            yield from rows


def _open(path: Path, *, read_only: bool = False) -> duckdb.DuckDBPyConnection:
    try:
        return duckdb.connect(path, read_only=read_only, config={"memory_limit": MEMORY_MAX})
    except duckdb.IOException as error:
        if "lock" not in str(error):
            raise
        raise BlockingIOError(
            f"Another program is using {path}. Try again when it has ended, or give this one a file"
            " of its own with --database."
        ) from error
