"""The report: medians over rounds, ratios within a round, aligned tables."""

from dataclasses import replace

import pytest

from bench.reports.transfers import (
    PEER,
    disturbance,
    speed_plot,
    speed_row,
    speed_table,
    summarise,
    table,
)
from bench.rig.measurement import ARROW_ITEMS, BATCH_ITEMS, Measurement
from bench.settings import BenchError


def measured(
    subject: str, round_number: int, speed: float, items: int = 1, **cpu: float
) -> Measurement:
    return Measurement(
        subject=subject,
        connections=64,
        round=round_number,
        transfers_per_second=speed,
        p50_ms=speed / 1000,
        p99_ms=speed / 100,
        cpu_us_per_transfer=cpu,
        items=items,
    )


def test_a_case_is_the_median_of_its_rounds() -> None:
    rounds = [measured("wallet", 1, 900), measured("wallet", 2, 100), measured("wallet", 3, 500)]
    (case,) = summarise(rounds, None)
    assert case.transfers_per_second == 500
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
    assert case.cpu_us_per_transfer == {"writer": 0.0}


def test_the_disturbance_is_that_of_the_worst_case() -> None:
    rounds = [
        measured("wallet", 1, 1, writer=90.0, elsewhere=10.0),
        measured("peer", 1, 1, web=60.0, elsewhere=40.0),
    ]
    assert disturbance(summarise(rounds, "peer")) == 0.4


def test_the_speed_table_shows_medians_and_the_ratio() -> None:
    rounds = [measured("wallet", 1, 900), measured("peer", 1, 400)]
    assert speed_table(summarise(rounds, "peer")).splitlines() == [
        "system  connections  at once  transfers/s  (min - max)  p50 ms  p99 ms  (worst)  ratio",
        "wallet           64        1          900  (900 - 900)    0.90    9.00   (9.00)   2.25",
        "peer             64        1          400  (400 - 400)    0.40    4.00   (4.00)",
    ]


def test_a_mixed_load_shows_the_batch_throughput_and_the_worst_p99() -> None:
    rounds = [
        replace(measured("beside batches", number, speed), beside_per_second=187_000)
        for number, speed in enumerate((900, 700, 800), 1)
    ]
    (row,) = map(speed_row, summarise(rounds, None))
    assert row[0] == "beside batches (187,000/s)"
    assert row[-3:-1] == ("8.00", "(9.00)")


def test_the_picture_compares_each_load_with_the_peers_load_of_that_kind() -> None:
    wallet = [measured("wallet", 1, 9_000)]
    wallet += [measured("wallet", 1, 40_000, BATCH_ITEMS), measured("wallet", 1, 1e6, ARROW_ITEMS)]
    peer = [measured(PEER, 1, 6_000), measured(PEER, 1, 20_000, BATCH_ITEMS)]
    drawn = speed_plot(summarise([*wallet, *peer], PEER))
    for content in ("6,000", "9,000 a second, 1.5 times", "40,000 a second, 2 times", ", 50 times"):
        assert content in drawn
    assert drawn.count(">20,000 a second<") == 2
    with pytest.raises(BenchError, match="PostgreSQL"):
        speed_plot(summarise(wallet, None))


def test_a_table_aligns_names_left_and_figures_right() -> None:
    assert table(("a", "b"), [("long", "1"), ("x", "1000")]).splitlines() == [
        "a        b",
        "long     1",
        "x     1000",
    ]
