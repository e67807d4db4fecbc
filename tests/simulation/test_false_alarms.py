"""The simulation doesn't fail a wallet that keeps its promises."""

import asyncio
import sys
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from contracts.messages.commands import (
    CountedRefund,
    LinkedTransfer,
    OpenAccount,
    Transaction,
    Transfer,
)
from contracts.rejections import Rejection
from contracts.slot_map import NEVER_SPLIT
from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from simulation.audit.auditor import Auditor
from simulation.checks.queries import Queries
from simulation.checks.responses import Responses
from simulation.clients.commands import Clients
from simulation.clients.workload import Workload
from simulation.loop import PausingLoop
from simulation.run import is_expected_loop_error
from simulation.world import World


def test_parity_can_repair_an_archived_part_after_any_number_of_faults(tmp_path: Path) -> None:
    content = b"frames"
    with closing(PausingLoop(time_max_s=1.0)) as loop:
        world = World(1, tmp_path, loop, NEVER_SPLIT)
        part = world.location.path / "EVT_0-1" / "1"
        part.parent.mkdir()
        write_file(part, [content])
        intact = part.read_bytes()

        rng = Random(1)
        for _ in range(100):
            world.damage_file(rng)

    assert part.read_bytes() != intact
    assert CheckedFile(part).read(0, len(content)) == content


def test_a_refund_that_preceded_its_original_may_stay_rejected_after_a_restore(
    tmp_path: Path,
) -> None:
    loop = PausingLoop(time_max_s=600.0)
    world = World(1, tmp_path, loop, NEVER_SPLIT)
    auditor = Auditor(world.slots, world.cases, world.outbox_capacity)
    world.listeners.append(auditor.take)
    rng = Random(1)
    queries = Queries(auditor, rng, lambda: world.has_only_reader)
    clients = Clients(world, Workload(rng, world.slots, world.now_ms), auditor.books, queries, rng)
    back = LinkedTransfer("shop", "ann", 10, "USD")
    refund = Transaction("refund", (back,), terms=CountedRefund("ann", "order", ()))

    async def play() -> None:
        world.start()
        await clients.send_all([OpenAccount("ann", "USD", 10), OpenAccount("shop", "USD", 0)])
        await clients.send_all([refund])
        [original] = await clients.send_all([Transfer("ann", "shop", 10, "USD", "order")])
        assert original.rejection is None

        # As after a restore, these checks know the journal, but none of the earlier requests.
        responses = Responses(auditor)
        clients.on_request = responses.expect
        clients.listeners.append(responses.take)
        [retry] = await clients.send_all([refund])
        assert retry.rejection is Rejection.ORIGINAL_NOT_FOUND

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(play())


@pytest.mark.skipif(sys.version_info < (3, 14), reason="older Pythons don't report this error")
@pytest.mark.parametrize(
    ("error", "is_expected"), [(CorruptFileError, True), (AssertionError, False)]
)
def test_a_shielded_task_may_find_a_damaged_file_but_not_a_bug(
    error: type[Exception], *, is_expected: bool
) -> None:
    reports: list[dict[str, Any]] = []

    async def fail() -> None:
        await asyncio.sleep(1)
        raise error

    async def play() -> None:
        task = asyncio.create_task(fail())
        asyncio.shield(task).cancel()
        await asyncio.gather(task, return_exceptions=True)

    with closing(PausingLoop(time_max_s=2.0)) as loop:
        loop.set_exception_handler(lambda _loop, context: reports.append(context))
        loop.run_until_complete(play())

    assert [is_expected_loop_error(each) for each in reports] == [is_expected]
