"""The change feed of one partition: each listener gets every change exactly once, in order.

    waiting ─▶ queried ─▶ live
       ▲          │         │
       └──────────┴─────────┘ it may have missed a change

A new listener waits for a backfill: a reader is queried for the changes that it has missed, and it
receives them followed by the account's state. If the account changed again meanwhile, the rest is
queried too. Otherwise the listener is live, and pushed frames bring it every change until a frame
is lost.

Readers push only the accounts that the proxy has announced. Each announcement has a version, and
each frame names the version that it covers. A backfill waits until a frame has covered its account.
A reader may still use an older version: for the accounts added since, its frames count as lost.

When an account's settings change, all its listeners wait again, so that the reader can reject
clients that no longer own the account.

Several readers push the same changes, so frames are deduplicated by sequence. This module is
independent of the broker, connections and the clock.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import takewhile

import numpy as np
from msgspec import Struct, structs

from contracts.messages.changes import (
    ACCOUNT_HASH_DTYPE,
    Announcement,
    Change,
    ChangeFrame,
    Direction,
    account_hash,
)
from contracts.messages.queries import AccountChanges, ChangesResponse, Gap, Missing, NotFound
from proxy.live.messages import AccountMessage, change_message, live_error, state_message
from proxy.problems import BY_MISSING, Problem

type Delivery[L: Hashable] = tuple[list[L], AccountMessage]
"""A message, and the listeners that get it."""


class Watch[L: Hashable](Struct, eq=False):
    """One listener's subscription to an account."""

    listener: L
    account_id: str
    after: int | None
    """The listener has all changes up to this sequence; None if it wants no replay."""
    after_ms: int | None = None
    """That event's timestamp according to the cursor, until a reader has verified it."""
    remaining: int = 0
    """How many changes of that event itself the listener lacks, until they are backfilled."""
    settings: AccountChanges | None = None
    """The response that made it live, without its changes; None while it is not live."""


type OpenGap[L: Hashable] = tuple[Gap, list[Watch[L]]]
"""A gap in the changes, and the subscriptions that share it. One query backfills all of them."""


