"""The server of a simulation run: it injects the faults of NATS, and checks reported ends."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from contracts.limits import COMMAND_AGE_MS_MAX
from contracts.subjects import END_SUBJECTS, JOURNAL_STREAM_PREFIX
from infra.broker.port import NoResponseError, StoredMessage
from simulation.broker.broker import MemoryServer
from simulation.broker.jetstream import Lag, Stream
from simulation.broker.link import TcpConnection
from simulation.broker.messages import OpenRequest

_LATE_MAX: Final = 3
_END_PREFIX: Final = END_SUBJECTS.removesuffix("*")
_ROUTE_TIMEOUT_S: Final = 3.0
"""How long messages still reach a server that is away, and the old queue of one that is back."""


@dataclass(eq=False)
class _Absence:
    """A queue whose only server is isolated or paused, or has just returned."""

    queue: Stream
    is_paused: bool
    reachable_until_s: float
    in_sockets: list[tuple[str, bytes]] = field(default_factory=list)
    """The subjects and data that a paused server reads when it resumes."""


class WatchedServer(MemoryServer):
    """A server whose queues expire messages, and may be leaderless or away.

    It keeps some of what a leaderless queue loses, so that it can arrive late instead.
    """

    def __init__(
        self, now_ns: Callable[[], int], violate: Callable[[str], None], *, is_replicated: bool
    ) -> None:
        """Call `violate` if a writer reports less of a journal than was committed."""
        super().__init__(now_ns)
        self.is_replicated = is_replicated
        self._violate = violate
        self.first_lost: dict[str, list[bytes]] = {}
        """For the subjects that are watched, the first few messages that no stream accepted."""
        self._absences: list[_Absence] = []
        self.on_truncated: Callable[[Stream], None] = lambda _stream: None

    def truncate(self, name: str, first: int) -> None:
        """See JetStream."""
        super().truncate(name, first)
        self.on_truncated(self.stream(name))

    def store(self, subject: str, data: bytes) -> None:
        """See JetStream."""
        lost = self.first_lost.get(subject)
        if lost is not None and len(lost) < _LATE_MAX and self._accepting_stream(subject) is None:
            lost.append(data)
        for absence in self._reached_absences(subject):
            if absence.is_paused:
                absence.in_sockets.append((subject, data))
            else:
                self._store(absence.queue, subject, data)
        super().store(subject, data)

    def offer(self, subject: str, data: bytes) -> None:
        """See JetStream. An isolated or replaced queue acknowledges messages too."""
        absences = self._reached_absences(subject)
        if not absences:
            super().offer(subject, data)
            return
        self.store(subject, data)
        if self._accepting_stream(subject) is None and all(each.is_paused for each in absences):
            raise NoResponseError(f"the server of {subject} is paused")

    def begin_absence(self, name: str, for_s: float, *, is_paused: bool) -> bool:
        """Isolate or pause the only server of a queue. Return whether that was possible.

        The server returns after `for_s` with its copy, even if the queue was replaced meanwhile.
        Without a cluster it can't be replaced, and all that was sent waits in the sockets.
        """
        queue = self.streams.get(name)
        if queue is None or queue.is_away:
            return False
        loop = asyncio.get_running_loop()
        reachable_s = _ROUTE_TIMEOUT_S if self.is_replicated else for_s
        absence = _Absence(queue, is_paused, loop.time() + reachable_s)
        self._absences.append(absence)
        queue.is_away = True
        self.fall_silent(queue)
        loop.call_later(for_s, self._end_absence, absence)
        return True

    def _end_absence(self, absence: _Absence) -> None:
        loop, queue = asyncio.get_running_loop(), absence.queue
        queue.is_away = False
        absence.is_paused = False
        for subject, data in absence.in_sockets:
            self._store(queue, subject, data)
        for consumer in list(queue.consumers):
            consumer.deliver()
        if queue is self.streams.get(queue.name):
            self._absences.remove(absence)
        else:
            absence.reachable_until_s = loop.time() + _ROUTE_TIMEOUT_S
            loop.call_later(_ROUTE_TIMEOUT_S, self._absences.remove, absence)

    def _reached_absences(self, subject: str) -> list[_Absence]:
        now_s = asyncio.get_running_loop().time()
        return [
            each
            for each in self._absences
            if subject in each.queue.subjects and now_s < each.reachable_until_s
        ]

    def _store(self, stream: Stream, subject: str, data: bytes, note: str = "") -> StoredMessage:
        message = super()._store(stream, subject, data, note)
        if stream.subjects and not stream.name.startswith(JOURNAL_STREAM_PREFIX):
            loop = asyncio.get_running_loop()
            loop.call_later(COMMAND_AGE_MS_MAX / 1_000, _expire, stream, message)
        return message

    def begin_lag(self, name: str, rng: Random, *, is_deposed: bool) -> bool:
        """Freeze one replica of a journal until `end_lag`. Return whether that was possible.

        A leader with a slow flush gets every request, and acknowledges nothing. A deposed leader
        responds first to half of the requests, while its successor acknowledges appends.
        """
        stream = self.streams.get(name)
        if not self.is_replicated or stream is None or stream.lag is not None:
            return False
        stream.lag = Lag(
            len(stream.messages),
            consumers=[each for each in stream.consumers if rng.random() < 0.5],
            acknowledgements=None if is_deposed else [],
            is_asked=lambda: not is_deposed or rng.random() < 0.5,
        )
        return True

    def route(
        self, requester: TcpConnection, request: OpenRequest, subject: str, data: bytes
    ) -> None:
        """See Exchange. Every response counts, even one that is not the first."""
        if subject.startswith(_END_PREFIX):
            stream = self.stream(JOURNAL_STREAM_PREFIX + subject.removeprefix(_END_PREFIX))
            committed = stream.committed

            def check(response: bytes) -> None:
                if int(response) < committed:
                    self._violate(f"{stream.name} ends at {committed}, not at {int(response)}")

            request.on_response = check
        super().route(requester, request, subject, data)


def _expire(queue: Stream, message: StoredMessage) -> None:
    """Delete a queue's messages up to this one, unless a crash has lost it."""
    if queue.holds(message):
        queue.expired = max(queue.expired, message.sequence)
