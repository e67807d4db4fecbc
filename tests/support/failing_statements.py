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
    """Yield the index of each statement of `function` that calls something.

    During that iteration, the statement raises MemoryError the first time that it is reached.
    """
    has_any_raised = False
    for index in count():
        failure = _Failure(index)
        with probing(function, failure, failure.raise_once):
            yield index
        if failure.has_raised:
            has_any_raised = True
        if failure.is_last:
            break
    assert has_any_raised, f"the test never reached a statement of {function.__qualname__}"
