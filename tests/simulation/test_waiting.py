"""Wallets that wait for their backup keep their promise, and the audit catches one that doesn't."""

import asyncio
from collections.abc import Iterable
from contextvars import Context
from typing import Any, Final

import pytest
from msgspec.structs import replace

from backup.history.stored_cuts import Cut, store_cut
from backup.service.cut_writer import CutWriter
from backup.service.pruner import prune_cuts
from infra.backup.locations import Location
from reader.service.gate import OutputGate
from simulation import cases
from simulation.run import run_seed

pytestmark = [pytest.mark.simulation, pytest.mark.slow]

# A seed alone decides whether its wallet waits, and what happens to it in the end. Changes to the
# server's code can't alter that, unlike the seed's further course.
LOST: Final = (80, 28, 75)
PAUSED: Final = (21, 22, 33, 37)
OVERTAKEN: Final = (52, 19, 5, 25, 62)
"""Another service stores and prunes cuts while the wallet's own is paused."""
CUT_OFF: Final = (77, 23, 36, 30, 41)


def first_failure(seeds: Iterable[int]) -> str:
    failures = (run_seed(seed).failure for seed in seeds)
    return next(filter(None, failures), "every seed is clean")


@pytest.mark.parametrize(
    ("seeds", "case"),
    [
        (LOST, cases.MACHINE_LOST),
        (OVERTAKEN, cases.OVERTAKEN_RETURNED),
        pytest.param(PAUSED, cases.PAUSED_RETURNED, marks=pytest.mark.nightly),
        pytest.param(CUT_OFF, cases.CUT_OFF_RETURNED, marks=pytest.mark.nightly),
    ],
    ids=["lost", "overtaken", "paused", "cut off"],
)
def test_a_restore_replaces_a_waiting_wallet_without_loss(seeds: Iterable[int], case: str) -> None:
    for seed in seeds:
        outcome = run_seed(seed)
        assert outcome.failure is None, "\n".join([outcome.failure, *outcome.trace])
        if outcome.cases.get(case):
            return
    pytest.fail(f"no seed reaches: {case}")


def test_a_reader_without_its_gate_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    async def pass_at_once(_gate: OutputGate, _partition: int, _stream_sequence: int) -> None:
        pass

    monkeypatch.setattr(OutputGate, "reach", pass_at_once)
    assert "was shown before a cut" in first_failure(PAUSED)


def test_a_service_that_confirms_before_its_upload_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def upload_later(location: Location, name: str, data: bytes, _resend_s: object) -> None:
        asyncio.get_running_loop().call_later(0.3, location.create, name, data, context=Context())

    monkeypatch.setattr("backup.service.waiting.awaited_cuts.create_hedged", upload_later)
    assert "was shown before a cut" in first_failure(PAUSED)


@pytest.mark.nightly
def test_a_pruner_that_deletes_fences_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    async def prune_all(location: Location, newest: Cut, oldest_kept: int, **options: Any) -> None:
        await prune_cuts(location, replace(newest, fences=()), oldest_kept, **options)

    monkeypatch.setattr("backup.service.cut_writer.prune_cuts", prune_all)
    assert "the fence" in first_failure(OVERTAKEN)


@pytest.mark.nightly
def test_a_paused_service_that_no_fence_stops_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """No cut lists a fence, so only what the old wallet shows can give it away."""
    adopt = CutWriter._adopt  # noqa: SLF001  # the rule has no public name

    async def adopt_without_fences(cuts: CutWriter, numbers: list[int]) -> None:
        await adopt(cuts, numbers)
        cuts._fences = ()  # noqa: SLF001

    def store_without_fences(location: Location, cut: Cut, secret: str) -> None:
        store_cut(location, replace(cut, fences=()), secret)

    monkeypatch.setattr(CutWriter, "_adopt", adopt_without_fences)
    monkeypatch.setattr("backup.history.fence.store_cut", store_without_fences)
    failure = first_failure(OVERTAKEN)
    assert "was shown before a cut" in failure or "has served the linearizable" in failure


@pytest.mark.nightly
def test_a_lease_that_outlasts_a_restore_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("backup.service.waiting.on_demand.LEASE_S", 60.0)
    assert "has served the linearizable" in first_failure(CUT_OFF)


@pytest.mark.nightly
def test_a_wallet_that_stops_waiting_but_leaves_its_promise_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("ewallet.embedded.promise.withdraw_promise", lambda *_arguments: None)
    assert "a client saw event" in first_failure([*LOST, *PAUSED, *OVERTAKEN])
