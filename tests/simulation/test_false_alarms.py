"""The simulation doesn't fail a wallet that keeps its promises."""

import asyncio
from contextlib import closing
from pathlib import Path
from random import Random

from contracts.messages.commands import (
    CountedRefund,
    LinkedTransfer,
    OpenAccount,
    Transaction,
    Transfer,
)
from contracts.rejections import Rejection
from contracts.slot_map import NEVER_SPLIT
from infra.storage.checked_file import CheckedFile, write_file
from simulation.audit.auditor import Auditor
from simulation.checks.queries import Queries
from simulation.checks.responses import Responses
from simulation.clients.commands import Clients
from simulation.clients.workload import Workload
from simulation.loop import PausingLoop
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
