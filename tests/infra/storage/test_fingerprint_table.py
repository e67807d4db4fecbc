"""A fingerprint maps to its insertion index, and an absent one is never found."""

import numpy as np
from hypothesis import example, given
from hypothesis import strategies as st

from infra.storage.fingerprint_table import FEW_KEYS, Fingerprints, FingerprintTable

FINGERPRINTS = st.tuples(st.sampled_from([0, 1, 2**32 - 1, 2**64 - 1]), st.integers(0, 2**64 - 1))
"""Many begin alike, so that they collide."""


def words(fingerprints: list[tuple[int, int]]) -> Fingerprints:
    return np.array(fingerprints, np.uint64).reshape(-1, 2)


@example([[(2**32 - 1, rest) for rest in range(3 * FEW_KEYS)]], [(2**32 - 1, 999), (0, 0)])
@given(st.lists(st.lists(FINGERPRINTS, max_size=2 * FEW_KEYS), max_size=6), st.lists(FINGERPRINTS))
def test_the_fingerprint_table_behaves_like_a_dict(
    chunks: list[list[tuple[int, int]]], others: list[tuple[int, int]]
) -> None:
    numbers, known = FingerprintTable(), dict[tuple[int, int], int]()
    for chunk in chunks:
        new = [each for each in dict.fromkeys(chunk) if each not in known]
        numbers.add(words(new))
        known |= {each: number for number, each in enumerate(new, len(known))}
        asked = [*known, *others]
        expected = [known.get(each, -1) for each in asked]
        assert numbers.find(words(asked)).tolist() == expected
        assert [numbers.get(each.tobytes()) for each in words(asked)] == expected


@example([(2**32 * high, 7) for high in range(2 * FEW_KEYS)], 13)  # alike but for a few bits
@given(st.lists(FINGERPRINTS, unique=True, max_size=3 * FEW_KEYS), st.sampled_from([0, 1, 13]))
def test_a_row_is_found_by_its_fingerprint_whatever_follows_that(
    fingerprints: list[tuple[int, int]], extra_bytes: int
) -> None:
    keys = words(fingerprints)
    rows = [key.tobytes() + bytes([number]) * extra_bytes for number, key in enumerate(keys)]
    table = FingerprintTable(16 + extra_bytes)
    table.add(np.frombuffer(b"".join(rows), np.uint8).reshape(-1, 16 + extra_bytes))
    assert table.find(keys).tolist() == list(range(len(rows)))
    assert [table.row(table.get(key.tobytes())) for key in keys] == rows

    flushed = table.rows
    table.clear()
    assert table.find(keys).tolist() == [-1] * len(rows)
    table.add(flushed[::-1])
    assert flushed.tobytes() == b"".join(rows), "a flush still reads the rows that were cleared"
