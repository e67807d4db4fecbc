"""Search terms: the row keys under which a payment is found by its id, reference or metadata.

They make the index of a segment an inverted index. A term is a 30-bit keyed fingerprint, so a
caller can't force collisions, but chance does cause some: every hit is checked against its row.
"""

from collections.abc import Sequence

import numpy as np

from contracts.arrays import Numbers
from contracts.memos import PAIR_SEPARATOR
from contracts.messages.batches import Texts
from reader.core.fingerprints import KeyFingerprints, Sums, texts_of
from reader.core.rows import SEARCH_TERMS, OutcomeRow, PostingsRow


def memos_of(row: OutcomeRow) -> Sequence[str]:
    """Return the memo of each transfer of a payment. The first has the payment's metadata."""
    if not isinstance(row, PostingsRow):
        return (row.memo,)
    assert row.outcome is not None
    return [each.memo for each in row.outcome.transfers]


def row_terms(fingerprints: KeyFingerprints, rows: Sequence[OutcomeRow]) -> Numbers:
    """Return the index entries of payments, shape (2, entries): terms, then their sequences."""
    memos = [(memo.encode(), row.sequence) for row in rows for memo in memos_of(row) if memo]
    by_memo = memo_terms(
        fingerprints, [memo for memo, _ in memos], np.array([at for _, at in memos], np.int64)
    )
    ids = texts_of([row.transaction_id for row in rows])
    by_id = id_terms(fingerprints, ids, np.array([row.sequence for row in rows], np.int64))
    return np.concatenate([by_id, by_memo], axis=1)


def search_terms(fingerprints: KeyFingerprints, transaction_id: str, memo: str) -> list[int]:
    """Return the terms of every payment that has this id and memo. Either may be empty."""
    terms: list[int] = []
    if transaction_id:
        terms += _terms(fingerprints.transactions(texts_of([transaction_id]))[:, 0]).tolist()
    if memo:
        terms += memo_terms(fingerprints, [memo.encode()], np.zeros(1, np.int64))[0].tolist()
    return terms


def id_terms(fingerprints: KeyFingerprints, ids: Texts, sequences: Numbers) -> Numbers:
    """Return the index entries of transaction ids, given the sequence of each."""
    return np.stack([_terms(fingerprints.transactions(ids)[:, 0]), sequences])


def memo_terms(
    fingerprints: KeyFingerprints, memos: Sequence[bytes], sequences: Numbers
) -> Numbers:
    """Return the index entries of memos in UTF-8: one for each reference and each pair.

    A pair contains a separator, so its text never equals a reference.
    """
    data = PAIR_SEPARATOR.encode().join([*memos, b""])
    ends = np.flatnonzero(np.frombuffer(data, np.uint8) == ord(PAIR_SEPARATOR))
    if len(ends) > len(memos):
        memo_ends = np.cumsum(np.fromiter(map(len, memos), np.int64, len(memos)) + 1)
        sequences = sequences.repeat(np.diff(ends.searchsorted(memo_ends), prepend=0))
    lengths = np.diff(ends, prepend=-1) - 1
    used = np.flatnonzero(lengths)  # a reference may be empty
    sums = fingerprints.substrings(data, (ends - lengths)[used], lengths[used])
    return np.stack([_terms(sums), sequences[used]])


def _terms(sums: Sums) -> Numbers:
    """Keep the upper 30 bits, because those of a multilinear hash are the strong ones."""
    return SEARCH_TERMS + (sums >> np.uint64(34)).view(np.int64)
