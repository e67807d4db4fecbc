"""The effect of single events: results, balances and remembered outcomes."""

from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.accounts import Accounts
from contracts.memos import memo_of
from contracts.messages.changes import Change
from contracts.messages.commands import ChangeAccount, Command, OpenAccount, Transfer
from contracts.messages.events import AccountOpened, TransferCompleted
from contracts.messages.frames import DECIDED_BATCH, Source
from contracts.messages.results import Result
from contracts.postings import OutboxEvent, outbox_postings, transfer_postings
from contracts.rejections import Rejection
from reader.core.changes import entries_of
from reader.core.snapshot import dump_state, state_in
from tests.reader.books import Fact
from tests.reader.desk import Desk, stored_rows
from tests.reader.histories import (
    ACCOUNT_IDS,
    OPENED,
    batches,
    issuer_and_anna,
    opened_writer,
    received,
    settling,
    transfer,
    written,
    written_frames,
)
from tests.reader.journal_writer import AS_KNOWN_NOW, Writer
from tests.support.strategies import examples

Outcome = tuple[Rejection | None, int, int, bool]
"""(rejection, balance, sequence, is duplicate)"""


def check(tmp_path: Path, *rows: tuple[Command, Outcome]) -> None:
    """Open issuer, anna, bert, carl as sequences 2 to 5, then one command per row from 6 on."""
    writer = Writer()
    writer.write([("p", 1, OPENED)])
    desk = Desk(tmp_path)
    desk.take_all(writer.frames)
    for command, expected in rows:
        (result,) = desk.take(writer.write([("p", 1, [command])]))["p"]
        reported = (result.rejection, result.balance_minor, result.sequence, result.duplicate)
        assert reported == expected, command


def test_a_payer_receives_its_own_balance(tmp_path: Path) -> None:
    check(
        tmp_path,
        (transfer("issuer", "anna", 70, "t1"), (None, -70, 6, False)),
        (transfer("anna", "bert", 30, "t1"), (None, 40, 7, False)),
        (transfer("anna", "bert", 90, "t2"), (None, -50, 8, False)),
        (transfer("anna", "bert", 1, "t3"), (Rejection.INSUFFICIENT_FUNDS, -50, 9, False)),
    )


def test_a_duplicate_gets_only_the_sequence_of_the_first_outcome(tmp_path: Path) -> None:
    check(
        tmp_path,
        (transfer("issuer", "anna", 70, "t1"), (None, -70, 6, False)),
        (transfer("anna", "bert", 999, "t2"), (Rejection.INSUFFICIENT_FUNDS, 70, 7, False)),
        (transfer("issuer", "anna", 5, "t3"), (None, -75, 8, False)),
        (transfer("issuer", "anna", 70, "t1"), (None, 0, 6, True)),
        (transfer("anna", "bert", 999, "t2"), (None, 0, 7, True)),
    )


def test_a_conflict_leaves_the_first_outcome_as_it_is(tmp_path: Path) -> None:
    check(
        tmp_path,
        (transfer("issuer", "anna", 70, "t1"), (None, -70, 6, False)),
        (transfer("issuer", "anna", 71, "t1"), (Rejection.IDEMPOTENCY_CONFLICT, -70, 7, False)),
        (transfer("issuer", "anna", 70, "t1"), (None, 0, 6, True)),
    )


def test_a_provisional_rejection_does_not_consume_the_key(tmp_path: Path) -> None:
    rejected = Rejection.WRONG_PARTITION
    check(
        tmp_path,
        (transfer("issuer", "astray", 70, "t1"), (rejected, 0, 6, False)),
        (transfer("issuer", "anna", 70, "t1"), (None, -70, 7, False)),
    )


def test_an_unknown_payer_has_a_balance_of_zero(tmp_path: Path) -> None:
    rejected = Rejection.FROM_ACCOUNT_NOT_FOUND
    check(
        tmp_path,
        (transfer("nobody", "anna", 70, "t1"), (rejected, 0, 6, False)),
        (transfer("nobody", "anna", 70, "t1"), (None, 0, 6, True)),
    )


def test_a_duplicate_opening_gets_the_original_balance(tmp_path: Path) -> None:
    check(
        tmp_path,
        (transfer("issuer", "anna", 70, "t1"), (None, -70, 6, False)),
        (OpenAccount("anna", "USD", 50), (None, 0, 3, True)),
        (OpenAccount("anna", "EUR", 50), (Rejection.ACCOUNT_EXISTS, 70, 8, False)),
    )


def test_amounts_reach_the_limits_of_64_bits(tmp_path: Path) -> None:
    most = 2**63 - 1
    check(
        tmp_path,
        (OpenAccount("mint", "USD", most), (None, 0, 6, False)),
        (Transfer("mint", "anna", most, "USD", "t"), (None, -most, 7, False)),
        (Transfer("anna", "bert", most, "USD", "t"), (None, 0, 8, False)),
    )


def test_an_opened_epoch_has_no_result_and_takes_a_sequence(tmp_path: Path) -> None:
    writer = Writer()
    desk = Desk(tmp_path)
    assert desk.take(writer.frames[0]) == {}
    assert desk.projection.cursor.tip.sequence == 1
    assert desk.take(writer.write([("p", 1, OPENED[:1])])) == {
        "p": [Result(1, None, 0, 2, writer.at_ms, duplicate=False)]
    }


