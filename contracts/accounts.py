"""The accounts of one partition, stored as columns indexed by account number.

Accounts are numbered from 0 in the order they were opened. Writers and readers both keep their
balances here, and change them only by applying double-entry postings (`contracts.postings`).

An account that leaves in a split keeps its number, because the history refers to it. But its id no
longer resolves, so to all other code it is an account of another partition.
"""

from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, count
from typing import Final

import numpy as np
from msgspec import Struct, msgpack
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import NO_LIMITS, AccountStatus, Limits
from contracts.messages.events import AccountChanged, AccountOpened, PartitionSplit
from contracts.postings import (
    IN_TRANSIT,
    TO_PAYEE,
    TO_PAYER,
    Postings,
    in_transit_change,
    total_minor,
)
from contracts.protocols.lifecycle import Move
from contracts.slot_map import SlotMap
from contracts.spending import Spending
from contracts.totals import BalanceSums, Totals

_CHUNK_ACCOUNTS: Final = 1_024


class AccountSettings(Struct, frozen=True, array_like=True):
    """The mutable attributes of an account."""

    owner: str
    """Name of the caller who may debit it; empty for none."""
    overdraft_limit_minor: int
    status: AccountStatus
    sequence: int
    """Sequence of the event that opened the account or last changed its settings."""
    limits: Limits = NO_LIMITS


class _Columns(Struct, frozen=True, array_like=True):
    """A snapshot chunk of consecutive accounts. Most columns are raw array bytes.

    When this changes, increase the tags of both the writer's and the reader's snapshots.
    """

    account_ids: list[str]
    currencies: list[str]
    currency_numbers: bytes
    """For each account an index into `currencies`, 16 bits each."""
    posted_minor: bytes
    held_minor: bytes
    incoming_minor: bytes
    overdraft_limit_minor: bytes
    opened_sequence: bytes
    opened_at_ms: bytes
    owners: list[str]
    changed: dict[int, AccountSettings]
    """Current settings of the accounts that have changed since they were opened."""
    opening_limits: dict[int, Limits]


