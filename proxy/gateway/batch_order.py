"""Plan a batch as waves, so that its outcomes are those of deciding its transfers in order. Pure.

Frames can be lost, delayed and reordered, and partitions run in parallel, so order is guaranteed
only within one frame. Most transfers don't need it. The planner finds those that do with
deterministic locking, as in Calvin (Thomson et al., SIGMOD 2012): each transfer requests a lock on
its payer and its payee, and locks are granted in request order.

- A credit takes a shared lock. So does a covered debit, which the payer can afford together with
  all of its earlier pending debits (the escrow method; O'Neil, TODS 1986). That takes both funds
  and the allowance of a spending limit, and credits add only to the funds.
- A debit that is not covered takes an exclusive lock. It waits for the earlier transfers of its
  payer, and later ones wait for it, so that no later credit can fund it.
- A credit takes an exclusive lock if its payee may lack the headroom for all its credits, because
  of a maximum balance or the balance limit. It waits for the outcomes of earlier debits too.
- All locks are exclusive on an account that has not been read, and on an idempotency key that
  occurs twice, until one of its transfers has used it.

A transfer is released when no earlier pending transfer holds a conflicting lock, or when all that
do precede it in the same frame. The planner uses only lower bounds of the funds, so a plan is also
correct for a retry, in which any of the transfers may already have been decided.
"""

from typing import Final, NamedTuple

import numpy as np

from contracts.arrays import Mask, Numbers
from contracts.messages.batches import COMPLETED, DUPLICATE
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from proxy.gateway.batch_split import BatchOutcomes, Lanes
from proxy.requests.columns import Transfers

_TURNOVER_MAX: Final = 2**61
"""Sums below this cannot overflow. An account that moves more in a batch is locked exclusively."""

_PROPAGATION_ROUNDS_MAX: Final = 6
"""Rounds in which waiting spreads along dependencies. After them, the rest is assumed to wait."""

_KEY_USED: Final = (COMPLETED, DUPLICATE, *sorted(set(Rejection) - KEY_NOT_CONSUMED))
"""Outcome codes after which no other transfer with the same key can move money."""

_HASH_MULTIPLIER: Final = np.uint64(0x9E37_79B9_7F4A_7C15)


class Wave(NamedTuple):
    """Transfers that may be sent now."""

    rows: Numbers
    """Their indexes in the request, ascending."""
    is_chained: Mask
    """For each, whether it must be in one frame with all earlier transfers of its lane and wave."""


class FundsRead(NamedTuple):
    """A read of some accounts' funds that is in progress."""

    accounts: Numbers
    spent_minor: Numbers
    """What the batch had debited from them when the read began."""
    needed_headroom_minor: Numbers
    """The headroom at which all their pending credits fit, in any order."""


class Funds(NamedTuple):
    """What some accounts can pay and receive: see `FundsResponse`."""

    available_minor: Numbers
    headroom_minor: Numbers
    allowance_minor: Numbers


class _Locks(NamedTuple):
    """Lock requests, as columns. A resource is an account or an idempotency key."""

    rows: Numbers
    resources: Numbers
    is_exclusive: Mask
    is_home: Mask
    """Whether the transfer is in the one lane whose frames keep the order for this resource."""

    def conflicts_with(self, held: Mask) -> Mask:
        """Return which requests conflict with one of `held` that an earlier transfer made."""
        rows, resources, is_exclusive, _ = self
        first = np.full((resources.max() + 1) * 2, np.iinfo(np.int64).max)
        np.minimum.at(first, (2 * resources + is_exclusive)[held], rows[held])
        # A shared request conflicts with exclusive ones, and an exclusive request with any.
        shared, exclusive = first[::2], first[1::2]
        limits = np.stack([exclusive, np.minimum(shared, exclusive)], axis=1).ravel()
        found: Mask = limits[2 * resources + is_exclusive] < rows
        return found


