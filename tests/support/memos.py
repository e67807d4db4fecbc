"""The largest metadata and memo that the API accepts."""

from contracts.limits import MEMO_BYTES_MAX
from contracts.memos import memo_of

LONGEST_REFERENCE = "\N{GRINNING FACE}" * 140
LARGEST_METADATA = dict.fromkeys("abcdefghijklmnop", "v" * 31)
LARGEST_MEMO = memo_of(LONGEST_REFERENCE, LARGEST_METADATA)
assert len(LARGEST_MEMO.encode()) == MEMO_BYTES_MAX

WIDEST_METADATA = {"k": "\N{GRINNING FACE}" + "v" * 507}
"""It takes the most memory, because one emoji makes every character four bytes wide."""
