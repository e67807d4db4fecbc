"""The bounds of the release checks tell a clear regression from the known noise."""

import pytest

from tests.e2e import bounds
from tests.e2e.availability.host_faults import FAULTS, ON_REQUEST
from tests.e2e.chaos.report import Episode, exceeded_bounds
from tests.e2e.clients.costs import Cost


@pytest.mark.parametrize(("bad_seconds", "is_allowed"), [(48, True), (89, True), (113, False)])
def test_the_charts_roll_may_cost_what_healthy_releases_did_but_not_113_bad_seconds(
    bad_seconds: int, *, is_allowed: bool
) -> None:
    costs = [("the whole chart rolls", Cost(bad_seconds=set(range(bad_seconds))))]
    assert (bounds.exceeded(costs, bounds.KUBERNETES) == []) == is_allowed


def test_an_event_without_a_bound_fails_its_check() -> None:
    assert bounds.exceeded([("a renamed event", Cost())], bounds.KUBERNETES)


def test_the_soak_test_allows_an_outage_only_during_a_fault_that_may_stop_the_wallet() -> None:
    episodes = [Episode("no quorum", 100, 200, may_stop_wallet=True), Episode("isolate", 400, 500)]
    outage = range(100, 164)
    assert list(exceeded_bounds(episodes, [*outage, *range(400, 410), 300])) == []
    found = exceeded_bounds(episodes, [*outage, *range(400, 430), *range(300, 330)])
    assert [each.partition(":")[0] for each in found] == ["isolate", "outside faults"]


def test_every_usual_fault_of_the_availability_trials_has_a_bound() -> None:
    assert bounds.AVAILABILITY.keys() == FAULTS.keys() - ON_REQUEST