class Planner:
    """Releases the transfers of one batch, given the funds that were read and the outcomes."""

    def __init__(self, transfers: Transfers, lanes: Lanes) -> None:
        count, account_count = len(transfers), len(transfers.account_ids)
        self._payers, self._payees = payers, payees = transfers.payers, transfers.payees
        self._amounts_minor = transfers.amounts_minor
        self._transfers = transfers
        self._lanes = lanes
        uses = np.bincount(payers, minlength=account_count)
        uses += np.bincount(payees, minlength=account_count)
        self.is_contended: Final[Mask] = uses > 1
        """For each account, whether several transfers touch it. Only such accounts are read."""
        self.is_pending: Final = np.ones(count, np.bool_)
        self.is_sent: Final = np.zeros(count, np.bool_)
        """The caller sets this for each transfer that it sends, or that it cannot send."""
        self._is_exclusive = self.is_contended.copy()
        self._available_minor = np.zeros(account_count, np.int64)
        """Lower bound of each account's funds, if no pending transfer took effect."""
        self._allowance_minor = np.full(account_count, _TURNOVER_MAX)
        """The same for what its spending limit leaves."""
        self._spent_minor = np.zeros(account_count, np.int64)
        self._may_fill_up = self.is_contended.copy()
        """Accounts whose credits take exclusive locks."""
        self._incoming_minor = _sums_by_account(payees, self._amounts_minor, account_count)
        """The sum of each account's pending credits."""
        self._remote_minor = self._amounts_minor * ~lanes.is_local
        self._returnable_minor = _sums_by_account(payers, self._remote_minor, account_count)
        """The sum of its pending cross-partition debits, which may come back."""
        self._is_huge = np.zeros(account_count, np.bool_)
        if int(self._amounts_minor.max()) * count >= _TURNOVER_MAX // 2:
            turnover = np.bincount(payers, self._amounts_minor, account_count)
            turnover += np.bincount(payees, self._amounts_minor, account_count)
            self._is_huge = turnover >= _TURNOVER_MAX
        self._is_key_used = np.zeros(count, np.bool_)
        """Transfers whose key is known to be used, so that they move no more money."""
        self._may_be_in_funds = np.zeros(count, np.bool_)
        """Transfers whose credit a read may already include."""
        self._duplicate_keys = _duplicate_keys(transfers)

    def begin_read(self, accounts: Numbers) -> FundsRead:
        """Note that a linearizable read of these accounts is about to be sent."""
        incoming_minor = self._incoming_minor[accounts]
        # The read may show headroom that a debit has freed, and that its return takes back.
        needed_minor = incoming_minor + self._returnable_minor[accounts] * (incoming_minor > 0)
        return FundsRead(accounts, self._spent_minor[accounts], needed_minor)

    def end_read(self, read: FundsRead, funds: Funds) -> None:
        """Take the response to a read. It may or may not include transfers that overlapped it."""
        accounts = read.accounts
        spent_since = self._spent_minor[accounts] - read.spent_minor
        available_minor = funds.available_minor.clip(-_TURNOVER_MAX, _TURNOVER_MAX)
        self._available_minor[accounts] = available_minor - spent_since
        self._allowance_minor[accounts] = funds.allowance_minor.clip(0, _TURNOVER_MAX) - spent_since
        self._is_exclusive[accounts] = is_huge = self._is_huge[accounts]
        lacks_headroom = funds.headroom_minor < read.needed_headroom_minor
        self._may_fill_up[accounts] = lacks_headroom | is_huge
        if self.is_sent.any():
            was_read = np.zeros(len(self.is_contended), np.bool_)
            was_read[accounts] = True
            self._may_be_in_funds |= self.is_sent & was_read[self._payees]

    def lacks_allowance(self) -> bool:
        """Return whether the unsent debits of any payer may exceed its spending limit."""
        amounts_minor, allowance_minor = self._amounts_minor * ~self.is_sent, self._allowance_minor
        unsent_minor = _sums_by_account(self._payers, amounts_minor, len(allowance_minor))
        return bool((unsent_minor > allowance_minor).any())

    def record(self, rows: Numbers, outcomes: BatchOutcomes) -> None:
        """Release the locks of transfers that have just got their outcomes."""
        self.is_pending[rows] = False
        np.subtract.at(self._incoming_minor, self._payees[rows], self._amounts_minor[rows])
        np.subtract.at(self._returnable_minor, self._payers[rows], self._remote_minor[rows])
        rows = rows[~self._is_key_used[rows]]
        codes = outcomes.codes[rows]
        # A replay may have moved its money before the read or after it, so assume the worse case.
        self._spend(rows[(codes == COMPLETED) | (codes == DUPLICATE)])
        paid = rows[(codes == COMPLETED) & ~outcomes.replayed[rows] & ~self._may_be_in_funds[rows]]
        np.add.at(self._available_minor, self._payees[paid], self._amounts_minor[paid])
        is_duplicate = self._duplicate_keys[rows] >= 0
        if is_duplicate.any():
            self._release_duplicates(rows[is_duplicate & np.isin(codes, _KEY_USED)])

    def _release_duplicates(self, rows: Numbers) -> None:
        """Release the locks of unsent transfers whose keys these transfers have used.

        Otherwise each duplicate would take a wave, in every retry.
        """
        keys, used = self._duplicate_keys, set(self._transfers.keys_of(rows))
        duplicates = np.flatnonzero(np.isin(keys, keys[rows]) & ~self.is_sent & ~self._is_key_used)
        self._is_key_used[duplicates] = [key in used for key in self._transfers.keys_of(duplicates)]

    def record_decided(self, rows: Numbers) -> None:
        """Release the locks of transfers whose keys are used. They are sent only to be replayed."""
        rows = rows[self.is_pending[rows] & ~self._is_key_used[rows]]
        self._is_key_used[rows] = True
        self._spend(rows)

    def next_wave(self, horizon: int) -> Wave:
        """Return the unsent transfers that may be sent now, among the first `horizon` pending."""
        rows = np.flatnonzero(self.is_pending)[:horizon]
        must_wait, is_chained = self.is_sent.copy(), np.zeros(len(self.is_sent), np.bool_)
        locks = self._contended_locks(rows[~self._is_key_used[rows]])
        if locks is not None:
            has_conflict = locks.conflicts_with(np.ones(len(locks.rows), np.bool_))
            is_chained[locks.rows[has_conflict]] = True
            must_wait[locks.rows[has_conflict & ~locks.is_home]] = True
            _propagate(locks, must_wait, is_chained)
        rows = rows[~must_wait[rows]]
        return Wave(rows, is_chained[rows])

    def _spend(self, rows: Numbers) -> None:
        payers, amounts_minor = self._payers[rows], self._amounts_minor[rows]
        np.add.at(self._spent_minor, payers, amounts_minor)
        np.subtract.at(self._available_minor, payers, amounts_minor)
        np.subtract.at(self._allowance_minor, payers, amounts_minor)

    def _contended_locks(self, rows: Numbers) -> _Locks | None:
        """Return these transfers' requests for resources that anyone wants exclusively, if any."""
        payers, payees, keys = self._payers[rows], self._payees[rows], self._duplicate_keys[rows]
        is_uncovered = self._is_exclusive[payers] | self._are_uncovered(rows, payers)
        is_wanted = self._may_fill_up.copy()
        is_wanted[payers[is_uncovered]] = True
        debits, credits_ = np.flatnonzero(is_wanted[payers]), np.flatnonzero(is_wanted[payees])
        duplicates = np.flatnonzero(keys >= 0)
        if not len(debits) + len(credits_) + len(duplicates):
            return None
        requesters = rows[np.concatenate([debits, credits_, duplicates])]
        resources = np.concatenate(
            [payers[debits], payees[credits_], len(is_wanted) + keys[duplicates]]
        )
        is_exclusive = np.concatenate(
            [is_uncovered[debits], self._may_fill_up[payees[credits_]], keys[duplicates] >= 0]
        )
        # The credit of a cross-partition transfer is applied later, by another partition. Its debit
        # frees headroom for good only then too, which matters for a payer that may fill up.
        is_prompt = self._lanes.is_local[requesters]
        is_prompt[: len(debits)] |= ~self._may_fill_up[payers[debits]]
        is_prompt[len(debits) + len(credits_) :] = True
        is_ordered = self._lanes.is_ordered[requesters] & is_prompt
        lanes, homes = self._lanes.keys[requesters], np.full(resources.max() + 1, -1)
        homes[resources[is_ordered]] = lanes[is_ordered]
        return _Locks(requesters, resources, is_exclusive, is_ordered & (homes[resources] == lanes))

    def _are_uncovered(self, rows: Numbers, payers: Numbers) -> Mask:
        """Return which debits exceed their payer's funds or allowance, with its earlier ones."""
        amounts_minor = self._amounts_minor[rows]
        available_minor = np.minimum(self._available_minor, self._allowance_minor)
        is_short = _sums_by_account(payers, amounts_minor, len(available_minor)) > available_minor
        chosen = np.flatnonzero((is_short & self.is_contended & ~self._is_exclusive)[payers])
        # Sorting one packed column is several times as fast as a stable argsort.
        chosen = np.sort(payers[chosen] << 32 | chosen) & 0xFFFF_FFFF
        payers, amounts_minor = payers[chosen], amounts_minor[chosen]
        is_first = np.diff(payers, prepend=-1) != 0
        sums = np.cumsum(amounts_minor)  # it may wrap around, but differences stay exact
        before = (sums - amounts_minor)[is_first][np.cumsum(is_first) - 1]
        is_uncovered = np.zeros(len(rows), np.bool_)
        is_uncovered[chosen] = sums - before > available_minor[payers]
        return is_uncovered


