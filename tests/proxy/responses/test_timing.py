"""The Server-Timing header."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from proxy.responses.timing import Timing
from tests.proxy.live.live_wallet import run_live_wallet


def timed(*, journaled: int, pushed: int) -> str:
    """Received at 1,000 us, sent at 1,100, result at 3,000, response at 3,200."""
    clock = iter([1_000, 1_100, 3_000, 3_200])
    timing = Timing(lambda: next(clock))
    timing.sent()
    timing.sent()  # a resend, which is ignored
    timing.result_received(journaled, pushed)
    return timing.header()


def test_all_stages_are_reported_when_the_clocks_agree() -> None:
    assert timed(journaled=2_000, pushed=2_700) == (
        "batch;dur=0.100, wallet;dur=1.900, journal;dur=0.900, project;dur=0.700, push;dur=0.300,"
        " respond;dur=0.200, total;dur=2.200"
    )


@pytest.mark.parametrize(
    ("journaled", "pushed"), [(0, 0), (0, 2_700), (1_099, 2_700), (2_800, 2_700), (2_000, 3_001)]
)
def test_times_from_clocks_that_disagree_are_left_out(journaled: int, pushed: int) -> None:
    assert timed(journaled=journaled, pushed=pushed) == (
        "batch;dur=0.100, wallet;dur=1.900, respond;dur=0.200, total;dur=2.200"
    )


@pytest.mark.server
async def test_only_clients_that_request_the_timing_get_it(tmp_path: Path) -> None:
    async with run_live_wallet(tmp_path) as wallet:
        form = {
            "from_account_id": "issuer",
            "to_account_id": "ann",
            "amount": "1.00",
            "currency": "USD",
            "transaction_id": "timed",
        }
        for wish in ("server-timing", "wait=5"):
            headers = {"Prefer": wish}
            async with wallet.client.post(
                "/wallet/transfer", json=form, headers=headers
            ) as response:
                assert response.status == 201
                header = response.headers.get("Server-Timing", "")
            assert bool(header) == (wish == "server-timing")
            if header:
                spans = dict(re.findall(r"(\w+);dur=([0-9.]+)", header))
                parts = sum(float(spans[name]) for name in ("batch", "wallet", "respond"))
                assert parts == pytest.approx(float(spans["total"]), abs=0.01)


def test_the_console_has_a_bar_for_every_stage() -> None:
    view = (Path(__file__).parents[3] / "proxy" / "console" / "views" / "timeline.js").read_text()
    labelled = re.findall(r'^  (\w+): \["', view, re.MULTILINE)
    measured = re.findall(r"(\w+);", timed(journaled=2_000, pushed=2_700))
    assert {*labelled, "total"} == set(measured)
