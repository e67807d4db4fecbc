"""Every event posts what the table says, rows and columns agree, and the books always balance."""

from collections.abc import Sequence
from typing import Final

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.accounts import Accounts
from contracts.coordination import Coordination, Step
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.events import (
    AccountOpened,
    CreditApplied,
    OutboxSettled,
    StepRejected,
    StepTaken,
    TransferCompleted,
    TransferFinished,
    TransferReturned,
    TransferSent,
    TransferStarted,
)
from contracts.postings import (
    IN_TRANSIT,
    OUTBOX_MOVES,
    PAYING_STEPS,
    BranchEvent,
    OpenBranch,
    OutboxEvent,
    Posting,
    batch_postings,
    branch_after,
    branch_postings,
    move_postings,
    net_changes,
    outbox_postings,
    transfer_postings,
)
from contracts.protocols import MOVES
from contracts.rejections import Rejection

CONTENT: Final = ("ann", "ben", 7, "USD", "t")
WHY: Final = Rejection.TO_ACCOUNT_CLOSED
NOTHING: Final = (0, 0, 0)

Steps = Sequence[tuple[BranchEvent, tuple[int, int, int]]]
"""The events of one branch, each with its Δposted, Δheld and Δincoming."""


def taken(step: Step) -> StepTaken:
    return StepTaken(step, *CONTENT)


def finished(step: Step, reason: Rejection | None = None) -> TransferFinished:
    return TransferFinished("ann", "t", step, reason)


ORCHESTRATION: Final = (TransferStarted(*CONTENT, Coordination.ORCHESTRATION), NOTHING)
TCC: Final = (TransferStarted(*CONTENT, Coordination.TCC), NOTHING)
TWO_PHASES: Final = (TransferStarted(*CONTENT, Coordination.TWO_PHASE_COMMIT), NOTHING)
DEBIT: Final = (taken(Step.DEBIT), (-7, 0, 7))
RESERVE_DEBIT: Final = (taken(Step.TRY_DEBIT), (0, 7, 0))
RESERVE_CREDIT: Final = (taken(Step.TRY_CREDIT), (0, 0, 7))
PAYER_VOTES: Final = (taken(Step.PREPARE_DEBIT), NOTHING)
PAYEE_VOTES: Final = (taken(Step.PREPARE_CREDIT), NOTHING)

PAYER_BRANCHES: Final[list[Steps]] = [
    [ORCHESTRATION, DEBIT, (finished(Step.COMPLETE), (0, 0, -7))],
    [ORCHESTRATION, DEBIT, (finished(Step.REFUND, WHY), (7, 0, -7))],
    [ORCHESTRATION, (finished(Step.DEBIT, WHY), NOTHING)],
    [
        TCC,
        RESERVE_DEBIT,
        (taken(Step.CONFIRM_DEBIT), (-7, -7, 0)),
        (finished(Step.COMPLETE), NOTHING),
    ],
    [TCC, RESERVE_DEBIT, (finished(Step.CANCEL_DEBIT, WHY), (0, -7, 0))],
    [TCC, RESERVE_DEBIT, (finished(Step.EXPIRE_DEBIT, WHY), (0, -7, 0))],
    [TCC, (finished(Step.TRY_DEBIT, WHY), NOTHING)],
    [TCC, (finished(Step.CANCEL_DEBIT, WHY), NOTHING)],
    [TWO_PHASES, PAYER_VOTES, (finished(Step.COMMIT_DEBIT), (-7, 0, 0))],
    [TWO_PHASES, PAYER_VOTES, (finished(Step.ABORT_DEBIT, WHY), NOTHING)],
    [TWO_PHASES, (finished(Step.PREPARE_DEBIT, WHY), NOTHING)],
    [TWO_PHASES, (finished(Step.ABORT_DEBIT, WHY), NOTHING)],
]
PAYEE_BRANCHES: Final[list[Steps]] = [
    [(taken(Step.CREDIT), (7, 0, 0))],
    [(StepRejected(Step.CREDIT, *CONTENT, WHY), NOTHING)],
    [RESERVE_CREDIT, (taken(Step.CONFIRM_CREDIT), (7, 0, -7))],
    [RESERVE_CREDIT, (taken(Step.CANCEL_CREDIT), (0, 0, -7))],
    [(StepRejected(Step.TRY_CREDIT, *CONTENT, WHY), NOTHING)],
    [(taken(Step.CANCEL_CREDIT), NOTHING)],
    [PAYEE_VOTES, (taken(Step.COMMIT_CREDIT), (7, 0, 0))],
    [PAYEE_VOTES, (taken(Step.ABORT_CREDIT), NOTHING)],
    [(StepRejected(Step.PREPARE_CREDIT, *CONTENT, WHY), NOTHING)],
    [(taken(Step.ABORT_CREDIT), NOTHING)],
]
BRANCHES: Final = [
    *(("ann", each) for each in PAYER_BRANCHES),
    *(("ben", each) for each in PAYEE_BRANCHES),
]


