"""Rows round-trip through files, whether they were written as lists or as tables."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from infra.storage.rows import Table, in_groups, rows_in
from tests.infra.storage.notes import NOTE_TAG, Note


def test_row_groups_are_consecutive() -> None:
    rows = [Note(sequence, sequence // 3, "x") for sequence in range(5, 105, 2)]
    groups = [*in_groups(iter(rows))]
    assert [row for group in groups for row in rows_in(group.data)] == [row.stored for row in rows]
    assert [group[:3] for group in groups] == [(5, 1, 67), (69, 23, 103)]


@given(
    st.lists(
        st.tuples(st.integers(-(2**63), 2**63 - 1), st.text("aß", max_size=3)), min_size=1
    ).map(lambda some: some * 40),
    st.data(),
)
def test_a_table_is_read_as_its_rows(fields: list[tuple[int, str]], data: st.DataObject) -> None:
    amounts, words = zip(*fields, strict=True)
    columns = np.array(amounts, "<i8"), np.array([word.encode() for word in words])
    start = data.draw(st.integers(0, len(fields)))
    end = data.draw(st.integers(start, len(fields)))
    rows = [(NOTE_TAG, at, 7, *row) for at, row in enumerate(fields, 5)][start:end]
    for first, at_ms, last, encoded in Table.of(NOTE_TAG, 5, 7, columns).groups(start, end):
        some, rows = rows[: last - first + 1], rows[last - first + 1 :]
        found = rows_in(encoded)
        assert [*found] == [found[place] for place in range(len(found))] == some
        assert (some[0][1:3], some[-1][1]) == ((first, at_ms), last)
    assert not rows


def test_a_long_string_does_not_widen_other_rows() -> None:
    """Any client may send one, and each reader stores the rows."""
    texts = np.array([b"rent"] * 13_999 + [b"x" * 560])
    columns = np.arange(len(texts)), texts
    groups = Table.of(NOTE_TAG, 1, 7, columns).groups(0, len(texts))
    assert sum(len(group.data) for group in groups) < 20 * len(texts)
