"""A bar in the log shows how far a long journal is read."""

import pytest

from infra.runtime.waits import progress_bar


@pytest.mark.parametrize(
    ("done", "whole", "bar"),
    [
        (0, 7, "[----------] 0 %"),
        (3, 7, "[####------] 42 %"),
        (7, 7, "[##########] 100 %"),
        (8, 7, "[##########] 100 %"),
    ],
)
def test_a_bar_shows_the_part_that_is_done(done: int, whole: int, bar: str) -> None:
    assert progress_bar(done, whole) == bar