def _propagate(locks: _Locks, must_wait: Mask, is_chained: Mask) -> None:
    """Add to `must_wait` each transfer that conflicts with one that can't be in its frame."""
    for _ in range(_PROPAGATION_ROUNDS_MAX):
        is_waiting = must_wait[locks.rows]
        added = locks.rows[locks.conflicts_with(is_waiting | ~locks.is_home) & ~is_waiting]
        if not len(added):
            return
        must_wait[added] = True
    must_wait[added.min() :] |= is_chained[added.min() :]


def _sums_by_account(accounts: Numbers, amounts_minor: Numbers, account_count: int) -> Numbers:
    sums = np.zeros(account_count, np.int64)
    np.add.at(sums, accounts, amounts_minor)
    return sums


def _duplicate_keys(transfers: Transfers) -> Numbers:
    """Number the idempotency keys that occur more than once. Other transfers get -1.

    Keys are compared by hash. A collision only orders two transfers needlessly.
    """
    hashes = transfers.payers.astype(np.uint64)
    for words in transfers.transaction_ids.view(np.uint32).reshape(len(hashes), -1).T:
        hashes *= _HASH_MULTIPLIER
        hashes += words
    ordered = np.sort(hashes)
    duplicated = np.unique(ordered[1:][ordered[1:] == ordered[:-1]])
    if not len(duplicated):
        return np.full(len(hashes), -1)
    numbers = np.searchsorted(duplicated, hashes).clip(max=len(duplicated) - 1)
    return np.where(duplicated[numbers] == hashes, numbers, -1)
