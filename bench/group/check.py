"""`python -m bench.group.check`: compare the played peers with real ones.

A real wallet, with a writer process for each partition, one reader and one proxy, gets a few Arrow
requests. Then one writer gets the same requests from the played peers. Both times, NATS counts the
messages and bytes that reach that writer.

The requests are seconds apart, because a small machine needs that long for each. Real peers then
time out, and so probe and resend. These repeats are listed apart: `bench.group` passes only if
its writer and reader never lag that long. Exits with 0 if the other counts agree within a tenth.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import monotonic
from typing import Final

import numpy as np

from bench.group.load import PARTITION, Load
from bench.group.options import parser, plan_of, run
from bench.group.pace import until
from bench.group.peers import open_accounts
from bench.group.proxy import Platform
from bench.group.services import Group, new_group
from bench.group.writer import AppendTime, start_writer
from bench.reports.comparison import table
from bench.reports.group import Plan
from bench.settings import BenchError
from contracts import subjects
from contracts.messages.batches import TransferBatch, transfers_of
from contracts.messages.frames import RESULT_FRAME, STEP_FRAME, decode_commands, split_deadline
from contracts.messages.status import WriterStatus, decode_status
from contracts.messages.steps import Acknowledgement, Credit, CreditRange
from ewallet.nats.accounts import REQUESTERS, WALLET
from ewallet.nats.permissions import Role
from infra.broker.nats.wire import Message

_REQUESTS: Final = 3
_REQUEST_S: Final = 8.0
_TOLERANCE: Final = 0.1
_REPEATS: Final = "repeats"


def main() -> int:
    options = parser(__doc__)
    # Half the wallet already overloads two cores. A partition's part of a request is as large.
    options.set_defaults(groups=Plan().groups // 2, rows=Plan().rows // 2)
    plan, settings = plan_of(options.parse_args())
    return run(_compare(plan, settings.folder))


async def _compare(plan: Plan, folder: Path | None) -> None:
    load = Load(plan, _REQUESTS)
    real = await count_real(load, folder, _REQUEST_S)
    played = await count_played(load, folder, _REQUEST_S)
    rows = [
        (name, f"{real[name]:,}", f"{played[name]:,}", f"{played[name] / max(real[name], 1):.3f}")
        for name in sorted({*real, *played})
    ]
    print(table(("to one writer", "real", "played", "ratio"), rows))
    for name in sorted({*real, *played}):
        is_close = abs(played[name] - real[name]) <= _TOLERANCE * real[name]
        if not is_close and not name.startswith(_REPEATS):
            raise BenchError(f"the played {name} differ from the real ones by more than a tenth")


async def count_real(load: Load, folder: Path | None, request_s: float) -> Counter[str]:
    """Return what reaches one writer of a real wallet, which gets a request every `request_s`."""
    groups = load.plan.groups
    bodies = [load.arrow_body(number) for number in range(load.request_count)]
    async with new_group(load.plan, folder) as group:
        await group.wallet()
        starts = [
            group.start(f"writer-{each}", Role.WRITER, EWALLET_SERVES=str(each))
            for each in range(groups)
        ]
        await asyncio.gather(*starts)
        await group.start("reader", Role.READER, EWALLET_SERVES=f"0-{groups - 1}")
        await _open_involved_accounts(group, load)
        platform = Platform(group)
        await platform.start_proxy()
        return await _count(group, load, request_s, lambda number: platform.pay(bodies[number]))


async def count_played(load: Load, folder: Path | None, request_s: float) -> Counter[str]:
    """Like `count_real`, with played peers."""
    async with new_group(load.plan, folder, diverts_appends=True) as group:
        await group.wallet()
        peers, _ = await start_writer(group, load, AppendTime(0, 0), is_redundant=False)

        async def pay(number: int) -> None:
            peers.send(number)
            await until(group, lambda: peers.finished() > number, "the writer")

        return await _count(group, load, request_s, pay)


async def _open_involved_accounts(group: Group, load: Load) -> None:
    requests = map(load.request, range(load.request_count))
    accounts = np.unique([(each.payers, each.payees) for each in requests])
    unopened_count = 0

    def note_results(message: Message) -> None:
        nonlocal unopened_count
        unopened_count -= len(RESULT_FRAME.decode(message.data).results)

    proxies = await group.client(REQUESTERS)
    results = await proxies.listen(subjects.result_subject("*"), note_results)
    for partition in range(load.plan.groups):
        account_ids = load.ids_of(accounts[load.partitions[accounts] == partition])
        unopened_count = len(account_ids)
        open_accounts(proxies, partition, account_ids)
        await until(group, lambda: unopened_count == 0, "the accounts")  # noqa: B023
    await results.unsubscribe()


async def _count(
    group: Group, load: Load, request_s: float, pay: Callable[[int], Awaitable[None]]
) -> Counter[str]:
    """Count what the writer's connection receives. The totals include leases and polls."""
    counts = Counter[str]()
    seen = set[object]()

    def note_queued(message: Message) -> None:
        kind, identities = _identify(message)
        if identities <= seen:
            kind = _REPEATS
        seen.update(identities)
        for unit, size in (("messages", 1), ("bytes", len(message.data))):
            counts[f"{kind}, {unit}"] += size

    def delivered() -> Counter[str]:
        (writer,) = (each for each in group.connections() if each["name"].startswith(writer_id))
        return Counter({"messages": writer["out_msgs"], "bytes": writer["out_bytes"]})

    writer_id = await _leader_id(group)
    tap = await group.client(WALLET)
    for subject in subjects.queue_subjects(PARTITION):
        await tap.listen(subject, note_queued)
    await tap.flush()
    before = delivered()
    began_s = monotonic()
    for number in range(load.request_count):
        await pay(number)
        await asyncio.sleep(began_s + (number + 1) * request_s - monotonic())
    await tap.flush()
    for unit, size in (delivered() - before).items():
        counts[f"total without repeats, {unit}"] = size - counts[f"{_REPEATS}, {unit}"]
    return counts


def _identify(message: Message) -> tuple[str, set[object]]:
    """Return the kind of a queued message, and what it says, in terms that a resend keeps."""
    if message.subject == subjects.command_subject(PARTITION):
        frame = decode_commands(split_deadline(message.data)[1])
        commands = transfers_of(frame) if isinstance(frame, TransferBatch) else frame.commands
        return "commands", set(commands)
    identities = set[object]()
    for step in STEP_FRAME.decode(message.data).steps:
        if isinstance(step, Acknowledgement):
            identities.add((step.receiver, step.end_offset))
        elif isinstance(step, Credit | CreditRange):
            identities.add(step)
    return "steps", identities


async def _leader_id(group: Group) -> str:
    ids = []

    def note_status(message: Message) -> None:
        report = decode_status(message.data)
        if isinstance(report, WriterStatus) and report.serves == [PARTITION]:
            ids.append(report.id)

    proxies = await group.client(REQUESTERS)
    inbox = subjects.response_subject("bench")
    await proxies.listen(inbox, note_status)
    proxies.send(subjects.status_subject("writer"), reply=inbox)
    await until(group, lambda: bool(ids), "the writer's status")
    return ids[0]


if __name__ == "__main__":
    sys.exit(main())
