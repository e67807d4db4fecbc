"""A copier's side of `copier_messages`. A backup service says what to copy, and when."""

import asyncio
import logging
from collections.abc import Callable, Collection
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from backup.history.stored_cuts import Cut, store_tail
from backup.service.copier import COPY_ERRORS, JournalCopier, PartEnds, journal_copier
from backup.service.copier_messages import (
    LONG_POLL_S,
    OWN_COPY,
    Close,
    CopierRequest,
    CopierResponse,
    Finish,
    Open,
    Read,
    StoreTail,
)
from backup.service.limits import CutLimits
from contracts.chain import UnsupportedFormatError
from contracts.messages.status import ProcessStart
from contracts.subjects import copier_process_subject, copier_subject
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.locations import Location
from infra.backup.timeline import BrokenSealError, tail_name, unseal
from infra.broker.port import Broker
from infra.fail_stop import spawn
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.process import FatalError
from infra.runtime.random_ids import IdSource, random_id

_log = logging.getLogger(__name__)

_QUEUE: Final = "copiers"
_EXPIRY_S: Final = 120.0
"""A session ends after one to two such intervals without a request. Its service may have died."""
_SESSIONS_MAX: Final = 8
"""Each keeps a part of every journal in memory, and a crashing service leaves many behind."""


@dataclass
class _Session:
    stack: AsyncExitStack = field(default_factory=AsyncExitStack)
    copier: JournalCopier | None = None
    """None until the location is proved."""
    timeline: str = ""
    sequence: int = 0
    step: asyncio.Task[CopierResponse] | None = None
    """Carries out the request with that sequence."""
    used_s: float = 0.0
    progressed_s: float = 0.0
    snapshot_failures: int = 0
    """The process's count of them when this session began, or last reported it."""


