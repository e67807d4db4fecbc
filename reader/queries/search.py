"""Finds the payments of one partition that match a query, with a bounded amount of work."""

from collections.abc import Iterator
from typing import Final, cast

from contracts.memos import metadata_of, reference_of
from contracts.messages.queries import TransfersQuery
from reader.core.fingerprints import KeyFingerprints
from reader.core.rows import OUTCOMES, OutcomeRow, row_of
from reader.core.search_terms import memos_of, search_terms
from reader.queries.history import History, Part, rows_in

SEARCH_ROWS_MAX: Final = 4_096
"""The cost, as a number of rows read, after which a search stops early. It takes about 50 ms."""

_WINDOW: Final = 128
"""Sequences of one term that are read from the index at a time."""
_WINDOW_ROWS: Final = 4
"""The cost of that read."""


class Search:
    """One pass over the history, newest first, between two sequences that it excludes."""

    def __init__(
        self, query: TransfersQuery, fingerprints: KeyFingerprints, after: int, before: int
    ) -> None:
        self.before = before
        """Everything from this sequence on has been searched."""
        self.rows_left = SEARCH_ROWS_MAX
        """The remaining budget. The caller deducts its own work on the rows."""
        self.is_complete = False
        """Whether no match is left before `before`."""
        self._after = after
        self._terms = search_terms(fingerprints, query.transaction_id, query.memo) or [OUTCOMES]
        self._transaction_id = query.transaction_id
        self._reference = reference_of(query.memo)
        self._pairs = metadata_of(query.memo).items()

    def rows(self, history: History) -> Iterator[OutcomeRow]:
        """Yield the payments with the query's id and memo, until the budget is used up.

        The first window of each part is free, so a rare term never needs a second page. Raise
        CorruptFileError.
        """
        for part in history.parts():
            end = max(part.first_sequence, self._after + 1)
            while self.before > end:
                sequences, searched_from = self._intersect(part)
                for row in cast("Iterator[OutcomeRow]", rows_in(part, sequences, row_of)):
                    self.before = row.sequence
                    self.rows_left -= len(memos_of(row))
                    if self._matches(row):
                        yield row
                    if self.rows_left <= 0:
                        return
                self.before = max(searched_from, end)
                if self.before > end:
                    self.rows_left -= _WINDOW_ROWS * len(self._terms)
                    if self.rows_left <= 0:
                        return
            if end == self._after + 1:
                break
        self.is_complete = True

    def _intersect(self, part: Part) -> tuple[list[int], int]:
        """Return a part's next sequences that have every term, and the last that this covers.

        Each term skips to the newest sequence of the previous one, as in a leapfrog join
        (Veldhuizen, 2014), so the rarest term determines the cost.
        """
        before, covered, windows = self.before, 0, []
        for term in self._terms:
            if not (window := part.sequences(term, self._after, before, _WINDOW)):
                return [], 0
            windows.append(window)
            before = window[0] + 1
            if len(window) == _WINDOW:
                covered = max(covered, window[-1])
        common = set(windows[0]).intersection(*windows[1:])
        return sorted(common, reverse=True), min(covered, before)

    def _matches(self, row: OutcomeRow) -> bool:
        memos = memos_of(row)
        return (
            self._transaction_id in {"", row.transaction_id}
            and (not self._reference or self._reference in map(reference_of, memos))
            and (not self._pairs or self._pairs <= metadata_of(memos[0]).items())
        )
