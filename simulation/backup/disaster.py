"""The last phase of some runs: all is lost but the location, as it was at a random moment.

The restored wallet gets an auditor of its own, which has seen only the restored frames. So a retry
of a restored payment must be deduplicated, and a retry of a lost one must be decided anew.
"""

import asyncio
import shutil
from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Final

from backup.history.stored_cuts import Cut, choose_timeline, read_cut
from backup.restore.origin import Origin
from backup.restore.point import origin_at
from contracts.chain import tip_after
from contracts.limits import PARTITION_COUNT_MAX
from contracts.messages.commands import Command, Transaction, Transfer
from contracts.messages.queries import AccountQuery
from contracts.subjects import command_subject, journal_stream
from infra.backup.locations import Folder
from infra.backup.snapshot_store import SnapshotStore
from simulation.audit.auditor import Auditor
from simulation.audit.books import Books, check
from simulation.audit.refunds import refundable
from simulation.backup.lost_attempts import check_paid_once
from simulation.backup.promises import Promises
from simulation.backup.restore import restore, why_lossy
from simulation.cases import RESTORED, RESTORED_IN_FLIGHT, RESTORED_LOSSLESS, RESTORED_TO_TIME
from simulation.checks.finish import FinalChecks
from simulation.checks.queries import Queries
from simulation.checks.responses import Responses
from simulation.clients.commands import Clients
from simulation.clients.workload import Workload
from simulation.processes import BACKUP_SECRET
from simulation.waiting.promise_audit import Moment, PromiseAudit, check_has
from simulation.world import Appended, World

_UNTIL_SHARE: Final = 0.5
_NEW_LOCATION_SHARE: Final = 0.3
_RETRIES: Final = 16
"""Commands that are retried besides those of the payments in flight."""
_POLL_S: Final = 0.1
_COMMAND_SUBJECTS: Final = frozenset(map(command_subject, range(PARTITION_COUNT_MAX)))


