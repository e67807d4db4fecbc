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
        self.has_raised = False
        self.is_last = True

    def choice(self, statements):
        self.is_last = self._index == len(statements) - 1
        return statements[self._index]

    def raise_once(self, site: str) -> None:
        if not self.has_raised:
            self.has_raised = True
            raise MemoryError(site)


def each_statement_failing(function) -> Iterator[int]:
    """Yield the index of each statement that calls something, while it raises MemoryError once."""
    raised_count = 0
    for index in count():
        failure = _Failure(index)
        with probing(function, failure, failure.raise_once):
            yield index
        raised_count += failure.has_raised
        if failure.is_last:
            break
    assert raised_count, f"the test never reached a statement of {function.__qualname__}"
