"""The synthetic history of a wallet."""

import pytest

from bench.past import random_records


@pytest.mark.parametrize("count", [0, 3])
def test_any_number_of_synthetic_records_can_be_generated(count: int) -> None:
    assert len(random_records(count)) == count
