"""A kind of row for the tests of the files."""

from typing import Final

from infra.storage.rows import Row, StoredRow

NOTE_TAG: Final = 9


class Note(Row, frozen=True, tag=NOTE_TAG):
    text: str = ""

    @property
    def stored(self) -> StoredRow:
        return NOTE_TAG, self.sequence, self.at_ms, self.text
