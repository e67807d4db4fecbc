"""One caller can't monopolise a process."""

import pytest

from proxy.access.rates import BURST_S, RateLimiter

FULL = 2 * BURST_S


def request(rate: RateLimiter, caller: str, now_s: float) -> int | None:
    """Send a request if the caller may. Return how many it has left, None if it may not."""
    if rate.wait_s(caller, now_s):
        return None
    rate.charge(caller, now_s, 1)
    return rate.remaining(caller, now_s)


@pytest.mark.parametrize(
    ("passed_s", "left"),
    [
        (0.0, [None]),
        (0.5, [0, None]),
        (1.0, [1, 0, None]),
        (BURST_S, [*range(FULL - 1, -1, -1), None]),
        (1_000.0, [*range(FULL - 1, -1, -1), None]),
    ],
)
def test_an_empty_bucket_refills_with_time(passed_s: float, left: list[int | None]) -> None:
    """Two requests a second, and never more than a burst."""
    rate = RateLimiter(2)
    assert [request(rate, "ann", 7.0) for _ in range(FULL)] == [*range(FULL - 1, -1, -1)]
    assert [request(rate, "ann", 7.0 + passed_s) for _ in left] == left


@pytest.mark.parametrize("count", [FULL, FULL + 1, 4_001])
def test_a_caller_in_debt_may_send_again_exactly_after_the_announced_wait(count: int) -> None:
    rate = RateLimiter(2)
    rate.charge("ann", 7.0, count)
    wait_s = rate.wait_s("ann", 7.0)
    assert request(rate, "ann", 7.0 + wait_s - 0.01) is None
    assert request(rate, "ann", 7.0 + wait_s) == 0


def test_a_caller_within_its_rate_is_never_rejected() -> None:
    rate = RateLimiter(1_000)
    assert all(request(rate, "ann", 1e6 + number / 1_000) is not None for number in range(20_000))


def test_each_caller_has_its_own_bucket_which_is_evicted_when_full() -> None:
    rate = RateLimiter(1)
    while request(rate, "ann", 0.0) is not None:
        pass
    for number in range(5_000):
        assert request(rate, f"caller {number}", number / 1_000) == BURST_S - 1
    assert request(rate, "ann", 0.0) is None
    assert len(rate._full_at) < 4_000  # noqa: SLF001  # not publicly observable
