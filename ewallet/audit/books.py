"""The accounts of one partition as a journal's postings leave them, in columns by number.

Books have only the accounts that are in their partition now. A split deals them out to new books,
so no rule can post to an account that has left.
"""

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import numpy as np

from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey, has_id_characters
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import Outcomes, Texts, numbers_of
from contracts.messages.commands import NO_LIMITS, AccountStatus, Caller, Limits
from contracts.messages.events import (
    AccountChanged,
    AccountOpened,
    CreditApplied,
    Event,
    HoldEvent,
    TransactionEvent,
    TransferCompleted,
    TransferReturned,
    TransferSent,
)
from contracts.postings import (
    IN_TRANSIT,
    BranchEvent,
    OpenBranch,
    Postings,
    account_of,
    branch_after,
    branch_postings,
    outbox_postings,
    total_minor,
    transaction_postings,
    transfer_postings,
)
from contracts.slot_map import SlotMap
from ewallet.audit.findings import ViolationError
from ewallet.audit.privileges import Excess

_ID: Final = np.dtype(f"S{ID_LENGTH_MAX}")

_SelfContained = TransactionEvent | HoldEvent


class Account(NamedTuple):
    """An account's state. Amounts are in minor units."""

    account_id: str
    currency: str
    posted_minor: int
    held_minor: int
    overdraft_limit_minor: int
    owner: str
    status: AccountStatus
    limits: Limits