class Disaster:
    """Restores a wallet, and checks the new one. Create it before the old one starts."""

    def __init__(self, world: World, recorded: Books, workload: Workload, rng: Random) -> None:
        """`recorded` are the books of the wallet that will be lost."""
        self._world = world
        self._recorded = recorded
        self._workload = workload
        self._rng = rng
        self._messages: list[Appended] = []
        self._auditor = Auditor(world.slots, Counter(), world.outbox_capacity)
        self._queries = Queries(self._auditor, rng, lambda: world.has_only_reader)
        world.listeners.append(self._messages.append)

    async def strike(self, backup: Folder, commands: Sequence[Command]) -> None:
        """Restore the stopped wallet from `backup`, and retry some of its clients' commands."""
        await self._restore(backup)
        await self._check_new_wallet(commands)

    async def strike_lossless(self, moment: Moment, commands: Sequence[Command]) -> None:
        """Like `strike`, for a machine that was lost while its wallet waited for the backup.

        The location returns to that moment under its own address, which a lossless restore needs.
        """
        world = self._world
        lost = world.location
        shutil.rmtree(lost.path)
        world.use_location(lost.copy_as_of(moment.change_count, lost.path).path)
        location = world.location
        cut = read_cut(location, choose_timeline(location, None, BACKUP_SECRET), BACKUP_SECRET)
        reason = why_lossy(location, cut)
        check(not reason, f"the restore of cut {cut.number} is incomplete, because {reason}")
        check_has(cut, moment.shown)
        world.cases[RESTORED_LOSSLESS] += 1
        await restore(world, location, cut, await self._begin_restore(location, cut, None))
        await self._check_new_wallet(commands)

    async def _check_new_wallet(self, commands: Sequence[Command]) -> None:
        world = self._world
        promises = Promises(world, self._auditor)
        if world.waits:
            audit = PromiseAudit(world, self._auditor.books, self._rng)
            self._queries.shown_if_waiting = audit.shown_if_waiting
        world.keep_down(world.writers)
        await self._check_balances()

        responses = Responses(self._auditor)
        clients = Clients(world, self._workload, self._auditor.books, self._queries, self._rng)
        clients.on_request = responses.expect
        clients.listeners += [responses.take, promises.take_response]
        retries = [*filter(self._is_in_flight, commands), *self._rng.sample(commands, _RETRIES)]
        world.start()
        finish = FinalChecks(world, self._auditor, self._queries, self._rng)
        if self._rng.random() < 0.5:  # otherwise the retries race with the recovery
            await finish.check_settled()
        await clients.send_all(retries)
        await check_paid_once(world, clients, self._auditor.books, commands, self._rng)
        await finish.check_settled()
        await promises.check_resumed()

    async def _restore(self, backup: Folder) -> None:
        world = self._world
        cut = read_cut(backup, choose_timeline(backup, None, BACKUP_SECRET), BACKUP_SECRET)
        origin = await self._begin_restore(backup, cut, self._choose_time(cut))
        has_new_location = self._rng.random() < _NEW_LOCATION_SHARE
        world.use_location(world.folder / "new-backup" if has_new_location else backup.path)
        await restore(world, backup if has_new_location else world.location, cut, origin)

    async def _begin_restore(self, backup: Folder, cut: Cut, until_ms: int | None) -> Origin:
        """Return where the new wallet begins, and bring its auditor there."""
        world = self._world
        world.trace.record(f"restore of cut {cut.number} of {cut.timeline}, until {until_ms}")
        origin = await origin_at(backup, cut, SnapshotStore(backup, BACKUP_SECRET), until_ms)
        self._audit_until(cut, until_ms)
        world.cases[RESTORED] += 1
        world.cases[RESTORED_TO_TIME] += until_ms is not None
        world.cases[RESTORED_IN_FLIGHT] += bool(self._auditor.books.in_flight())

        world.listeners = [world.guarded(self._auditor.take)]
        world.observers = []
        return origin

    def _choose_time(self, cut: Cut) -> int | None:
        """Sometimes return the time of a posting, for `--until`."""
        accounts = self._recorded.accounts.values()
        times = [line.at_ms for account in accounts for line in account.lines]
        covered = [each for each in times if each <= cut.complete_ms]
        if covered and self._rng.random() < _UNTIL_SHARE:
            return self._rng.choice(covered)
        return None

    def _audit_until(self, cut: Cut, until_ms: int | None) -> None:
        """Show the new auditor the commands, and the frames that the restore should keep."""
        originals = (key for key in self._recorded.refunds if refundable(self._recorded, key))
        self._auditor.books.completed_before_restore.update(originals)
        ends = {journal_stream(n): each.stream_sequence for n, each in cut.journals.items()}
        for appended in self._messages:
            message = appended.message
            is_kept = message.sequence <= ends.get(appended.stream, 0)
            if is_kept and until_ms is not None:
                is_kept = tip_after(message.data).at_ms <= until_ms
            if is_kept or message.subject in _COMMAND_SUBJECTS:
                self._auditor.take(appended)
        books = self._auditor.books
        for account_id, account in books.accounts.items():
            sequence = self._auditor.journals[books.partition_of(account_id)].sequence
            recorded = self._recorded.accounts[account_id]
            expected = recorded.posted_at(sequence), recorded.held_at(sequence)
            found = account.posted_minor, account.held_minor
            check(found == expected, f"{account_id} has {found} at the cut, but had {expected}")

    async def _check_balances(self) -> None:
        """Compare the readers' balances with the books, before any writer runs."""
        proxy = self._world.proxies[0]
        while proxy.gateway is None:  # noqa: ASYNC110  # a process announces nothing
            await asyncio.sleep(_POLL_S)
        books = self._auditor.books
        for account_id in self._recorded.accounts:
            sequence = self._auditor.journals[books.partition_of(account_id)].sequence
            query = AccountQuery(account_id, min_sequence=sequence, consistency="stale")
            await self._queries.account(proxy.gateway, query)

    def _is_in_flight(self, command: Command) -> bool:
        if not isinstance(command, Transfer | Transaction):
            return False
        books = self._auditor.books
        key = command.routing_account_id, command.transaction_id
        payment = books.transfers.get(key) or books.transactions.get(key)
        return payment is not None and payment.ending is None
