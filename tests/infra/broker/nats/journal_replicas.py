"""A journal replicated on several servers, as a consumer sees it.

Each copy is a mirror on one real server, because mirrors keep sequences and times. In a cluster
chance decides which copy a consumer reads. Here the test decides.
"""

import asyncio
from typing import Any, Final

from msgspec.structs import replace

from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.buffer import OverflowBudget
from infra.broker.nats.limits import API_TIMEOUT_S, ConsumerLimits
from infra.broker.nats.ordered_consumer import NatsConsumer
from infra.broker.port import NoResponseError
from tests.infra.broker.sample_journal import JOURNAL, append
from tests.support.connections import DEADLINE_S

WHOLE: Final = "WHOLE"
"""The complete replica."""


class Replicas:
    """Stands in for the servers of one stream."""

    def __init__(self, broker: NatsBroker) -> None:
        self.next: list[str] = []
        """The replicas that the next consumers read. The last one is used for all further ones."""
        self.read: list[str] = []
        """The replicas that were read, in order."""
        self.query_count = 0
        """How often the leader was queried for the next message."""
        self.leads = JOURNAL
        """The leader's replica."""
        self.leader_responses = asyncio.Event()
        self.leader_responses.set()
        self.responses_after = 0
        """Messages that a new consumer delivers before its creation is acknowledged."""
        self.budget = OverflowBudget()
        self.broker = broker
        self._limits = ConsumerLimits(retry_s=0)
        self._consumer: NatsConsumer | None = None
        self._readers: dict[str, str] = {}

    def set_limits(self, **changes: float) -> None:
        """Change fields of the `ConsumerLimits` that `consume` passes to its consumer."""
        self._limits = replace(self._limits, **changes)

    async def append(self, last: int) -> None:
        await append(self.broker, b"frame", last)

    async def make(self, name: str, *lost: int) -> None:
        """Create a replica that lacks some of the messages."""
        await self._done("STREAM.CREATE", name, {"name": name, "mirror": {"name": JOURNAL}})
        await self.until_copied(name)
        for sequence in lost:
            await self._done("STREAM.MSG.DELETE", name, {"seq": sequence})

    async def make_other(self, name: str, count: int) -> None:
        """Make a stream with as many messages, all of them different."""
        await self._done("STREAM.CREATE", name, {"name": name, "subjects": [name]})
        for last in range(count):
            await (await self.broker.append(name, b"other", expected_last_sequence=last))

    async def until_copied(self, name: str) -> None:
        last = await self.broker.last_sequence(JOURNAL)
        async with asyncio.timeout(DEADLINE_S):
            while await self.broker.last_sequence(name) < last:  # noqa: ASYNC110  # the server's
                await asyncio.sleep(0.01)

    async def purge(self, name: str) -> None:
        """Delete all messages, as after they expired. Their sequences are not used again."""
        await self._done("STREAM.PURGE", name, {})

    async def until_queried(self, count: int) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while self.query_count < count:  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.01)

    async def until_created(self, count: int) -> None:
        """Wait until `count` consumers were made."""
        async with asyncio.timeout(DEADLINE_S):
            while len(self.read) < count:  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.01)

    async def _done(self, verb: str, name: str, body: dict[str, Any]) -> None:
        response = await self.broker.api(f"{verb}.{name}", body)
        assert "error" not in response, response

    async def api(
        self, verb: str, body: dict[str, Any] | None = None, *, timeout_s: float = API_TIMEOUT_S
    ) -> dict[str, Any]:
        """Respond like a cluster, which places each consumer on one of its servers."""
        if verb == f"STREAM.MSG.GET.{JOURNAL}":
            self.query_count += 1
            try:
                await asyncio.wait_for(self.leader_responses.wait(), timeout_s)
            except TimeoutError:
                raise NoResponseError(f"{JOURNAL} has no leader") from None
            return await self.broker.api(f"STREAM.MSG.GET.{self.leads}", body, timeout_s=timeout_s)
        what, stream, consumer = verb.rsplit(".", 2)
        assert stream == JOURNAL
        if body is not None:
            self._readers[consumer] = self.next.pop(0) if len(self.next) > 1 else self.next[0]
            self.read.append(self._readers[consumer])
            body = body | {"stream_name": self._readers[consumer]}
        verb = f"{what}.{self._readers[consumer]}.{consumer}"
        response = await self.broker.api(verb, body, timeout_s=timeout_s)
        if body is not None:
            await self._until_delivered(self.responses_after)
        return response | {"cluster": {"leader": self._readers[consumer]}}

    async def consume(self, *names: str) -> NatsConsumer:
        """Consume the stream from its start, placing push consumers on these replicas."""
        self.next = list(names)
        self._consumer = consumer = NatsConsumer(
            self.broker._client,  # noqa: SLF001  # no public accessor
            self.api,
            self.broker._message_now,  # noqa: SLF001  # likewise
            JOURNAL,
            budget=self.budget,
            limits=self._limits,
            after=None,
            restore=None,
            on_close=lambda _: None,
        )
        await consumer.start()
        return consumer

    async def _until_delivered(self, count: int) -> None:
        assert self._consumer is not None
        async with asyncio.timeout(DEADLINE_S):
            while self._consumer.backlog < count:  # noqa: ASYNC110  # no event to await
                await asyncio.sleep(0.001)
        await self.broker.last_sequence(JOURNAL)  # so long, what was sent with these comes too


async def read(consumer: NatsConsumer, last: int) -> list[int]:
    """Return the sequences up to the last one. Raise the consumer's error."""
    found: list[int] = []
    async with asyncio.timeout(DEADLINE_S):
        async for messages in consumer:
            found += [message.sequence for message in messages]
            if found[-1] == last:
                break
    return found