class Books:
    """One partition's accounts. Methods raise ViolationError for what can't be booked."""

    def __init__(self, partition: int) -> None:
        self.partition = partition
        self.numbers: dict[str, int] = {}
        self.posted_minor = array("q")
        self.held_minor = array("q")
        self.limit_minor = array("q")
        self.statuses = array("B")
        self.owners: list[str] = []
        self.limits: dict[int, Limits] = {}
        """By account number. Accounts that were opened without limits may be missing."""
        self.currency_numbers = array("I")
        self.currencies: dict[str, int] = {}
        """Currency → its value in `currency_numbers`."""
        self.in_transit_minor = Counter[str]()
        """By currency, the balance of the clearing account."""
        self.prepared_minor: dict[int, int] = {}
        """By account number, the debit for which a payer has voted in a two-phase commit."""
        self._ids = bytearray()
        self._journal_numbers = array("i")
        """The numbers by which the journal knows the accounts. Those that left leave gaps."""
        self._opened_count = 0
        """Of the whole journal, with its inherited past."""
        self._branches: dict[IdempotencyKey, OpenBranch] = {}

    def accounts(self) -> Iterator[Account]:
        """Yield all accounts, ordered by id."""
        currencies = [*self.currencies]
        for account_id in sorted(self.numbers):
            number = self.numbers[account_id]
            yield Account(
                account_id,
                currencies[self.currency_numbers[number]],
                self.posted_minor[number],
                self.held_minor[number],
                self.limit_minor[number],
                self.owners[number],
                AccountStatus(self.statuses[number]),
                self.limits.get(number, NO_LIMITS),
            )

    def above_max_balance(self) -> Iterator[Excess]:
        """Yield the accounts whose posted balance exceeds their maximum."""
        for account_id, number in self.numbers.items():
            max_minor = self.limits.get(number, NO_LIMITS).max_balance_minor
            if max_minor is not None and self.posted_minor[number] > max_minor:
                excess_minor = self.posted_minor[number] - max_minor
                yield Excess(excess_minor, account_id, self.currency(number), max_minor)

    def currency(self, number: int) -> str:
        """Return the currency of an account."""
        return [*self.currencies][self.currency_numbers[number]]

    def sums(self) -> Iterator[tuple[str, int, int]]:
        """Yield each currency with the sums of its positive and of its negative balances."""
        posted, currency_numbers = np.array(self.posted_minor), np.array(self.currency_numbers)
        for currency, number in self.currencies.items():
            balances = posted[currency_numbers == number]
            yield currency, total_minor(balances[balances > 0]), total_minor(balances[balances < 0])

    def number_of(self, account_id: str) -> int:
        """Return the number of an account that must exist."""
        number = self.numbers.get(account_id)
        if number is None:
            detail = f"{account_id} was never opened in this partition, or has left it"
            raise ViolationError("account", detail)
        return number

    def available_minor(self, number: int) -> int:
        """Return what an account can pay: posted - held + overdraft limit."""
        return self.posted_minor[number] - self.held_minor[number] + self.limit_minor[number]

    def may_debit(self, caller: Caller | None, number: int) -> bool:
        """Return whether a caller may debit an account. Without authentication, anyone may."""
        return caller is None or caller.may_debit_any or caller.name == self.owners[number]

    # --- single events ---

    def apply(self, event: Event) -> Postings:
        """Book any event, and return its postings."""
        try:
            postings = self._postings_of(event)
            self._post(postings)
            if type(event) is AccountOpened:
                self._open(event)
            elif type(event) is AccountChanged:
                number = self.number_of(event.account_id)
                self.limit_minor[number] = event.overdraft_limit_minor
                self.owners[number], self.statuses[number] = event.owner, event.status
                self.limits[number] = event.limits
        except OverflowError:
            raise ViolationError("limit", "a balance or limit does not fit in 64 bits") from None
        return postings

    def _postings_of(self, event: Event) -> Postings:
        if type(event) is TransferCompleted:
            return transfer_postings(event)
        if isinstance(event, (TransferSent, CreditApplied, TransferReturned)):
            return outbox_postings(event)
        if isinstance(event, BranchEvent):
            return self._branch_postings(event)
        return transaction_postings(event) if isinstance(event, _SelfContained) else ()

    def _branch_postings(self, event: BranchEvent) -> Postings:
        key = event.from_account_id, event.transaction_id
        branch = self._branches.pop(key, None)
        try:
            postings, after = branch_postings(event, branch), branch_after(event, branch)
        except KeyError:
            detail = f"the branch of {key[1]} at {account_of(event)} can't take this step now"
            raise ViolationError("protocol", detail) from None
        if after is not None:
            self._branches[key] = after
        return postings

    def _post(self, postings: Postings) -> None:
        for posting in postings:
            if posting.account_id is IN_TRANSIT:
                self.in_transit_minor[posting.currency] += posting.posted_minor
                continue
            number = self.number_of(posting.account_id)
            if self.currency_numbers[number] != self.currencies.get(posting.currency):
                detail = f"{posting.account_id} does not hold {posting.currency}"
                raise ViolationError("currency", detail)
            self.posted_minor[number] += posting.posted_minor
            self.held_minor[number] += posting.held_minor

    def _open(self, opened: AccountOpened) -> None:
        account_id = opened.account_id
        if account_id in self.numbers:
            raise ViolationError("account", f"{account_id} is opened twice")
        self.limit_minor.append(opened.overdraft_limit_minor)
        if opened.limits != NO_LIMITS:
            self.limits[len(self.numbers)] = opened.limits
        self.numbers[account_id] = len(self.numbers)
        self.posted_minor.append(0)
        self.held_minor.append(0)
        self.statuses.append(AccountStatus.OPEN)
        self.owners.append(opened.owner)
        currency_number = self.currencies.setdefault(opened.currency, len(self.currencies))
        self.currency_numbers.append(currency_number)
        # Only proxies check the characters of an id. No batch can name an invalid one.
        name = account_id.encode() if has_id_characters(account_id) else b""
        self._ids += name.ljust(_ID.itemsize, b"\0")
        self._journal_numbers.append(self._opened_count)
        self._opened_count += 1

    # --- splits ---

    def split(self, slots: SlotMap) -> list["Books"]:
        """Return the books of this partition and of its forks after the split that led to `slots`.

        Raise ViolationError if an account is in neither.
        """
        homes: dict[int, list[str]] = {
            partition: []
            for partition in range(self.partition, slots.partition_count, slots.former_counts[-1])
        }
        for account_id in self.numbers:
            if (partition := slots.partition_of(account_id)) not in homes:
                raise ViolationError("account", f"{account_id} belongs to another partition")
            homes[partition].append(account_id)
        return [self._part(*each) for each in homes.items()]

    def _part(self, partition: int, account_ids: list[str]) -> "Books":
        """Return books with only some accounts, which are in the order of their numbers."""
        part, currencies = Books(partition), [*self.currencies]
        part.currencies, part._opened_count = {**self.currencies}, self._opened_count
        for account_id in account_ids:
            number = self.numbers[account_id]
            if number in self.limits:
                part.limits[len(part.numbers)] = self.limits[number]
            part.numbers[account_id] = len(part.numbers)
            part.posted_minor.append(self.posted_minor[number])
            part.held_minor.append(self.held_minor[number])
            part.limit_minor.append(self.limit_minor[number])
            part.statuses.append(self.statuses[number])
            part.owners.append(self.owners[number])
            part.currency_numbers.append(self.currency_numbers[number])
            part._ids += self._ids[number * _ID.itemsize : (number + 1) * _ID.itemsize]
            part._journal_numbers.append(self._journal_numbers[number])
            # The clearing account is the other side of all that a partition's accounts have.
            currency = currencies[self.currency_numbers[number]]
            part.in_transit_minor[currency] -= self.posted_minor[number]
        return part

    # --- batches ---

    def numbers_in(self, ids: Texts, outcomes: Outcomes) -> Numbers:
        """Return the numbers of a batch's accounts, after checking those that it stores."""
        numbers = numbers_of(outcomes)
        known = np.flatnonzero(numbers >= 0)
        if len(self.numbers) < self._opened_count:
            numbers[known] = self._renumbered(numbers[known])
        if len(numbers) == len(ids) and numbers.max() < len(self.numbers):
            found = np.frombuffer(self._ids, _ID).take(numbers[known]).view(np.uint32)
            found = found.reshape(len(known), _ID.itemsize // 4)
            width = ids.itemsize // 4
            expected = ids.take(known).view(np.uint32).reshape(len(known), width)
            if (found[:, :width] == expected).all() and not found[:, width : width + 1].any():
                return numbers
        raise ViolationError("encoding", "a batch's account numbers don't belong to its ids")

    def _renumbered(self, stored: Numbers) -> Numbers:
        """Return the numbers in these books for those in the journal."""
        present = np.frombuffer(self._journal_numbers, np.int32)
        numbers = np.searchsorted(present, stored.astype(np.int32))
        if (numbers == len(present)).any() or (present[numbers] != stored).any():
            detail = "a batch has the number of an account that has left, or was never opened"
            raise ViolationError("account", detail)
        return numbers


def split_books(all_books: Iterable[Books], slots: SlotMap) -> list[Books]:
    """Return the books of all partitions, in order, after the split that led to `slots`."""
    parents = (each for each in all_books if each.partition < slots.former_counts[-1])
    parts = (part for parent in parents for part in parent.split(slots))
    return sorted(parts, key=lambda part: part.partition)
