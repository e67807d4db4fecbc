"""A kind of row for the tests of the files."""

from msgspec import msgpack

from infra.storage.rows import Row, StoredRow


class Note(Row, frozen=True, tag=9):
    text: str = ""

    @property
    def stored(self) -> StoredRow:
        return msgpack.encode(self)
