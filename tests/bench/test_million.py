"""The arithmetic of a group's limits, the played peers, and the comparison of two releases."""

from pathlib import Path

import pytest

from bench.million.check import count_played, count_real
from bench.million.load import Load
from bench.million.pace import Sample, backlog_of, top_rate
from bench.million.stages import measure_round
from bench.paired import alternate
from bench.reports.estimates import Pairs, pairs_row
from bench.reports.million import Backlog, Plan, Round, Stage, stage_rows, totals, verdict
from tests.support.platforms import needs_linux

STEADY = Backlog(0.2, 0.2, 0.5)
SMALL = Plan(groups=3, rows=1_000, rate=10_000, accounts=3_000)


def rounds(*writer_limits: float, backlog: Backlog = STEADY) -> list[Round]:
    reader = Stage("reader", 3e6, backlog, {})
    return [
        Round(Plan(), {"writer": Stage("writer", limit, STEADY, {}), "reader": reader})
        for limit in writer_limits
    ]


def test_the_million_is_claimed_only_if_every_stage_reaches_it_in_the_median() -> None:
    assert verdict(rounds(0.9e6, 1.1e6, 1.3e6)).endswith("that of the writer, at 1.10 million.")
    assert verdict(rounds(0.9e6, 999_999, 1.3e6)).endswith("writer stage stops at 0.99 million.")


def test_a_growing_backlog_rules_the_million_out() -> None:
    text = verdict(rounds(2e6, backlog=Backlog(1.0, 1.6, 2.0)))
    assert text.startswith("**32 groups don't carry 1,000,000 transfers a second")
    assert text.endswith("the backlog of the reader stage grows.")


def test_a_steady_backlog_that_would_make_proxies_resend_rules_the_million_out() -> None:
    text = verdict(rounds(2e6, backlog=Backlog(1.0, 1.0, 1.2)))
    assert text.endswith("the reader stage lags by up to 1.2 s.")


def test_a_stage_at_half_the_scheduled_rate_falls_behind_and_gets_no_higher_limit() -> None:
    samples = [Sample(at_s, finished=5 * at_s) for at_s in range(121)]
    assert backlog_of(samples, 0.1, 300) == Backlog(7.25, 12.25, 14.5)
    assert top_rate(samples, 30, 300) <= 5


def test_a_route_carries_a_ninth_of_the_traffic_of_all_groups() -> None:
    writer = Stage("writer", 1, STEADY, {"writer nats_bytes": 500, "bench nats_bytes": 7})
    reader = Stage("reader", 1, STEADY, {"reader nats_bytes": 200})
    measured = Round(Plan(groups=2), {"writer": writer, "reader": reader})
    assert measured.route_traffic().byte_count == pytest.approx(2 * (500 + 2 * 200) / 9)


@needs_linux("/proc and CPU affinity")
@pytest.mark.server
@pytest.mark.slow
@pytest.mark.nightly
async def test_every_stage_of_a_small_group_finishes_its_share(tmp_path: Path) -> None:
    measured = [await measure_round(Load(SMALL, 20), tmp_path)]
    assert len(list(stage_rows(measured))) == 10
    assert "TB of journal" in totals(measured)


@needs_linux("/proc and CPU affinity")
@pytest.mark.server
@pytest.mark.slow
@pytest.mark.nightly
async def test_played_peers_send_a_writer_what_real_ones_do(tmp_path: Path) -> None:
    load = Load(SMALL, 2)
    real = await count_real(load, tmp_path, request_s=0)
    played = await count_played(load, tmp_path, request_s=0)
    assert played["steps, messages"] == 2 * 2 * 2  # requests, peers, credits and acknowledgements
    for name in ("commands, bytes", "steps, bytes"):
        assert played[name] == pytest.approx(real[name], rel=0.25)  # a stall causes smaller frames


def test_two_releases_are_compared_within_each_round_after_a_warm_up() -> None:
    before = iter([1.0, 100.0, 400.0])
    after = iter([9.0, 125.0, 500.0])
    pairs = Pairs("mix", *alternate([lambda: next(before), lambda: next(after)], rounds=2))
    assert pairs_row(pairs) == ("mix", "200", "250", "1.25 ± 0.00")
