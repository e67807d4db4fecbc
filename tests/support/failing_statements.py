"""Fails each statement of a function in turn, to show that the state it shares stays usable."""

from collections.abc import Iterator
from itertools import count
from random import Random

from simulation.errors.statements import probing


class _Failure(Random):
    """Chooses one of a function's statements, and raises the first time that it is reached."""

    def __init__(self, index: int) -> None:
        super().__init__()
        self._index = index
        self._has_raised = False
        self.is_last = False

    def choice(self, statements):
        self.is_last = self._index == len(statements) - 1
        return statements[self._index]

    def raise_once(self, site: str) -> None:
        if not self._has_raised:
            self._has_raised = True
            raise MemoryError(site)


def each_statement_failing(function) -> Iterator[int]:
    """Yield the index of each statement that calls something, while it raises MemoryError once."""
    for index in count():
        failure = _Failure(index)
        with probing(function, failure, failure.raise_once):
            yield index
        if failure.is_last:
            return
