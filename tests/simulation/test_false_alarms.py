"""The simulation doesn't fail a wallet that keeps its promises."""

import asyncio
from collections import Counter
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import (
    CountedRefund,
    LinkedTransfer,
    OpenAccount,
    Transaction,
    Transfer,
)
from contracts.rejections import Rejection
from contracts.slot_map import NEVER_SPLIT, SlotMap
from contracts.subjects import journal_stream
from infra.storage.checked_file import CheckedFile, write_file
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError
from simulation.checks.queries import Queries
from simulation.checks.responses import Responses
from simulation.clients.commands import Clients
from simulation.clients.workload import Workload, id_in
from simulation.loop import PausingLoop
from simulation.world import Appended, World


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


def test_a_restore_may_keep_a_refund_without_the_outcome_of_its_original(tmp_path: Path) -> None:
    loop = PausingLoop(time_max_s=600.0)
    world = World(1, tmp_path, loop, SlotMap(2))
    auditor = Auditor(world.slots, world.cases, world.outbox_capacity)
    rng = Random(1)
    queries = Queries(auditor, rng, lambda: world.has_only_reader)
    clients = Clients(world, Workload(rng, world.slots, world.now_ms), auditor.books, queries, rng)
    ann = id_in(world.slots, 0, "ann")
    shop = id_in(world.slots, 1, "shop")
    order = Transaction("order", (LinkedTransfer(ann, shop, 10, "USD"),))
    back = LinkedTransfer(shop, ann, 10, "USD")
    refund = Transaction("refund", (back,), terms=CountedRefund(ann, "order", ()))
    kept: list[Appended] = []

    def cut(appended: Appended) -> None:
        """End Ann's journal before the order's outcome, and the shop's with the refund's start."""
        is_after_refund = (shop, "refund") in auditor.books.transactions
        auditor.take(appended)
        original = auditor.books.transactions.get((ann, "order"))
        has_outcome = original is not None and original.ending is not None
        if not is_after_refund and not (has_outcome and appended.stream == journal_stream(0)):
            kept.append(appended)

    async def play() -> None:
        world.listeners.append(cut)
        world.start()
        await clients.send_all([OpenAccount(ann, "USD", 10), OpenAccount(shop, "USD", 0)])
        await clients.send_all([order])
        await clients.send_all([refund])

    def audit_restored(*completed: IdempotencyKey) -> None:
        restored = Auditor(world.slots, Counter(), world.outbox_capacity)
        restored.books.completed_before_restore.update(completed)
        for appended in kept:
            restored.take(appended)

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(play())

    audit_restored((ann, "order"))
    with pytest.raises(InvariantError, match="the original paid 0"):
        audit_restored()