class Accounts:
    """Account columns, indexed by account number. `numbers` maps ids to numbers."""

    def __init__(self, *, checks_limits: bool = True, keeps_totals: bool = False) -> None:
        """With `checks_limits`, assert after each posting that its account is within its limits.

        With `keeps_totals`, maintain the running sums that `totals` returns.
        """
        self._keeps_totals = keeps_totals
        self._sums: list[BalanceSums] = []
        """For each of `currencies`."""
        self._checks_limits = checks_limits
        self.numbers: dict[str, int] = {}
        self.departed: dict[str, int] = {}
        """The numbers of the accounts that have left in a split. They are not in `numbers`."""
        self._latest_split: PartitionSplit | None = None
        self.account_ids: list[str] = []
        """Append-only, like `currency_numbers` and the columns that describe the opening."""
        self.currencies: list[str] = []
        """All currencies, in order of first appearance."""
        self.currency_numbers = array("H")
        """For each account an index into `currencies`."""
        self.posted_minor = array("q")
        """Posted balances, up to 2^63 - 1. Only a forced debit takes one below its overdraft."""
        self.held_minor = array("q")
        """Amounts on hold."""
        self.incoming_minor = array("q")
        """Amounts that may still be credited, for which headroom is reserved."""
        self._opening_owners: list[str] = []
        self._opening_overdraft_minor = array("q")
        self._opening_limits: dict[int, Limits] = {}
        """The limits of the accounts that were opened with any."""
        self.opened_sequence = array("q")
        self.opened_at_ms = array("q")
        self.changed: dict[int, AccountSettings] = {}
        """Current settings of the accounts that have changed since they were opened."""
        self.current_overdraft_minor = array("q")
        """Current overdraft limits. With `statuses`, this is `changed` as columns, for batches."""
        self.statuses = array("B")
        self.current_limits: dict[int, Limits] = {}
        """The current limits of the accounts that have any."""
        self.spending = Spending()
        """Its owner applies events to it; opening and changing an account does so by itself."""
        self.in_transit_minor: dict[str, int] = {}
        """Balance of the clearing account by currency. With all posted balances it sums to 0."""

    def __len__(self) -> int:
        return len(self.account_ids)

    def open(self, opened: AccountOpened, sequence: int, at_ms: int) -> None:
        """Add an account with a balance of 0."""
        assert opened.account_id not in self.numbers, "an account is opened once"
        number = len(self)
        self.numbers[opened.account_id] = number
        self.account_ids.append(opened.account_id)
        self.currency_numbers.append(self._currency_number(opened.currency))
        self._opening_owners.append(opened.owner)
        self.posted_minor.append(0)
        self.held_minor.append(0)
        self.incoming_minor.append(0)
        self._opening_overdraft_minor.append(opened.overdraft_limit_minor)
        self.current_overdraft_minor.append(opened.overdraft_limit_minor)
        self.statuses.append(AccountStatus.OPEN)
        self.opened_sequence.append(sequence)
        self.opened_at_ms.append(at_ms)
        if opened.limits != NO_LIMITS:
            self._opening_limits[number] = opened.limits
            self.current_limits[number] = opened.limits
            self.spending.set_limit(opened.account_id, opened.limits.spending, sequence)

    def change(self, changed: AccountChanged, sequence: int) -> None:
        """Replace an account's settings."""
        settings = AccountSettings(
            changed.owner, changed.overdraft_limit_minor, changed.status, sequence, changed.limits
        )
        self._set(self.numbers[changed.account_id], settings)
        self.spending.set_limit(changed.account_id, changed.limits.spending, sequence)

    def split(self, split: PartitionSplit) -> None:
        """Keep only the accounts that stay. The others' balances go to the clearing account."""
        assert not any(self.incoming_minor), "nothing is in flight during a split"
        self._latest_split = split
        for number in self._depart(split):
            if posted_minor := self.posted_minor[number]:
                self._add(number, -posted_minor)
                self._post_in_transit(self.currency(number), posted_minor)
            self.held_minor[number] = 0
        self.spending.forget(self.departed)

    def _depart(self, split: PartitionSplit) -> Iterable[int]:
        """Stop resolving the ids that a split assigns elsewhere, and return their numbers."""
        partition_of = SlotMap.of(split.partition_counts).partition_of
        leaving = {
            id_: n for id_, n in self.numbers.items() if partition_of(id_) != split.partition
        }
        for account_id, number in leaving.items():
            del self.numbers[account_id]
            self.current_limits.pop(number, None)
        self.departed |= leaving
        return leaving.values()

    def _set(self, number: int, settings: AccountSettings) -> None:
        self.changed[number] = settings
        self.current_overdraft_minor[number] = settings.overdraft_limit_minor
        self.statuses[number] = settings.status
        if settings.limits == NO_LIMITS:
            self.current_limits.pop(number, None)
        else:
            self.current_limits[number] = settings.limits

    def currency(self, number: int) -> str:
        """Return the currency of an account."""
        return self.currencies[self.currency_numbers[number]]

    def _currency_number(self, currency: str) -> int:
        if currency not in self.currencies:
            self.currencies.append(currency)
            self._sums.append(BalanceSums())
        return self.currencies.index(currency)

    def settings(self, number: int) -> AccountSettings:
        """Return an account's current settings."""
        return self.changed.get(number) or self.opening_settings(number)

    def opening_settings(self, number: int) -> AccountSettings:
        """Return the settings with which an account was opened."""
        return AccountSettings(
            self._opening_owners[number],
            self._opening_overdraft_minor[number],
            AccountStatus.OPEN,
            self.opened_sequence[number],
            self._opening_limits.get(number, NO_LIMITS),
        )

    def current_owner(self, number: int) -> str:
        """Return the name of the caller who may debit an account now; empty for none."""
        if number in self.changed:
            return self.changed[number].owner
        return self._opening_owners[number]

    def status(self, number: int) -> AccountStatus:
        """Return an account's current status."""
        return self.changed[number].status if number in self.changed else AccountStatus.OPEN

    def available_minor(self, number: int) -> int:
        """Return the amount an account can pay: posted - held + overdraft limit.

        It can be up to 2^64 - 2, and is negative only after a forced debit.
        """
        return (
            self.posted_minor[number]
            - self.held_minor[number]
            + self.current_overdraft_minor[number]
        )

    def headroom_minor(self, number: int) -> int:
        """Return the amount an account can receive before its balance overflows 64 bits."""
        return AMOUNT_MINOR_MAX - self.posted_minor[number] - self.incoming_minor[number]

    def post(self, postings: Postings, *, is_forced: bool = False) -> None:
        """Apply the postings of one event. The writer has checked that they fit.

        Only an event that `is_forced` may take an account below its limit, or further below it.
        """
        for posting in postings:
            if posting.account_id is IN_TRANSIT:
                self._post_in_transit(posting.currency, posting.posted_minor)
                continue
            number = self.numbers[posting.account_id]
            if posting.posted_minor:
                self._add(number, posting.posted_minor)
            self.held_minor[number] = held = self.held_minor[number] + posting.held_minor
            incoming = self.incoming_minor[number] + posting.incoming_minor
            self.incoming_minor[number] = incoming
            assert held >= 0 <= incoming, "only amounts that were set aside are released"
            if self._checks_limits:
                assert self.headroom_minor(number) >= 0, "no account passes a limit"
                assert (
                    self.available_minor(number) >= 0
                    or is_forced
                    or _available_change(postings, posting.account_id) >= 0
                ), "no account passes a limit"

    def post_transfer(self, payer: int, payee: int, amount_minor: int) -> None:
        """Apply `transfer_postings` without allocating them, which would cost readers a fifth."""
        if self._checks_limits:
            assert payer != payee, "a transfer has two accounts"
            assert 0 < amount_minor <= self.available_minor(payer), "no account passes its limit"
        posted = self.posted_minor
        if self._keeps_totals and (posted[payer] < amount_minor or posted[payee] < 0):
            self._add(payer, TO_PAYER * amount_minor)
            self._add(payee, TO_PAYEE * amount_minor)
        else:  # money that moves between positive balances changes no total
            posted[payer] += TO_PAYER * amount_minor
            posted[payee] += TO_PAYEE * amount_minor

    def post_move(self, move: Move, number: int, amount_minor: int) -> None:
        """Apply `move_postings` without allocating them."""
        self.held_minor[number] = held = self.held_minor[number] + move.held * amount_minor
        incoming = self.incoming_minor[number] + move.incoming * amount_minor
        self.incoming_minor[number] = incoming
        assert held >= 0 <= incoming, "only amounts that were set aside are released"
        if move.posted:
            change_minor = move.posted * amount_minor
            self._add(number, change_minor)
            self._post_in_transit(self.currency(number), -change_minor)
            if self._checks_limits:
                has_funds = change_minor > 0 or self.available_minor(number) >= 0
                assert has_funds, "no account passes a limit"
                assert self.headroom_minor(number) >= 0, "no account passes a limit"

    def _add(self, number: int, change_minor: int) -> None:
        """Change a posted balance, and the totals with it."""
        before = self.posted_minor[number]
        self.posted_minor[number] = after = before + change_minor
        if self._keeps_totals:
            self._sums[self.currency_numbers[number]].replace(before, after)

    def totals(self) -> list[Totals]:
        """Return the current totals for each of `currencies`, without scanning accounts."""
        assert self._keeps_totals, "only readers keep totals"
        return [
            (sums.positive_minor, sums.negative_minor, self.in_transit_minor.get(currency, 0))
            for currency, sums in zip(self.currencies, self._sums, strict=True)
        ]

    def _post_in_transit(self, currency: str, amount_minor: int) -> None:
        self.in_transit_minor[currency] = self.in_transit_minor.get(currency, 0) + amount_minor

    # --- vectorised operations ---

    def post_moves(self, move: Move, numbers: Numbers, amounts_minor: Numbers) -> None:
        """Apply `post_move` for each pair of account and amount. The accounts share a currency.

        For a decided batch, call `post_net` first: its credits may fund what is sent.
        """
        assert not move.held, "batches hold no funds"
        if not len(numbers):
            return
        assert numbers.min() >= 0, "only accounts that were opened have money"
        if move.incoming:
            incoming = np.frombuffer(self.incoming_minor, np.int64)
            np.add.at(incoming, numbers, move.incoming * amounts_minor)
            assert incoming[numbers].min() >= 0, "only amounts that were set aside are released"
        if move.posted:
            changes_minor = move.posted * amounts_minor
            self._add_columns(numbers, changes_minor)
            self._post_in_transit(self.currency(int(numbers[0])), in_transit_change(changes_minor))
            assert not self._checks_limits or self._within_limits(numbers, changes_minor), (
                "no account passes a limit"
            )

    def are_open_in(self, numbers: Numbers, currency: str) -> NDArray[np.bool_]:
        """Return which accounts have this currency, and are neither frozen nor closed."""
        is_wanted = np.array([code == currency for code in self.currencies], np.bool_)
        are_open = is_wanted[np.frombuffer(self.currency_numbers, np.uint16)[numbers]]
        are_open &= np.frombuffer(self.statuses, np.uint8)[numbers] == AccountStatus.OPEN.value
        return are_open

    def funds_and_headroom(self, numbers: Numbers) -> tuple[Numbers, Numbers]:
        """Return `available_minor` and `headroom_minor` of many accounts, capped at 2^63 - 1."""
        posted, held, incoming, limit = self.limit_columns(numbers)
        available = np.minimum(posted - held, AMOUNT_MINOR_MAX - limit) + limit
        return available, AMOUNT_MINOR_MAX - np.maximum(posted + incoming, 0)

    def post_net(self, numbers: Numbers, changes_minor: Numbers) -> None:
        """Apply the net changes of a batch. An account that was never opened has the number -1."""
        is_known = numbers >= 0
        assert changes_minor.sum() == 0, "no money is made or lost"
        assert not changes_minor[~is_known].any(), "only accounts that were opened have money"
        moved = np.flatnonzero(changes_minor)  # the others may be in another currency
        self._add_columns(numbers[moved], changes_minor[moved])
        assert not self._checks_limits or self._within_limits(
            numbers[moved], changes_minor[moved]
        ), "no account passes a limit"

    def count_spending(
        self, payers: Numbers, amounts_minor: Numbers, first_sequence: int, at_ms: int
    ) -> None:
        """Count the debits of a batch that begins at `first_sequence` against spending limits."""
        if not self.spending.windows:
            return
        numbers, indexes = np.unique(payers, return_inverse=True)
        sums = np.zeros(len(numbers), np.int64)  # only a payer without a limit can overflow
        np.add.at(sums, indexes, amounts_minor)
        for number, sum_minor in zip(numbers.tolist(), sums.tolist(), strict=True):
            self.spending.count(self.account_ids[number], sum_minor, first_sequence, at_ms)

    def _add_columns(self, numbers: Numbers, changes_minor: Numbers) -> None:
        """Apply `_add` for each pair of account and change. The accounts share a currency."""
        posted = np.frombuffer(self.posted_minor, np.int64)
        if not (self._keeps_totals and len(numbers)):
            np.add.at(posted, numbers, changes_minor)
            return
        before = posted[numbers]
        np.add.at(posted, numbers, changes_minor)
        sums = self._sums[self.currency_numbers[numbers[0]]]
        sums.post(numbers, changes_minor, before, posted[numbers])

    def check(self) -> None:
        """Assert that the books balance: posted balances and money in transit sum to 0."""
        sums, sent = self.sums(), self.in_transit_minor
        lost = {currency: sums.get(currency, 0) + sent.get(currency, 0) for currency in sums | sent}
        assert not any(lost.values()), f"money was made or lost: {lost}"

    def sums(self) -> dict[str, int]:
        """Return the sum of all posted balances in each currency."""
        posted = np.frombuffer(self.posted_minor, np.int64)
        currency_numbers = np.frombuffer(self.currency_numbers, np.uint16)
        return {
            currency: total_minor(posted[currency_numbers == number])
            for number, currency in enumerate(self.currencies)
        }

    def _within_limits(self, numbers: Numbers, changes_minor: Numbers) -> bool:
        """Return whether these changes left every account its headroom, and overdrew none."""
        posted, held, incoming, limit = self.limit_columns(numbers)
        # Both sides of each comparison fit in 64 bits; available funds and headroom may not.
        has_funds = (-limit <= posted - held) | (changes_minor > 0)
        return bool((has_funds & (incoming - AMOUNT_MINOR_MAX <= -posted)).all())

    def limit_columns(self, numbers: Numbers) -> tuple[Numbers, Numbers, Numbers, Numbers]:
        """Return the posted, held and incoming amounts, and the current overdraft limits."""
        posted, held, incoming, limit = (
            np.frombuffer(column, np.int64)[numbers]
            for column in (
                self.posted_minor,
                self.held_minor,
                self.incoming_minor,
                self.current_overdraft_minor,
            )
        )
        return posted, held, incoming, limit

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return the current state as lazily encoded chunks, which another thread may consume."""
        columns = self.posted_minor[:], self.held_minor[:], self.incoming_minor[:]
        # As decimal digits, because a sum of amounts may overflow 64 bits.
        in_transit = {currency: str(sent) for currency, sent in self.in_transit_minor.items()}
        chunks = self._chunks(columns, [*self.currencies], {**self.changed})
        return chain(
            [msgpack.encode((in_transit, self._latest_split))], self.spending.dump_state(), chunks
        )

    def _chunks(
        self,
        columns: Sequence["array[int]"],
        currencies: list[str],
        changed: dict[int, AccountSettings],
    ) -> Iterator[bytes]:
        posted, held, incoming = columns
        limits = self._opening_limits  # it is append-only
        for at in range(0, len(posted), _CHUNK_ACCOUNTS):
            end = min(at + _CHUNK_ACCOUNTS, len(posted))
            rows = slice(at, end)
            yield msgpack.encode(
                _Columns(
                    account_ids=self.account_ids[rows],
                    currencies=currencies,
                    currency_numbers=self.currency_numbers[rows].tobytes(),
                    posted_minor=posted[rows].tobytes(),
                    held_minor=held[rows].tobytes(),
                    incoming_minor=incoming[rows].tobytes(),
                    overdraft_limit_minor=self._opening_overdraft_minor[rows].tobytes(),
                    opened_sequence=self.opened_sequence[rows].tobytes(),
                    opened_at_ms=self.opened_at_ms[rows].tobytes(),
                    owners=self._opening_owners[rows],
                    changed={n: changed[n] for n in range(at, end) if n in changed},
                    opening_limits={n: limits[n] for n in range(at, end) if n in limits},
                )
            )

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state` into an empty instance."""
        in_transit, self._latest_split = msgpack.decode(
            next(chunks), type=tuple[dict[str, str], PartitionSplit | None]
        )
        for currency, sent in in_transit.items():
            self.in_transit_minor[currency] = int(sent)
        self.spending.load_state(chunks)
        for chunk in chunks:
            columns = msgpack.decode(chunk, type=_Columns)
            self.numbers.update(zip(columns.account_ids, count(len(self)), strict=False))
            self.account_ids += columns.account_ids
            currency_numbers = [*map(self._currency_number, columns.currencies)]
            self.currency_numbers.extend(
                map(currency_numbers.__getitem__, array("H", columns.currency_numbers))
            )
            self.posted_minor.frombytes(columns.posted_minor)
            self.held_minor.frombytes(columns.held_minor)
            self.incoming_minor.frombytes(columns.incoming_minor)
            self._opening_overdraft_minor.frombytes(columns.overdraft_limit_minor)
            self.opened_sequence.frombytes(columns.opened_sequence)
            self.opened_at_ms.frombytes(columns.opened_at_ms)
            self._opening_owners += columns.owners
            self.current_overdraft_minor.frombytes(columns.overdraft_limit_minor)
            self.statuses.extend([AccountStatus.OPEN] * len(columns.account_ids))
            self._opening_limits |= columns.opening_limits
            self.current_limits |= columns.opening_limits
            for number, settings in columns.changed.items():
                self._set(number, settings)
        assert len(self.numbers) == len(self.opened_sequence), "every account has a number"
        if self._latest_split is not None:
            self._depart(self._latest_split)
        if self._keeps_totals:
            posted = np.frombuffer(self.posted_minor, np.int64)
            currencies = np.frombuffer(self.currency_numbers, np.uint16)
            for number, sums in enumerate(self._sums):
                sums.add(posted[currencies == number])


def _available_change(postings: Postings, account_id: str) -> int:
    """Return what an event's postings add to an account's available funds."""
    own = (each for each in postings if each.account_id == account_id)
    return sum(each.posted_minor - each.held_minor for each in own)