def test_an_event_about_an_account_that_was_never_opened_is_a_bug(tmp_path: Path) -> None:
    writer = Writer()
    desk = Desk(tmp_path)
    desk.take_all(writer.frames)
    writer.facts.append(Fact(2, writer.at_ms, TransferCompleted("x", "y", 1, "USD", "t")))
    with pytest.raises(KeyError):
        desk.take(writer.frame([Source("p", 1, writer.at_ms, 1)], 1, writer.tip.epoch, {}))


def test_a_batch_that_moves_money_of_an_account_that_was_never_opened_is_a_bug(
    tmp_path: Path,
) -> None:
    writer, desk = issuer_and_anna(), Desk(tmp_path)
    desk.take_all(writer.frames)
    transfers = [transfer("issuer", "anna", 1, f"t{number}") for number in range(3)]
    decided = DECIDED_BATCH.decode(writer.write_batch("p1", 1, transfers))
    reported = msgspec.structs.replace(
        decided.outcomes, accounts=np.array([0, -1], "<i4").tobytes()
    )
    with pytest.raises(AssertionError, match="were opened"):
        desk.take(DECIDED_BATCH.encode(msgspec.structs.replace(decided, outcomes=reported)))


@examples(60)
@given(written_frames, st.data())
def test_every_result_matches_the_model(frames: list, data: st.DataObject) -> None:  # type: ignore[type-arg] # drawn
    """Wherever chunks are split and flushed, each proxy gets its results in order."""
    writer = written(frames)
    with TemporaryDirectory() as folder:
        desk = Desk(Path(folder))
        for number, frame in enumerate(writer.frames):
            assert desk.take(frame) == writer.expected[number]
            assert desk.batch_results == writer.expected_batches[number]
            if data.draw(st.booleans()):
                desk.store_pending()
            if data.draw(st.integers(0, 7)) == 0:
                desk.files.merge()
        tip = writer.tip.sequence
        for account_id in ACCOUNT_IDS:
            account = desk.projection.directory.account(account_id)
            assert (account is not None) == (writer.books.opening(account_id) is not None)
            if account is not None:
                assert account.posted_minor == writer.books.posted(account_id, tip)
                assert account.held_minor == writer.books.held(account_id, tip)
        desk.projection.accounts.check()


@examples(60)
@given(written_frames)
def test_a_columnar_frame_has_the_same_effect_as_its_events_one_by_one(
    frames: list,  # type: ignore[type-arg] # drawn
) -> None:
    writer, left = written(frames), []
    for expands in (False, True):
        with TemporaryDirectory() as folder:
            desk, changes = Desk(Path(folder), expands=expands), list[Change]()
            for frame in writer.frames:
                desk.take(frame, changes)
            desk.store_pending()
            # Only columns are stored with a key index, and the state says from where.
            state = replace(state_in(dump_state(desk.projection)), key_index_from=0)
            left.append((state, changes, stored_rows(Path(folder))))
    assert left[0] == left[1]


@examples(30)
@given(st.lists(st.one_of(batches, received, settling), max_size=8), st.booleans())
def test_balances_and_statements_follow_the_postings_of_each_transfer(
    frames: list,  # type: ignore[type-arg] # drawn
    expands: bool,  # noqa: FBT001  # drawn
) -> None:
    writer, accounts = written(frames), Accounts(keeps_totals=True)
    statements = defaultdict[int, list[tuple[int, int, int]]](list)
    for fact in writer.facts:
        if isinstance(event := fact.event, AccountOpened):
            accounts.open(event, fact.sequence, fact.at_ms)
        elif isinstance(event, TransferCompleted | OutboxEvent):
            postings = (
                transfer_postings(event)
                if isinstance(event, TransferCompleted)
                else outbox_postings(event)
            )
            accounts.post(postings)
            for each in postings:
                if each.account_id is not None:
                    number = accounts.numbers[each.account_id]
                    entry = fact.sequence, each.posted_minor, accounts.posted_minor[number]
                    statements[number].append(entry)
    with TemporaryDirectory() as folder:
        desk = Desk(Path(folder), expands=expands)
        desk.take_all(writer.frames)
        assert desk.projection.accounts.posted_minor == accounts.posted_minor
        assert desk.projection.accounts.totals() == accounts.totals()
        for number in range(len(accounts)):
            rows = desk.history.entries_after(number, 0, writer.tip.sequence, 1_000)
            assert statements[number] == [
                (entry.sequence, entry.amount_minor, entry.balance_minor)
                for row in rows
                for entry in entries_of(number, row, accounts.account_ids)
            ]


def test_the_memos_of_accounts_survive_a_restart_from_the_snapshot(tmp_path: Path) -> None:
    desk, writer = Desk(tmp_path), opened_writer()
    gold, silver = (memo_of("", {"tier": tier}) for tier in ("gold", "silver"))
    writer.write([("p1", 1, [OpenAccount("vip", "USD", 0, memo=gold)])])
    writer.write([("p1", 2, [ChangeAccount("vip", AS_KNOWN_NOW, None, None, None, memo=silver)])])
    desk.take_all(writer.frames)
    desk.store_pending()
    restarted = Desk(tmp_path)
    account = restarted.projection.directory.account("vip")
    assert account is not None
    assert account.memo == silver
    assert restarted.history.memo_at(account.number, account.opened_sequence) == gold
