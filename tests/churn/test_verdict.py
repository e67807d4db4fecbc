"""The churn run tells a leak from a warm-up or a peak."""

from typing import Final

from tests.churn.verdict import GROWTH_MB_MAX, growth_mb

SECONDS: Final = range(30 * 60)


def test_a_leak_of_100_bytes_per_visit_fails() -> None:
    assert growth_mb([90 + second * 40 * 100 / 1e6 for second in SECONDS]) > GROWTH_MB_MAX


def test_a_warm_up_and_a_late_peak_pass() -> None:
    samples_mb = [90 + min(second, 600) / 10 for second in SECONDS]
    samples_mb[-30:] = [200] * 30
    assert growth_mb(samples_mb) == 0