def opened(*account_ids: str, limit_minor: int = AMOUNT_MINOR_MAX) -> Accounts:
    accounts = Accounts(keeps_totals=True)
    for sequence, account_id in enumerate(account_ids, 1):
        accounts.open(AccountOpened(account_id, "USD", limit_minor), sequence, 0)
    return accounts


def balances(accounts: Accounts) -> tuple[object, ...]:
    return accounts.posted_minor, accounts.held_minor, accounts.incoming_minor, accounts.totals()


def test_a_transfer_debits_the_payer_and_credits_the_payee() -> None:
    postings = transfer_postings(TransferCompleted(*CONTENT))
    assert postings == (Posting("ann", "USD", -7), Posting("ben", "USD", 7))


@pytest.mark.parametrize(
    ("event", "own", "in_transit_minor"),
    [
        (TransferSent(*CONTENT, 1, 0), Posting("ann", "USD", -7, incoming_minor=7), 7),
        (TransferReturned(*CONTENT, 1, 0, 1, WHY), Posting("ann", "USD", 7, incoming_minor=-7), -7),
        (CreditApplied(*CONTENT, 0, 0), Posting("ben", "USD", 7), -7),
    ],
)
def test_a_transfer_through_an_outbox_balances_against_money_in_transit(
    event: OutboxEvent, own: Posting, in_transit_minor: int
) -> None:
    assert outbox_postings(event) == (own, Posting(IN_TRANSIT, "USD", in_transit_minor))


def test_a_settlement_only_releases_the_headroom_for_a_refund() -> None:
    postings = move_postings(OUTBOX_MOVES[OutboxSettled], "ann", 7, "USD")
    assert postings == (Posting("ann", "USD", 0, incoming_minor=-7),)


@pytest.mark.parametrize(("account_id", "steps"), BRANCHES)
def test_a_branch_posts_to_its_account_and_balances_against_money_in_transit(
    account_id: str, steps: Steps
) -> None:
    branch = None
    for event, changes in steps:
        own = [Posting(account_id, "USD", *changes)] if any(changes) else []
        cleared = [Posting(IN_TRANSIT, "USD", -changes[0])] if changes[0] else []
        assert [*branch_postings(event, branch)] == own + cleared
        branch = branch_after(event, branch)
        assert (branch is None) == (event is steps[-1][0])


def test_the_table_above_takes_every_step_of_every_protocol() -> None:
    events = [event for _, steps in BRANCHES for event, _ in steps]
    tested = {event.step for event in events if not isinstance(event, TransferStarted)}
    assert tested == {step for _, step in MOVES} == {*Step}
    assert {Step.CREDIT, Step.CONFIRM_CREDIT, Step.COMMIT_CREDIT} == PAYING_STEPS


