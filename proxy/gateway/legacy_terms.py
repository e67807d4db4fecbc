"""Completes the entries of cross-partition payments that a reader of 1.1 stored without terms.

The terms are in the payment's record, under its first payer. Entries don't name that account, so
each entry's own payer is tried. A payment consumes its id for all its payers, so whatever is found
is the same payment. If no entry of a refund has its first payer, its terms stay unknown.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from contracts.identifiers import IdempotencyKey
from contracts.limits import OUTCOMES_QUERY_KEYS_MAX
from contracts.messages.changes import UNKNOWN_TERMS, EntryTerms, entry_terms
from contracts.messages.queries import EntriesResponse, OutcomesQuery, TransfersResponse
from contracts.slot_map import SlotMap


async def with_legacy_terms(
    account_id: str,
    page: EntriesResponse,
    slots: SlotMap,
    outcomes: Callable[[int, OutcomesQuery], Awaitable[TransfersResponse]],
) -> EntriesResponse:
    """Return a page with its unknown terms looked up. Raise what `outcomes` raises."""
    unknown = [entry for entry in page.entries if entry.terms and entry.terms == UNKNOWN_TERMS]
    if not unknown:
        return page
    by_partition = defaultdict[int, dict[IdempotencyKey, int]](dict)
    for entry in unknown:
        payer_id = account_id if entry.amount_minor < 0 else entry.counterparty_id
        by_partition[slots.partition_of(payer_id)][payer_id, entry.transaction_id] = entry.sequence
    found: dict[int, EntryTerms | None] = {}
    for partition, sequences in by_partition.items():
        keys = [*sequences]
        for at in range(0, len(keys), OUTCOMES_QUERY_KEYS_MAX):
            query = OutcomesQuery(keys[at : at + OUTCOMES_QUERY_KEYS_MAX])
            for record in (await outcomes(partition, query)).transfers:
                if record.transaction is not None and record.rejection is None:
                    sequence = sequences[record.from_account_id, record.transaction_id]
                    found[sequence] = entry_terms(record.transaction.terms)
    entries = [replace(each, terms=found.get(each.sequence, each.terms)) for each in page.entries]
    return replace(page, entries=entries)
