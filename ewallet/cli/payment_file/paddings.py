"""Notice that a file was paid before, and that its ids have lost or gained leading zeros since.

A spreadsheet saves the id `007` as `7`. The wallet has never seen that id, and would pay the line
again. Each line has up to `_WIDTH_MAX` other paddings, and looking them all up would take ten times
as long as paying. But a spreadsheet rewrites a whole column, so a few lines give a long file away.
Two kinds of earlier key are compared with the file:

- For `_SPREAD_LINES` numeric lines, which are all lines of a short file, and for its first, last
  and shortest numeric key: every padding, both of the transaction id and of the payer.
- For all lines: the ids on the latest page of the statements of those three keys' payers.
"""

from collections.abc import Iterator
from itertools import compress
from math import ceil
from typing import Final

from contracts.identifiers import IdempotencyKey
from contracts.limits import PAGE_ENTRIES_MAX
from ewallet.cli.payment_file.loader import PaymentFile
from ewallet.cli.payment_file.lookups import accounts_of, records_of
from ewallet_client import AsyncWalletClient

_WIDTH_MAX: Final = 20
"""The digits of the largest 64-bit number."""

_SPREAD_LINES: Final = 200
"""How many lines, evenly spread over the file, are looked up in every padding."""


async def repadded_line(client: AsyncWalletClient, file: PaymentFile) -> str | None:
    """Describe a new line that the wallet has decided under another padding, if one is found.

    A file without numeric ids or payers takes no request. Raise WalletError if a request fails, as
    it does without the scope `read`.
    """
    earlier_payees = await _earlier_payees(client, *_sample(file))
    if not earlier_payees:
        return None
    own_keys = {key for _, key, _ in _numeric_lines(file) if key in earlier_payees}
    earlier_keys = {
        _unpadded(*key, payee_id): key
        for key, payee_id in earlier_payees.items()
        if key not in own_keys  # one file may have both 007 and 7
    }
    suspects = {
        key: (number, earlier_key)
        for number, key, payee_id in _numeric_lines(file)
        if (earlier_key := earlier_keys.get(_unpadded(*key, payee_id)))
    }
    decided = await records_of(client, suspects)  # sending these again moves nothing
    for key, (number, earlier_key) in suspects.items():
        if key not in decided:
            return (
                f"{file.unit.capitalize()} {number} has {_differing_ids(key, earlier_key)}, but"
                f" this payment was already sent with {_differing_ids(earlier_key, key)}. A tool"
                " has probably changed the leading zeros, so the file could pay twice. Restore the"
                " original ids. If these are different payments, use --allow-similar-ids."
            )
    return None


def _differing_ids(key: IdempotencyKey, other: IdempotencyKey) -> str:
    """Name the parts of `key` that differ from `other`, for a message.

    >>> _differing_ids(("firm", "7"), ("firm", "007"))
    'the id 7'
    >>> _differing_ids(("42", "7"), ("042", "007"))
    'the id 7 and the payer 42'
    """
    payer_id, transaction_id = key
    other_payer_id, other_transaction_id = other
    parts = []
    if transaction_id != other_transaction_id:
        parts.append(f"the id {transaction_id}")
    if payer_id != other_payer_id:
        parts.append(f"the payer {payer_id}")
    return " and ".join(parts)


def _numeric_lines(file: PaymentFile) -> Iterator[tuple[int, IdempotencyKey, str]]:
    """Yield the number, key and payee of each transfer whose id or payer is only digits."""
    if not file.has_number_like_ids:
        return
    for batch in file.batches():
        payer_ids = batch.texts["from_account_id"]
        ids = batch.texts["transaction_id"]
        is_numeric = map(max, map(str.isdigit, payer_ids), map(str.isdigit, ids), strict=True)
        lines = zip(batch.numbers, batch.keys(), batch.texts["to_account_id"], strict=True)
        yield from compress(lines, is_numeric)


def _sample(file: PaymentFile) -> tuple[set[IdempotencyKey], set[IdempotencyKey]]:
    """Return the first, last and shortest numeric key, and those of evenly spread lines.

    The shortest is there because `100` may have had no zeros to lose.
    """
    keys = (key for _, key, _ in _numeric_lines(file))
    first = next(keys, None)
    if first is None:
        return set(), set()
    stride = ceil(file.count / _SPREAD_LINES)
    spread = set()
    last = shortest = first
    for index, last in enumerate(keys, start=1):
        if len(last[0]) + len(last[1]) < len(shortest[0]) + len(shortest[1]):
            shortest = last
        if index % stride == 0:
            spread.add(last)
    return {first, last, shortest}, spread


async def _earlier_payees(
    client: AsyncWalletClient, extremes: set[IdempotencyKey], spread: set[IdempotencyKey]
) -> dict[IdempotencyKey, str]:
    """Return the payee of each decided transfer that the file may repeat, by its key."""
    sample = extremes | spread
    candidate_ids = {each for payer_id, _ in sample for each in _paddings(payer_id)}
    payer_ids = {each["account_id"] async for each in accounts_of(client, candidate_ids)}
    payees = {}
    for payer_id in payer_ids & {each for key in extremes for each in _paddings(key[0])}:
        page = await client.entries(payer_id, direction="debit", limit=PAGE_ENTRIES_MAX)
        for entry in page["entries"]:
            payees[payer_id, entry["transaction_id"]] = entry["counterparty_id"]
    keys = {
        (other_payer_id, other_id)
        for payer_id, transaction_id in sample
        for other_payer_id in _paddings(payer_id) & payer_ids
        for other_id in _paddings(transaction_id)
    }
    # A rejected line counts too, because its retry may have paid.
    records = await records_of(client, keys - payees.keys())
    return payees | {key: record["to_account_id"] for key, record in records.items()}


def _paddings(text: str) -> set[str]:
    """Return an id, and if it is a number, the same number with more or fewer leading zeros."""
    if not text.isdigit():
        return {text}
    return {text, *(text.lstrip("0").zfill(width) for width in range(1, _WIDTH_MAX + 1))}


def _unpadded(*ids: str) -> tuple[str, ...]:
    return tuple(each.lstrip("0") if each.isdigit() else each for each in ids)
