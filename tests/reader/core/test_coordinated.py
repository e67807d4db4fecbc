"""One partition's branches of cross-partition transfers: balances, reservations and results."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from contracts.coordination import COORDINATED, Coordination, Step
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import StepRejected, StepTaken, TransferFinished
from contracts.messages.frames import Source
from contracts.messages.results import Result, duplicate_transfer
from contracts.rejections import Rejection
from reader.core.context import WAITING_REQUESTS_MAX
from reader.core.projection import Projection
from reader.core.rows import StepRow
from tests.reader.books import Fact
from tests.reader.desk import Desk
from tests.reader.histories import incoming, opened_writer, transfer
from tests.reader.journal_writer import (
    CREDIT_TRANSITIONS,
    DEBIT_TRANSITIONS,
    Advance,
    Cause,
    Writer,
)

ORCHESTRATION, TCC, TWO_PHASE = sorted(COORDINATED)
EXPIRED, SHORT = Rejection.HOLD_EXPIRED, Rejection.INSUFFICIENT_FUNDS
FULL, LATE = Rejection.BALANCE_LIMIT_EXCEEDED, Rejection.COORDINATION_TIMED_OUT


def out(coordination: Coordination) -> Transfer:
    return transfer("anna", "far-1", 30, "t", coordination)


def on(choice: int) -> Advance:
    return Advance(0, choice)


@pytest.mark.parametrize(
    ("coordination", "rows"),
    [
        (ORCHESTRATION, [(None, 100, 0), (0, 70, 0), (0, 70, 0, None)]),
        (ORCHESTRATION, [(None, 100, 0), (0, 70, 0), (1, 100, 0, FULL)]),
        (ORCHESTRATION, [(None, 100, 0), (1, 100, 0, SHORT)]),
        (TCC, [(None, 100, 0), (0, 100, 30), (0, 70, 0), (0, 70, 0, None)]),
        (TCC, [(None, 100, 0), (0, 100, 30), (1, 100, 0, FULL)]),
        (TCC, [(None, 100, 0), (0, 100, 30), (2, 100, 0, EXPIRED)]),
        (TCC, [(None, 100, 0), (2, 100, 0, SHORT)]),
        (TCC, [(None, 100, 0), (3, 100, 0, LATE)]),
        (TWO_PHASE, [(None, 100, 0), (0, 100, 0), (0, 70, 0, None)]),
        (TWO_PHASE, [(None, 100, 0), (0, 100, 0), (1, 100, 0, FULL)]),
        (TWO_PHASE, [(None, 100, 0), (1, 100, 0, SHORT)]),
        (TWO_PHASE, [(None, 100, 0), (2, 100, 0, LATE)]),
    ],
)
def test_a_payer_has_what_the_step_leaves_it(
    tmp_path: Path, coordination: Coordination, rows: Sequence[tuple[Any, ...]]
) -> None:
    """Anna has 100 and pays 30. Rows: (steps taken, posted, held[, the outcome])."""
    writer, desk = opened_writer(), Desk(tmp_path)
    writer.write([("p", 1, [transfer("issuer", "anna", 100, "fund")])])
    desk.take_all(writer.frames)
    for choice, posted, held, *outcome in rows:
        cause = out(coordination) if choice is None else on(choice)
        results = desk.take(writer.write([("p" if choice is None else "w", 1, [cause])]))
        reported = [
            Result(2, each, posted, len(writer.facts), writer.at_ms, False, coordination)  # noqa: FBT003  # a row
            for each in outcome
        ]
        assert results == ({"p": reported} if reported else {})
        assert columns(desk.projection, "anna") == (posted, held)
    assert not desk.projection.coordinated.unfinished


@pytest.mark.parametrize(
    ("coordination", "rows"),
    [
        (ORCHESTRATION, [(1, 0)]),
        (ORCHESTRATION, [(0, 30)]),
        (TCC, [(0, 0), (0, 30)]),
        (TCC, [(0, 0), (1, 0)]),
        (TCC, [(1, 0)]),
        (TCC, [(2, 0)]),
        (TWO_PHASE, [(0, 0), (0, 30)]),
        (TWO_PHASE, [(0, 0), (1, 0)]),
        (TWO_PHASE, [(2, 0)]),
    ],
)
def test_a_payee_has_what_the_step_gives_it(
    tmp_path: Path, coordination: Coordination, rows: Sequence[tuple[int, int]]
) -> None:
    """Rows: (steps taken, posted). No proxy gets a result."""
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    for choice, posted in rows:
        cause = incoming("anna", 30, "t", coordination, choice)
        assert desk.take(writer.write([("w", 1, [cause])])) == {}
        assert columns(desk.projection, "anna") == (posted, 0)


def test_a_credit_to_an_account_that_was_never_opened_is_rejected_there(tmp_path: Path) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    causes = [
        incoming("nobody", 5, f"t{protocol}", protocol, 2) for protocol in (ORCHESTRATION, TCC)
    ]
    writer.write([("w", 1, causes)])
    desk.take_all(writer.frames)
    kinds = [type(fact.event) for fact in writer.facts[-2:]]
    assert kinds == [StepRejected, StepTaken], "rejected, and cancelled before it was tried"
    for name in (("far-1", "t2"), ("far-1", "t3")):
        (row,) = desk.history.credit_steps(name)
        assert row.unopened_id == "nobody"


def test_every_request_gets_the_outcome(tmp_path: Path) -> None:
    """Results are sent when the transfer finishes. All but the first are marked as duplicates."""
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    assert desk.take(writer.write([("p1", 1, [out(TCC)])])) == {}
    assert desk.take(writer.write([("p2", 1, [out(TCC)]), ("w", 1, [on(0)])])) == {}
    assert desk.take(writer.write([("w", 1, [on(0)])])) == {}, "the payee has nothing yet"
    near: list[Cause] = [transfer("issuer", "anna", 1, "near")]
    data = writer.write([("p1", 1, [out(TCC), *near]), ("w", 0, [on(0)]), ("p3", 0, [out(TCC)])])
    finished = len(writer.facts) - 1
    results = desk.take(data)
    assert results == writer.expected[-1]
    reported = {
        proxy_id: [(result.sequence, result.duplicate) for result in responses]
        for proxy_id, responses in results.items()
    }
    assert reported == {
        "p1": [(finished - 1, False), (finished, False), (finished, True)],
        "p2": [(finished, True)],
        "p3": [(finished, True)],
    }


def test_another_transfer_with_the_same_key_is_a_conflict_at_once(tmp_path: Path) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    other = transfer("anna", "far-1", 31, "t")
    results = desk.take(writer.write([("p", 1, [out(ORCHESTRATION), other])]))
    (result,) = results["p"]
    assert (result.rejection, result.balance_minor) == (Rejection.IDEMPOTENCY_CONFLICT, 0)
    assert result.coordination is Coordination.NONE


@pytest.mark.parametrize("choice", [0, 1])
def test_a_duplicate_after_the_end_gets_the_sequence_of_the_outcome(
    tmp_path: Path, choice: int
) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    writer.write([("p", 1, [out(ORCHESTRATION)]), ("w", 0, [on(0)])])
    desk.take_all(writer.frames)
    (first,) = desk.take(writer.write([("w", 5, [on(choice)])]))["p"]
    (again,) = desk.take(writer.write([("p", 5, [out(ORCHESTRATION)])]))["p"]
    assert (first.duplicate, first.rejection) == (False, [None, FULL][choice])
    assert again == duplicate_transfer(again.request_number, first.sequence)


@pytest.mark.parametrize(
    ("steps", "before"),
    [([Step.TRY_DEBIT], (0, 30)), ([Step.TRY_DEBIT, Step.CONFIRM_DEBIT], (-30, 0))],
)
def test_a_restart_forgets_the_waiting_requests_and_nothing_else(
    tmp_path: Path, steps: Sequence[Step], before: tuple[int, int]
) -> None:
    """The proxies resend them every second."""
    writer, desk = opened_writer(), Desk(tmp_path)
    writer.write([("p1", 1, [out(TCC)])])
    writer.write([("w", 1, [on(0)] * len(steps))])
    desk.take_all(writer.frames)
    desk.store_pending()
    desk = Desk(tmp_path)
    assert columns(desk.projection, "anna") == before
    (transfer_,) = desk.projection.coordinated.unfinished.values()
    assert transfer_.newest.step == steps[-1]
    assert desk.take(writer.write([("p2", 1, [out(TCC)])])) == {}
    results = desk.take(writer.write([("w", 1, [on(0)] * (3 - len(steps)))]))
    assert results == {"p2": writer.expected[-1]["p2"]}
    assert columns(desk.projection, "anna") == (-30, 0)


@pytest.mark.parametrize("where", ["pending", "written", "merged"])
def test_steps_keys_and_reservations_are_found_anywhere(tmp_path: Path, where: str) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    writer.write([("p", 1, [out(TCC)])])
    credit = incoming("bert", 5, "in", TCC)
    causes: list[Cause] = [on(0), on(0), on(0), credit, credit]
    for cause in causes:
        writer.write([("w", 1, [cause])])
    desk.take_all(writer.frames)
    if where != "pending":
        desk.store_pending()
    if where == "merged":
        desk.files.merge()
    anna = desk.projection.directory.account("anna")
    assert anna is not None
    outcome = desk.history.outcome(("anna", "t"))
    assert isinstance(outcome, StepRow)
    assert [row.step for row in desk.history.steps_until(outcome)] == [
        0,
        Step.TRY_DEBIT,
        Step.CONFIRM_DEBIT,
        Step.COMPLETE,
    ]
    credited = desk.history.credit_steps(("far-1", "in"))
    assert [row.step for row in credited] == [Step.TRY_CREDIT, Step.CONFIRM_CREDIT]
    for sequence in range(len(writer.facts) + 1):
        held = desk.history.held_at(anna.number, sequence)
        assert held == writer.books.held("anna", sequence)
        posted = desk.history.posted_at(anna.number, sequence)
        assert posted == writer.books.posted("anna", sequence)


def test_the_first_request_and_the_newest_ones_are_remembered(tmp_path: Path) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    desk.take(writer.write([("p", 1, [out(ORCHESTRATION)] * (2 * WAITING_REQUESTS_MAX))]))
    results = desk.take(writer.write([("w", 1, [on(0), on(0)])]))
    first, *others = writer.expected[-1]["p"]
    assert results == {"p": [first, *others[1 - WAITING_REQUESTS_MAX :]]}


def test_sources_without_events_leave_times_as_they_are(tmp_path: Path) -> None:
    """The tip's time is that of the last source; an event later than it may have the same."""
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    one: list[Cause] = [transfer("issuer", "anna", 1, "t1")]
    desk.take(writer.write([("w", 1, []), ("w", 1, []), ("p", 1, one), ("w", 4, [])]))
    assert desk.projection.cursor.tip.at_ms == desk.projection.at_ms + 4
    desk.store_pending()
    desk = Desk(tmp_path)
    desk.take(writer.write([("p", 0, [transfer("issuer", "anna", 1, "t2")]), ("w", 3, [])]))
    for fact in writer.facts:
        assert desk.history.time_of(fact.sequence) == fact.at_ms
    desk.store_pending()