class CopierServer:
    """One process of a copier."""

    def __init__(
        self,
        broker: Broker,
        location: Location,
        secret: str,
        *,
        limits: CutLimits,
        archive: Archive | None = None,
        data_dir: Path | None = None,
        missing_parts: Callable[[], int | None] = lambda: None,
        start: ProcessStart | None = None,
        new_id: IdSource = random_id,
    ) -> None:
        """`missing_parts` and `start` are for its responses. For the rest, see `CutWriter`."""
        self.cut: Cut | None = None
        """The newest stored cut, without messages. None while no service uses this process."""
        self.partitions: Collection[int] = ()
        """The partitions that the service has given this copier."""
        self.loss_count = 0
        """How often a service has reported that files have vanished."""
        self.snapshot_failures = 0
        """Failed attempts, which the caller counts. They are reported to the services' metrics."""
        self._broker = broker
        self._location = location
        self._secret = secret
        self._limits = limits
        self._part_ends = PartEnds()
        self._archive = archive
        self._data_dir = data_dir
        self._missing_parts = missing_parts
        self._start = start
        self._new_id = new_id
        self._id = new_id()
        self._clock = asyncio.get_running_loop().time
        self._sessions: dict[str, _Session] = {}
        self._logged = ""

    async def run(self, number: int, copy_id: str = OWN_COPY) -> None:
        """Serve as the copier with this number until cancelled."""
        async with AsyncExitStack() as stack:
            stack.push_async_callback(self._close_unused, 0.0)
            for subject in copier_process_subject(self._id), copier_subject(copy_id, number):
                subscription = await self._broker.serve(subject, self._respond, queue=_QUEUE)
                stack.push_async_callback(subscription.end)
            while True:
                await asyncio.sleep(_EXPIRY_S)
                await self._close_unused(_EXPIRY_S)

    async def _respond(self, data: bytes) -> bytes:
        request = msgpack.decode(data, type=CopierRequest)
        # A malformed request costs only itself. Handling a valid one changes the sessions, so an
        # unexpected error there must abort the process, which `spawn` ensures.
        response = await spawn(self._response_to(request))
        return msgpack.encode(replace(response, start=self._start))

    async def _response_to(self, request: CopierRequest) -> CopierResponse:
        if isinstance(request.step, Close):
            await self._close(request.session)
            return CopierResponse(self._id)
        if isinstance(request.step, Open) and request.session not in self._sessions:
            if len(self._sessions) >= _SESSIONS_MAX:
                await self._close(min(self._sessions, key=lambda n: self._sessions[n].used_s))
            self._sessions.setdefault(request.session, _Session())
        ended = CopierResponse(self._id, error="its session has ended, and a new one will follow")
        session = self._sessions.get(request.session)
        if session is None or request.sequence < session.sequence:
            return ended
        session.used_s = self._clock()
        if session.step is None or request.sequence > session.sequence:
            session.sequence = request.sequence
            self._note_progress(session)
            reported = (*COPY_ERRORS, UnsupportedFormatError)
            session.step = spawn(self._take(session, request), expected=reported)
        step = session.step
        await asyncio.wait([step], timeout=LONG_POLL_S)
        if not step.done():
            return await self._unfinished(session, request.session)
        if step.cancelled():
            return ended
        if error := step.exception():
            await self._close(request.session)
            return self._failure(error)
        return step.result()

    async def _unfinished(self, session: _Session, session_id: str) -> CopierResponse:
        """Ask the service to keep waiting, or end a session whose step hangs."""
        if self._clock() - session.progressed_s < self._limits.stall_s:
            return CopierResponse(self._id, is_done=False)
        await self._close(session_id)
        stall = f"it has copied nothing for {self._limits.stall_s:g} s. Check its storage and NATS"
        return self._failure(FatalError(stall))

    def _note_progress(self, session: _Session) -> None:
        session.progressed_s = self._clock()

    def _failure(self, error: BaseException) -> CopierResponse:
        reason = str(error) or repr(error)
        if reason != self._logged:
            self._logged = reason
            _log.warning("This copier has failed: %s", reason)
        return CopierResponse(self._id, error=reason)

    async def _take(self, session: _Session, request: CopierRequest) -> CopierResponse:
        match request.step, session.copier:
            case Open() as opening, None:
                await self._open(session, opening, request.session)
                return CopierResponse(self._id)
            case Read(round_), JournalCopier() as copier:
                return CopierResponse(self._id, growth=await copier.read(round_))
            case Finish() as finish, JournalCopier() as copier:
                return await self._finish(session, copier, finish)
            case StoreTail(number, after), JournalCopier() as copier:
                journals = {n: each.after(after.get(n, 0)) for n, each in copier.journals().items()}
                tail = await in_archive_thread(
                    store_tail, self._location, session.timeline, number, self._new_id(), journals
                )
                return CopierResponse(self._id, tail=tail)
            case _:
                raise FatalError("the service has sent a step out of order")

    async def _open(self, session: _Session, step: Open, session_id: str) -> None:
        session.snapshot_failures = self.snapshot_failures
        session.timeline = await wallet_timeline(self._broker)
        await self._prove_location(tail_name(session.timeline, step.number, session_id))
        opening = journal_copier(
            self._broker,
            Archive(self._location, part_bytes=self._limits.part_bytes),
            step.partitions,
            self._archive,
            self._data_dir,
            secret=self._secret,
            part_ends=self._part_ends,
            concurrent_parts=self._limits.concurrent_parts,
            on_progress=partial(self._note_progress, session),
            new_id=self._new_id,
        )
        session.copier = await session.stack.enter_async_context(opening)

    async def _prove_location(self, challenge: str) -> None:
        """Raise FatalError unless this copier sees the object that the service has just stored.

        A writer with the same wrong location would truncate frames that the backup never gets.
        """
        try:
            unseal(self._secret, challenge, await in_archive_thread(self._location.get, challenge))
        except (FileNotFoundError, BrokenSealError) as error:
            self.cut = None
            is_missing = isinstance(error, FileNotFoundError)
            wrong = f"location, {self._location}," if is_missing else "secret"
            raise FatalError(
                f"its {wrong} is not the backup service's, so it stores nothing. Give both the same"
                " settings and mounts"
            ) from None

    async def _finish(
        self, session: _Session, copier: JournalCopier, step: Finish
    ) -> CopierResponse:
        if step.has_loss:
            self.loss_count += 1
        ends = await copier.finish(step.idle_until_ms)
        if ends is None:
            return CopierResponse(self._id)
        if self._limits.reads_in_bulk:
            await copier.pause()
        self.cut = step.stored
        self.partitions = list(ends.journals)
        tips = {n: replace(each, messages=()) for n, each in ends.journals.items()}
        ends = replace(ends, journals=tips)
        failures = self.snapshot_failures - session.snapshot_failures
        session.snapshot_failures = self.snapshot_failures
        return CopierResponse(
            self._id, ends=ends, missing_parts=self._missing_parts(), snapshot_failures=failures
        )

    async def _close_unused(self, unused_s: float) -> None:
        for session_id, session in list(self._sessions.items()):
            if self._clock() - session.used_s >= unused_s:
                await self._close(session_id)
        if not self._sessions:
            self.cut = None

    async def _close(self, session_id: str) -> None:
        if session := self._sessions.pop(session_id, None):
            if session.step:
                session.step.cancel()
                await asyncio.gather(session.step, return_exceptions=True)
            await session.stack.aclose()
