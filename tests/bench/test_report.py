"""The report: medians over rounds, ratios within a round, aligned tables."""

import pytest

from bench.loads.workloads import WORKLOADS
from bench.loads.wrk import LoadResult
from bench.reports.comparison import (
    PEER,
    disturbance,
    speed_plot,
    speed_table,
    summarise,
    table,
)
from bench.reports.fairness import Sample, fairness_row, impact_of
from bench.rig.measurement import Measurement
from bench.settings import BenchError


def measured(
    subject: str, round_number: int, speed: float, workload: str = "transfer", **cpu: float
) -> Measurement:
    return Measurement(
        subject=subject,
        workload=workload,
        compared_with=WORKLOADS[workload].compared_with,
        round=round_number,
        per_second=speed,
        p50_ms=speed / 1000,
        p99_ms=speed / 100,
        cpu_us=cpu,
    )


def test_a_case_is_the_median_of_its_rounds() -> None:
    rounds = [measured("wallet", 1, 900), measured("wallet", 2, 100), measured("wallet", 3, 500)]
    (case,) = summarise(rounds, None)
    assert case.per_second == 500
    assert (case.slowest, case.fastest) == (100, 900)
    assert (case.p50_ms, case.p99_ms) == (0.5, 5.0)
    assert case.ratio is None


def test_the_ratio_compares_within_a_round() -> None:
    """A machine that is half as fast in one round changes no ratio."""
    rounds = [
        measured("wallet", 1, 10_000),
        measured("peer", 1, 5_000),
        measured("wallet", 2, 4_000),
        measured("peer", 2, 2_000),
        measured("wallet", 3, 9_000),
        measured("peer", 3, 3_000),
    ]
    wallet, peer = summarise(rounds, "peer")
    assert wallet.ratio == 2.0
    assert peer.ratio is None


def test_a_group_that_is_missing_in_a_round_used_nothing_there() -> None:
    rounds = [
        measured("wallet", 1, 1, writer=10.0),
        measured("wallet", 2, 1),
        measured("wallet", 3, 1),
    ]
    (case,) = summarise(rounds, None)
    assert case.cpu_us == {"writer": 0.0}


def test_the_disturbance_is_that_of_the_worst_case() -> None:
    rounds = [
        measured("wallet", 1, 1, writer=90.0, elsewhere=10.0),
        measured("peer", 1, 1, web=60.0, elsewhere=40.0),
    ]
    assert disturbance(summarise(rounds, "peer")) == 0.4


def test_the_speed_table_shows_medians_and_the_ratio() -> None:
    rounds = [measured("wallet", 1, 900), measured("peer", 1, 400)]
    assert speed_table(summarise(rounds, "peer")).splitlines() == [
        "workload  system  per second  (min - max)  p50 ms  p99 ms  (worst)  ratio",
        "transfer  wallet         900  (900 - 900)    0.90    9.00   (9.00)   2.25",
        "transfer    peer         400  (400 - 400)    0.40    4.00   (4.00)",
    ]


def test_the_plots_show_wins_and_losses_beside_the_peers_workload_of_that_kind() -> None:
    speeds = {"transfer": 9_000, "mix-keys": 2_000, "json": 40_000, "arrow": 1_000_000}
    wallet = [measured("wallet", 1, speed, name) for name, speed in speeds.items()]
    speeds = {"transfer": 6_000, "mix": 8_000, "json": 20_000}
    peer = [measured(PEER, 1, speed, name) for name, speed in speeds.items()]
    summaries = summarise([*peer, *wallet], PEER)
    requests, batches = (speed_plot(summaries, of_batches=each) for each in (False, True))
    texts = (">8,000<", ">2,000 (0.25", ">6,000<", ">9,000 (1.50")
    assert sorted(texts, key=requests.index) == list(texts)
    assert ">40,000 (2.00" in batches
    assert ">1,000,000 (50.00" in batches
    assert batches.count(">20,000<") == 2
    with pytest.raises(BenchError, match="PostgreSQL"):
        speed_plot(summarise(wallet, None), of_batches=False)


def test_fairness_shows_the_slowest_requests_and_counts_503_and_504() -> None:
    samples = [Sample(503, 9_000), Sample(504, 5_000), *(Sample(201, ms) for ms in range(1, 99))]
    heavy = LoadResult(600, 2.0, 0, 0, 200, 400, "", 0, 0, None)
    row = fairness_row(impact_of("holds", heavy, "transfers", samples))
    assert row == ("holds", "200", "100", "transfers", "50", "5,000", "9,000", "2 of 100")


def test_a_table_aligns_names_left_and_figures_right() -> None:
    assert table(("a", "b"), [("long", "1"), ("x", "1000")]).splitlines() == [
        "a        b",
        "long     1",
        "x     1000",
    ]