def test_a_finish_without_a_start_is_a_bug(tmp_path: Path) -> None:
    writer, desk = opened_writer(), Desk(tmp_path)
    desk.take_all(writer.frames)
    writer.facts.append(Fact(6, writer.at_ms, TransferFinished("anna", "t", Step.COMPLETE, None)))
    with pytest.raises(KeyError):
        desk.take(writer.frame([Source("w", 1, writer.at_ms, 1)], 1, writer.tip.epoch, {}))


def test_amounts_between_partitions_reach_the_limits_of_64_bits(tmp_path: Path) -> None:
    most = 2**63 - 1
    writer, desk = Writer(), Desk(tmp_path)
    ids = ["mint-1", "mint-2", "mint-3"]
    writer.write([("p", 1, [OpenAccount(each, "USD", most) for each in ids])])
    for number, protocol in ((1, ORCHESTRATION), (2, TCC), (3, TWO_PHASE)):
        writer.write([("p", 1, [Transfer(f"mint-{number}", "far-1", most, "USD", "t", protocol)])])
        while writer.books.unfinished():
            writer.write([("w", 1, [on(0)])])
    desk.take_all(writer.frames)
    desk.store_pending()
    desk = Desk(tmp_path)
    assert [columns(desk.projection, each) for each in ids] == [(-most, 0)] * 3


def test_the_tables_of_the_writer_know_every_step() -> None:
    """This ensures that random histories can reach each of them."""
    tables = (*DEBIT_TRANSITIONS.values(), *CREDIT_TRANSITIONS.values())
    assert {each.step for transitions in tables for each in transitions} == set(Step)


def columns(projection: Projection, account_id: str) -> tuple[int, int]:
    account = projection.directory.account(account_id)
    assert account is not None
    return account.posted_minor, account.held_minor
