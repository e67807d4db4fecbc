"""An authenticating proxy that gets whole Arrow requests. The benchmark plays all partitions."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from io import BytesIO
from math import ceil
from pathlib import Path
from typing import Final

import aiohttp
import numpy as np
import pyarrow as pa

from bench.group.load import CALLER, OVERDRAFT_MINOR, Load, process_id
from bench.group.pace import Feed, Gauge, measure, until
from bench.group.peers import RESPONSE_S_MAX, poll_status, send_later
from bench.group.services import Group, new_group
from bench.harness.wallet import run_ewallet
from bench.loads.batches import ARROW
from bench.reports.group import READERS, Stage
from bench.settings import BenchError
from contracts import subjects
from contracts.limits import ARROW_TRANSFERS_DEFAULT
from contracts.messages import status
from contracts.messages.batches import COMPLETED, SENT, TransferBatch
from contracts.messages.frames import (
    QUERY_FRAME,
    RESULT_FRAME,
    CommandFrame,
    ResultFrame,
    decode_commands,
    response_frames,
    split_deadline,
)
from contracts.messages.queries import (
    FUNDS_DTYPE,
    FundsQuery,
    FundsResponse,
    decode_query,
    encode_response,
)
from contracts.messages.results import BatchResult, Result
from ewallet.nats.accounts import REQUESTERS, WALLET
from ewallet.nats.permissions import Role
from infra.broker.nats.wire import Client, Message
from rig.processes import free_port

_IN_PROGRESS_MAX: Final = 2


class Platform:
    """The client of a real proxy, with an API key for every account."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._port = free_port()
        self._key = ""
        self.completed_count = 0

    async def start_proxy(self) -> None:
        group = self._group
        create = ["keys", "create", CALLER.name, "--scope=transfer", "--scope=every-account"]
        # No proxy has turned authentication on yet, so the key is only being prepared.
        settings = group.settings(Role.WRITER) | {"EWALLET_AUTH": "0"}
        output = await asyncio.to_thread(run_ewallet, *create, **settings)
        self._key = output.split()[0]
        rows_max = max(group.plan.rows, ARROW_TRANSFERS_DEFAULT)
        await group.start(
            "proxy",
            Role.PROXY,
            EWALLET_HTTP_PORT=str(self._port),
            EWALLET_ARROW_TRANSFERS=str(rows_max),
        )

    async def pay(self, body: bytes) -> None:
        """Send an Arrow request. Raise BenchError unless all its transfers complete."""
        url = f"http://127.0.0.1:{self._port}/wallet/transfers"
        headers = {
            "Content-Type": ARROW,
            "Authorization": f"Bearer {self._key}",
            "Prefer": "wait=60",
        }
        async with aiohttp.request("POST", url, data=BytesIO(body), headers=headers) as response:
            content = await response.read()
        if response.status != 200:
            raise BenchError(f"the proxy responded with {response.status}: {content[:500]!r}")
        statuses = pa.ipc.open_stream(content).read_all()["status"].unique().to_pylist()
        if statuses != ["completed"]:
            raise BenchError(f"a request ended with the statuses {statuses}")
        self.completed_count += 1


async def measure_proxy(load: Load, folder: Path | None, results_per_batch: float) -> list[Stage]:
    """Measure one of as many proxies as there are groups. A real reader sent so many results."""
    plan = load.plan
    scheduled_count = ceil(load.scheduled_count / plan.groups)
    count = scheduled_count + ceil(load.full_speed_count / plan.groups)
    bodies = [load.arrow_body(number) for number in range(count)]
    async with new_group(plan, folder) as group, _proxy(group, results_per_batch) as platform:

        async def send(number: int) -> None:
            earlier = number - _IN_PROGRESS_MAX
            await until(group, lambda: platform.completed_count > earlier, "the proxy")
            group.spawn(platform.pay(bodies[number]))

        feed = Feed(send, scheduled_count, count, requests_per_item=plan.groups)
        return await measure(group, feed, {"proxy": Gauge(lambda: platform.completed_count)})