class Feed[L: Hashable]:
    """The watched accounts of one partition."""

    def __init__(
        self, partition: int, owner_of: Callable[[L], str | None], version: int = 0
    ) -> None:
        """`owner_of` returns whose accounts a listener may watch, None if it may watch all.

        Versions continue from `version`, because frames for an earlier feed may still arrive.
        """
        self.partition = partition
        self.version = version
        """Increases whenever an account is added or removed."""
        self._covered_version = version
        """The highest version that a frame has covered."""
        self._owner_of = owner_of
        self.seen: int | None = None
        """Sequence up to which frames have arrived; None before the first one."""
        self._responded_sequence = 0
        """The highest sequence in any response. It may be ahead of the frames and other readers."""
        self._accounts: dict[str, dict[L, Watch[L]]] = {}
        self._hashes: dict[str, int] = {}
        self._added_in: dict[str, int] = {}
        """By account, the version since which it has been watched, in ascending order."""
        self._changed: dict[str, int] = {}
        """By account, the sequence of the newest change that frames delivered or may have missed.
        """
        self._waiting: dict[Watch[L], None] = {}
        """Subscriptions to covered accounts that need a backfill."""

    @property
    def is_idle(self) -> bool:
        """Whether no account is watched."""
        return not self._accounts

    @property
    def has_gaps(self) -> bool:
        """Whether `next_gaps` would return any."""
        return bool(self._waiting)

    def is_covered(self, account_id: str) -> bool:
        """Return whether a reader has begun to push the changes of a watched account."""
        return self._added_in[account_id] <= self._covered_version

    def announcement(self, proxy_id: str) -> Announcement:
        """Return the message that tells the readers which accounts are watched now."""
        hashes = np.fromiter(self._hashes.values(), ACCOUNT_HASH_DTYPE)
        return Announcement(proxy_id, self.version, hashes.tobytes())

    def subscribe(
        self,
        listener: L,
        account_id: str,
        after: int | None,
        after_ms: int | None = None,
        remaining: int = 0,
    ) -> None:
        """Subscribe a listener to an account, after a sequence or from its current state."""
        self.unsubscribe(listener, account_id)
        watch = Watch(listener, account_id, after, after_ms, remaining)
        if account_id not in self._accounts:
            self._hashes[account_id] = account_hash(account_id)  # first, because it can fail
            self.version += 1
            self._accounts[account_id] = {}
            self._added_in[account_id] = self.version
        self._accounts[account_id][listener] = watch
        if self.is_covered(account_id):
            self._waiting[watch] = None

    def unsubscribe(self, listener: L, account_id: str) -> None:
        """End a listener's subscription to an account, if it has one."""
        watches = self._accounts.get(account_id, {})
        if listener in watches:
            self._waiting.pop(watches.pop(listener), None)
            if not watches:
                self.version += 1
                del self._accounts[account_id]
                del self._hashes[account_id]
                del self._added_in[account_id]
                self._changed.pop(account_id, None)

    def apply(self, frame: ChangeFrame) -> list[Delivery[L]]:
        """Apply a frame, which may arrive late, twice, or after others were lost."""
        version = self.version if frame.version is None else frame.version
        if version > self._covered_version:
            self._cover(version)
        seen = self.seen
        if seen is not None and frame.tip_sequence <= seen:
            return []
        self.seen = frame.tip_sequence
        if seen is None or frame.after_sequence > seen:
            self._note_missed(self._accounts, seen or 0, frame.tip_sequence)
            return []
        if version < self._covered_version:  # this reader lacks an announcement that another has
            left_out = self._added_between(version, self._covered_version)
            self._note_missed(left_out, seen, frame.tip_sequence)
        deliveries: list[Delivery[L]] = []
        for change in frame.changes:
            added_in = self._added_in.get(change.account_id)
            is_covered = added_in is not None and added_in <= version
            if is_covered and change.sequence > seen:
                deliveries += self._deliver(change)
        return deliveries

    def next_gaps(self, limit: int) -> list[list[OpenGap[L]]]:
        """Return the new gaps in chunks of at most `limit`. Call `resolve` for each chunk."""
        found: defaultdict[Gap, list[Watch[L]]] = defaultdict(list)
        for watch in self._waiting:
            owner = self._owner_of(watch.listener)
            gap = Gap(watch.account_id, watch.after, owner, watch.after_ms, watch.remaining)
            found[gap].append(watch)
        self._waiting = {}
        # A client's cursor may need history that the readers are still downloading. Its whole chunk
        # then fails, so it must not share one with the listeners that need no such history.
        recent = [(gap, watches) for gap, watches in found.items() if gap.after_ms is None]
        resumed = [(gap, watches) for gap, watches in found.items() if gap.after_ms is not None]
        return [
            gaps[at : at + limit] for gaps in (recent, resumed) for at in range(0, len(gaps), limit)
        ]

    def resolve(
        self, gaps: Sequence[OpenGap[L]], response: ChangesResponse | NotFound | None
    ) -> list[Delivery[L]]:
        """Handle the response for a chunk of gaps, which is None if no reader responded."""
        # Skip listeners that have unsubscribed since, even if they subscribed again.
        present = [
            (gap, [each for each in watches if self._is_present(each)]) for gap, watches in gaps
        ]
        self._waiting |= {each: None for _, watches in present for each in watches}
        deliveries: list[Delivery[L]] = []
        if isinstance(response, ChangesResponse):
            self._responded_sequence = max(self._responded_sequence, response.sequence)
            for (gap, watches), found in zip(present, response.accounts, strict=False):
                messages = self._fill(gap, watches, found, response) if watches else []
                deliveries += [([each.listener for each in watches], update) for update in messages]
        return deliveries

    def _fill(
        self,
        gap: Gap,
        watches: list[Watch[L]],
        found: AccountChanges | None,
        response: ChangesResponse,
    ) -> list[AccountMessage]:
        """Return the messages that backfill a gap. Listeners that have caught up become live."""
        after = gap.after_sequence or 0
        changed = self._changed.get(gap.account_id, 0)
        if found is not None and found.is_replaced:
            return self._reject(watches, Missing.HISTORY)
        if after > response.sequence:
            # A reader can't report a restore that undid the account itself. The cursor shows it,
            # because a journal's time never runs backwards.
            if gap.after_ms is not None and gap.after_ms < response.at_ms:
                return self._reject(watches, Missing.HISTORY)
            is_unknown = after > max(self.seen or 0, self._responded_sequence)
            return self._reject(watches, Missing.SEQUENCE) if is_unknown else []
        if found is None:
            is_certain = changed <= response.sequence
            return self._reject(watches, Missing.ACCOUNT) if is_certain else []
        settings = structs.replace(found, changes=[], past_overdraft_limits_minor={})
        for watch in watches:
            watch.after = response.sequence
            watch.after_ms = None
            watch.remaining = 0
            if changed <= response.sequence:
                watch.settings = settings
                del self._waiting[watch]
        is_conflated = gap.after_sequence is not None and after < found.complete_after
        reads_all = gap.owner is None
        missed = [
            change_message(self.partition, _settings_at(found, each), each, reads_all=reads_all)
            for each in found.changes
        ]
        return [*missed, state_message(gap.account_id, found, response, is_conflated=is_conflated)]

    def _reject(self, watches: list[Watch[L]], missing: Missing) -> list[AccountMessage]:
        account_id = watches[0].account_id
        for watch in watches:
            self.unsubscribe(watch.listener, account_id)
        return [live_error(Problem(BY_MISSING[missing]), account_id)]

    def _deliver(self, change: Change) -> list[Delivery[L]]:
        """Return the message about a change for the live listeners of its account."""
        self._changed[change.account_id] = change.sequence
        live = [
            each
            for each in self._accounts[change.account_id].values()
            if each.settings is not None and (each.after or 0) < change.sequence
        ]
        if change.direction is Direction.SETTINGS:
            self._wait_again(live, change.sequence)
        settings = live[0].settings if live else None
        if settings is None:  # no listener is live, or all wait for new settings
            return []
        listeners = [each.listener for each in live]
        if change.terms is None:
            return [(listeners, change_message(self.partition, settings, change))]
        audiences = defaultdict[bool, list[L]](list)
        for listener in listeners:
            audiences[self._owner_of(listener) is None].append(listener)
        return [
            (audience, change_message(self.partition, settings, change, reads_all=reads_all))
            for reads_all, audience in audiences.items()
        ]

    def _cover(self, version: int) -> None:
        """Let the backfills begin for the accounts that a version is the first to cover."""
        for account_id in self._added_between(self._covered_version, version):
            self._changed[account_id] = self.seen or 0  # the frames so far left it out
            self._waiting |= dict.fromkeys(self._accounts[account_id].values())
        self._covered_version = version

    def _added_between(self, after: int, up_to: int) -> list[str]:
        """Return the accounts that were added in a range of versions, oldest first."""
        newest_first = reversed(self._added_in)
        newer = list(takewhile(lambda each: self._added_in[each] > after, newest_first))
        return [each for each in reversed(newer) if self._added_in[each] <= up_to]

    def _note_missed(self, account_ids: Iterable[str], seen: int, tip: int) -> None:
        """Record that no frame will bring these accounts' changes after `seen`, up to `tip`."""
        for account_id in account_ids:
            self._changed[account_id] = tip
            watches = self._accounts[account_id].values()
            self._wait_again([each for each in watches if (each.after or 0) < tip], seen)

    def _wait_again(self, watches: Iterable[Watch[L]], seen: int) -> None:
        """Move live subscriptions back to waiting. They have all changes up to `seen`."""
        for watch in watches:
            if watch.settings is not None:
                watch.after = max(watch.after or 0, seen)
                watch.settings = None
                self._waiting[watch] = None

    def _is_present(self, watch: Watch[L]) -> bool:
        return self._accounts.get(watch.account_id, {}).get(watch.listener) is watch


def _settings_at(found: AccountChanges, change: Change) -> AccountChanges:
    """Return an account's settings with the overdraft limit that it had at a replayed change."""
    limit_minor = found.past_overdraft_limits_minor.get(change.sequence)
    if limit_minor is None:
        return found
    return structs.replace(found, overdraft_limit_minor=limit_minor)
