"""Running totals equal a scan of the accounts, however the postings are applied."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from contracts.accounts import Accounts
from contracts.messages.events import AccountOpened, CreditApplied, TransferSent
from contracts.postings import OUTBOX_MOVES, move_postings

SEND, RECEIVE = OUTBOX_MOVES[TransferSent], OUTBOX_MOVES[CreditApplied]
_numbers = st.integers(0, 3)
_transfers = st.lists(st.tuples(_numbers, _numbers, st.sampled_from((1, 2, 5, 2**57))), max_size=5)
_WAYS = ("post", "post_move", "post_transfer", "post_moves", "post_net", "snapshot")


def _apply(accounts: Accounts, way: str, transfers: list[tuple[int, int, int]]) -> None:
    """Post the transfers. Through the clearing account, the first one's credit is left out."""
    payers, payees, amounts = np.array(transfers, np.int64).reshape(-1, 3).T
    moves = [(SEND, payer, amount) for payer, _, amount in transfers]
    moves += [(RECEIVE, payee, amount) for _, payee, amount in transfers[1:]]
    if way == "post":
        for move, number, amount in moves:
            accounts.post(move_postings(move, str(number), amount, "USD"))
    elif way == "post_move":
        for each in moves:
            accounts.post_move(*each)
    elif way == "post_transfer":
        for transfer in transfers:
            if transfer[0] != transfer[1]:
                accounts.post_transfer(*transfer)
    elif way == "post_moves":
        accounts.post_moves(SEND, payers, amounts)
        accounts.post_moves(RECEIVE, payees[1:], amounts[1:])
    elif way == "post_net":
        changes = np.zeros(5, np.int64)
        np.add.at(changes, payers, -amounts)
        np.add.at(changes, payees, amounts)
        accounts.post_net(np.arange(5)[::-1], changes[::-1])


@given(st.lists(st.tuples(st.sampled_from(_WAYS), _transfers), max_size=10))
def test_totals_equal_a_scan(steps: list[tuple[str, list[tuple[int, int, int]]]]) -> None:
    accounts = Accounts(checks_limits=False, keeps_totals=True)
    for number, currency in enumerate(["USD"] * 4 + ["EUR"]):
        accounts.open(AccountOpened(str(number), currency, 0), number + 1, 0)
    for way, transfers in steps:
        _apply(accounts, way, transfers)
        if way == "snapshot":
            chunks, accounts = (
                accounts.dump_state(),
                Accounts(checks_limits=False, keeps_totals=True),
            )
            accounts.load_state(chunks)
        positive = sum(max(each, 0) for each in accounts.posted_minor)
        negative = sum(min(each, 0) for each in accounts.posted_minor)
        assert accounts.totals() == [(positive, negative, -positive - negative), (0, 0, 0)]