@given(st.lists(st.sampled_from(BRANCHES), max_size=8), st.data())
def test_the_books_balance_after_every_event_however_branches_interleave(
    branches: list[tuple[str, Steps]], data: st.DataObject
) -> None:
    accounts, states = opened("ann", "ben"), dict[int, OpenBranch | None]()
    events = [iter(steps) for _, steps in branches]
    order = [number for number, (_, steps) in enumerate(branches) for _ in steps]
    for number in data.draw(st.permutations(order)):
        event, _ = next(events[number])
        accounts.post(branch_postings(event, states.get(number)))
        states[number] = branch_after(event, states.get(number))
        assert sum(accounts.posted_minor) + accounts.in_transit_minor.get("USD", 0) == 0
    assert not any([*accounts.held_minor, *accounts.incoming_minor])


@given(
    st.lists(
        st.tuples(st.permutations(range(4)), st.integers(1, 2**58), st.booleans()),
        min_size=1,
        max_size=30,
    )
)
def test_a_batch_posts_what_its_completed_transfers_post_one_by_one(
    drawn: list[tuple[list[int], int, bool]],
) -> None:
    ids = "abcd"
    transfers = [(order[0], order[1], amount * done) for order, amount, done in drawn]
    columns = batch_postings(*np.array(transfers, np.int64).T)
    by_rows, by_numbers, by_columns = opened(*ids), opened(*ids), opened(*ids)
    for at, (payer, payee, amount) in enumerate(transfers):
        rows = [Posting(ids[each[at]], "USD", int(posted[at])) for each, posted in columns]
        if amount:
            event = TransferCompleted(ids[payer], ids[payee], amount, "USD", "t")
            assert rows == [*transfer_postings(event)]
            by_rows.post(transfer_postings(event))
            by_numbers.post_transfer(payer, payee, amount)
    by_columns.post_net(np.arange(len(ids)), net_changes(columns, len(ids)))
    assert balances(by_columns) == balances(by_rows) == balances(by_numbers)
    assert sum(by_columns.posted_minor) == 0


@given(
    st.lists(
        st.tuples(st.integers(0, 2), st.integers(1, 2**58), st.sampled_from([*OUTBOX_MOVES])),
        max_size=12,
    )
)
def test_moves_by_account_number_post_what_their_postings_do(
    drawn: list[tuple[int, int, type]],
) -> None:
    ids = "abc"
    by_rows, by_numbers, by_columns = opened(*ids), opened(*ids), opened(*ids)
    for event_type in (TransferSent, CreditApplied, TransferReturned, OutboxSettled):
        # Whatever is returned or settled was sent first.
        chosen = [each[:2] for each in drawn if event_type in {each[2], TransferSent}]
        move = OUTBOX_MOVES[event_type]
        for number, amount in chosen:
            by_rows.post(move_postings(move, ids[number], amount, "USD"))
            by_numbers.post_move(move, number, amount)
        by_columns.post_moves(move, *np.array(chosen, np.int64).reshape(-1, 2).T)
        assert balances(by_columns) == balances(by_rows) == balances(by_numbers)


@pytest.mark.parametrize(("payee", "amount"), [(1, 8), (1, 0), (1, -1), (0, 1)])
def test_a_transfer_that_should_have_been_rejected_is_a_bug(payee: int, amount: int) -> None:
    with pytest.raises(AssertionError):
        opened("ann", "ben", limit_minor=7).post_transfer(0, payee, amount)


@pytest.mark.parametrize(
    "postings",
    [
        (Posting("ann", "USD", -8),),
        (Posting("ann", "USD", 0, held_minor=8),),
        (Posting("ann", "USD", 0, held_minor=-1),),
        (Posting("ann", "USD", 0, incoming_minor=-1),),
        (Posting("ann", "USD", 1, incoming_minor=AMOUNT_MINOR_MAX),),
        (Posting("ann", "USD", 0, incoming_minor=AMOUNT_MINOR_MAX), Posting("ann", "USD", 1)),
    ],
)
def test_a_posting_that_breaks_a_limit_is_a_bug(postings: tuple[Posting, ...]) -> None:
    with pytest.raises(AssertionError):
        opened("ann", limit_minor=7).post(postings)