@asynccontextmanager
async def _proxy(group: Group, results_per_batch: float) -> AsyncIterator[Platform]:
    """Start a proxy on a core of its own, among played partitions, and yield its client."""
    plan = group.plan
    await group.wallet()
    requesters = await group.client(REQUESTERS)
    partitions = _Partitions(requesters, plan.groups, ceil(results_per_batch))
    await partitions.listen(await group.client(WALLET))
    platform = Platform(group)
    await platform.start_proxy()
    poll_status(group, requesters, "proxy", plan.groups - 1)
    group.reserve_core("proxy")
    yield platform
    if partitions.transfer_count < platform.completed_count * plan.rows:
        raise BenchError("the proxy has reported transfers that it never sent")


class _Partitions:
    """Reports sufficient funds, and completes every batch in steps, as its credits are settled."""

    def __init__(self, client: Client, count: int, results_per_batch: int) -> None:
        self._client = client
        self._count = count
        self._results_per_batch = results_per_batch
        self.transfer_count = 0
        """How many it has received, including those that were resent."""

    async def listen(self, writers: Client) -> None:
        client = self._client
        for partition in range(self._count):
            await writers.listen(subjects.command_subject(partition), self._complete)
            await client.listen(subjects.query_subject(partition), self._report_funds)
        for role, report in (("writer", _writer_status), ("reader", _reader_status)):
            reports = [status.encode_status(report(each)) for each in range(2 * self._count)]
            await client.listen(subjects.status_subject(role), partial(self._respond, reports))
        await writers.flush()
        await client.flush()

    def _complete(self, message: Message) -> None:
        _, data = split_deadline(message.data)
        frame = decode_commands(data)
        results = self._results_of(frame)
        subject = subjects.result_subject(frame.sender_id)
        for step, result in enumerate(results, 1):
            delay_s = RESPONSE_S_MAX * (1 + step / len(results))
            for _ in range(READERS):
                send_later(self._client, delay_s, subject, RESULT_FRAME.encode(result))

    def _results_of(self, frame: CommandFrame | TransferBatch) -> list[ResultFrame]:
        if isinstance(frame, CommandFrame):  # the last waves of a request whose reads were slow
            self.transfer_count += len(frame.commands)
            numbers = range(frame.first_number, frame.first_number + len(frame.commands))
            results = [Result(number, None, 0, 1, 0, duplicate=False) for number in numbers]
            return [ResultFrame(results, [], 0)]
        self.transfer_count += frame.count
        steps = []
        for step in range(1, self._results_per_batch + 1):
            completed = bytes([COMPLETED]) * (frame.count * step // self._results_per_batch)
            codes = completed.ljust(frame.count, bytes([SENT]))
            steps.append(ResultFrame([], [], 0, [BatchResult(frame.first_number, codes)]))
        return steps

    def _report_funds(self, message: Message) -> None:
        frame = QUERY_FRAME.decode(message.data)
        for number, _, encoded in frame.queries:
            query = decode_query(encoded)
            if isinstance(query, FundsQuery):
                count = query.account_ids.count(" ") + 1
                bounds = np.full(count, OVERDRAFT_MINOR, FUNDS_DTYPE).tobytes()
                funds = FundsResponse(bounds, bounds, bounds, is_visible=b"\1" * count)
                (response,) = response_frames([(number, encode_response(funds))])
                self._client.send(frame.reply_to, response)

    def _respond(self, reports: list[bytes], poll: Message) -> None:
        for report in reports:
            self._client.send(poll.reply, report)


def _writer_status(number: int) -> status.WriterStatus:
    """Return the report of a leader for an even number, and of its standby for the next."""
    partition, is_standby = divmod(number, 2)
    report = partial(status.WriterStatus, process_id("writer", number), has_quorum=True)
    if is_standby:
        return report([], [], serves=[partition], standing_by=[partition])
    led = status.WriterPartition(partition, 1, 1, 1, 0, 0, tip_hash="0" * 64)
    return report([led], [], serves=[partition])


def _reader_status(number: int) -> status.ReaderStatus:
    partition = number // READERS
    served = status.ReaderPartition(partition, 1, 1, 0, 1, tip_hash="0" * 64)
    return status.ReaderStatus(process_id("reader", number), [served], serves=[partition])
