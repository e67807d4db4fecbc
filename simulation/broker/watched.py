"""The server of a simulation run: it injects the faults of NATS, and checks reported ends."""

from collections.abc import Callable
from random import Random
from typing import Final

from contracts.subjects import END_SUBJECTS, JOURNAL_STREAM_PREFIX
from simulation.broker.broker import MemoryServer
from simulation.broker.jetstream import Lag
from simulation.broker.link import TcpConnection
from simulation.broker.messages import OpenRequest

_LATE_MAX: Final = 3
_END_PREFIX: Final = END_SUBJECTS.removesuffix("*")


class WatchedServer(MemoryServer):
    """A server that keeps what its leaderless queues lose, so that it can arrive late instead."""

    def __init__(
        self, now_ns: Callable[[], int], violate: Callable[[str], None], *, is_replicated: bool
    ) -> None:
        """Call `violate` if a writer reports less of a journal than was committed."""
        super().__init__(now_ns)
        self.is_replicated = is_replicated
        self._violate = violate
        self.first_lost: dict[str, list[bytes]] = {}
        """For the subjects that are watched, the first few messages that no stream accepted."""

    def store(self, subject: str, data: bytes) -> None:
        """See JetStream."""
        lost = self.first_lost.get(subject)
        if lost is not None and len(lost) < _LATE_MAX and self._accepting_stream(subject) is None:
            lost.append(data)
        super().store(subject, data)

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
