"""However two restores and the old wallet interleave, at most one wallet goes on."""

import threading
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import pytest
from msgspec.structs import replace

from backup.history.fence import close, close_predecessors, withdraw_promise
from backup.history.stored_cuts import (
    Cut,
    JournalCut,
    choose_timeline,
    read_cut,
    store_cut,
)
from backup.restore.takeover import Takeover
from contracts.chain import genesis
from contracts.slot_map import SlotMap
from contracts.versions import RELEASE
from infra.backup.locations import Folder, address_of
from infra.backup.succession import claim, confirm, why_stale
from infra.backup.timeline import cut_numbers, timelines
from infra.runtime.process import FatalError
from tests.backup.growing_wallet import SECRET

OLD = "1"


class Scheduler:
    """Runs one thread at a time, and at each request to the location may switch to another."""

    def __init__(self, seed):
        self._rng = Random(seed)
        self._switch_share = self._rng.choice((0.02, 0.1, 0.5))
        self._turns = {}
        self._errors = []

    def run(self, *works):
        threads = [threading.Thread(target=self._work, args=[each]) for each in works]
        self._turns = {thread: threading.Semaphore(0) for thread in threads}
        for thread in threads:
            thread.start()
        self._pass_turn()
        for thread in threads:
            thread.join()
        assert not self._errors

    def may_switch(self):
        own = self._turns.get(threading.current_thread())
        if own and self._rng.random() < self._switch_share:
            self._pass_turn()
            own.acquire()

    def _work(self, work):
        self._turns[threading.current_thread()].acquire()
        try:
            work()
        except Exception as error:  # noqa: BLE001
            self._errors.append(error)
        del self._turns[threading.current_thread()]
        self._pass_turn()

    def _pass_turn(self):
        if self._turns:
            self._rng.choice([*self._turns.values()]).release()


@dataclass(frozen=True)
class SharedFolder(Folder):
    scheduler: Scheduler = field(compare=False)

    def create(self, name, data):
        self.scheduler.may_switch()
        super().create(name, data)

    def open(self, name):
        self.scheduler.may_switch()
        return super().open(name)

    def names(self, prefix, after=""):
        self.scheduler.may_switch()
        return super().names(prefix, after)


def cut_of(location, timeline, number, payments):
    journal = JournalCut(f"EVT_0-{timeline}", genesis(0), payments, 0, [])
    cut = Cut(number, number, SlotMap(1), RELEASE, 0, 0, {0: journal})
    return replace(cut, complete_in=address_of(location))


class Story:
    """Wallets whose only state is their number of payments. Each shows a cut once stored."""

    def __init__(self, location):
        self.location = location
        self.shown = [(OLD, 1)]
        store_cut(location, cut_of(location, OLD, 1, 1), SECRET)

    def pay(self, timeline, payments):
        with suppress(FileExistsError):
            for number in range(2, 5):
                payments += 1
                store_cut(self.location, cut_of(self.location, timeline, number, payments), SECRET)
                self.shown.append((timeline, payments))

    def restore(self, timeline):
        """Take the steps of `ewallet restore`, and return the restored cut."""
        location = self.location
        cut = read_cut(location, choose_timeline(location, None, SECRET), SECRET)
        if not cut.complete_in:
            raise FatalError("The restore would be incomplete.")
        takeover = Takeover.fencing(location, timelines(location), SECRET)
        takeover.check_ends_at(cut, location)
        claim(location, timeline, SECRET, takeover.superseded, {cut.timeline: cut.length})
        for head in takeover.heads:
            close(location, head, timeline)
        return cut

    def start(self, timeline, payments):
        """Take the steps of a new wallet's backup service."""
        location = self.location
        if reason := why_stale(location, timeline, SECRET):
            raise FatalError(reason)
        close_predecessors(location, timeline, SECRET, is_final=False)
        store_cut(location, cut_of(location, timeline, 1, payments), SECRET)
        close_predecessors(location, timeline, SECRET, is_final=True)
        confirm(location, timeline, SECRET)
        self.pay(timeline, payments)

    def replace(self, timeline):
        with suppress(FatalError):
            self.start(timeline, self.restore(timeline).length)


@pytest.fixture
def story(tmp_path):
    return Story(Folder(tmp_path))


@pytest.mark.parametrize("seed", range(60))
def test_no_payment_is_shown_twice_or_lost(tmp_path, seed):
    scheduler = Scheduler(seed)
    story = Story(SharedFolder(tmp_path, scheduler))
    old_wallet = [lambda: story.pay(OLD, 1)] if seed % 2 else []
    scheduler.run(lambda: story.replace("2"), lambda: story.replace("3"), *old_wallet)
    story.start("4", story.restore("4").length)
    assert [payments for _, payments in story.shown] == list(range(1, len(story.shown) + 1))
    assert story.shown[-1][0] == "4"


def test_of_two_restores_the_later_one_starts(story):
    story.restore("2")
    story.restore("3")
    with pytest.raises(FatalError, match="another restore, timeline 3"):
        story.start("2", 1)
    story.start("3", 1)
    assert choose_timeline(story.location, None, SECRET) == "3"


def test_a_restore_that_is_never_started_leaves_the_backup_complete(story):
    story.restore("2")
    story.pay(OLD, 1)
    assert story.shown == [(OLD, 1)]
    assert story.restore("3").complete_in


def test_a_timeline_stops_counting_as_complete_when_its_successor_starts(story):
    story.replace("2")
    assert not read_cut(story.location, OLD, SECRET).complete_in


def test_a_split_closes_its_parent_only_when_it_starts(story):
    claim(story.location, "2", SECRET, [OLD], {})
    assert cut_numbers(story.location, OLD) == [1]
    story.start("2", 1)
    story.pay(OLD, 1)
    assert {timeline for timeline, _ in story.shown[1:]} == {"2"}


def test_a_split_does_not_start_once_its_parent_has_paid(story):
    claim(story.location, "2", SECRET, [OLD], {})
    story.pay(OLD, 1)
    with pytest.raises(FatalError, match="has run since"):
        close_predecessors(story.location, "2", SECRET, is_final=False)
    assert read_cut(story.location, OLD, SECRET).closure is None


def lose_after_first_cut(story, *, complete_in):
    """Let restore 3 close the old timeline just before wallet 2 would have closed it for good."""
    location = story.location
    story.restore("2")
    story.restore("3")
    store_cut(location, replace(cut_of(location, "2", 1, 2), complete_in=complete_in), SECRET)
    with pytest.raises(FatalError, match="another restore, timeline 3"):
        close_predecessors(location, "2", SECRET, is_final=True)


def test_the_cuts_of_a_wallet_that_has_lost_do_not_stop_the_winner(story):
    lose_after_first_cut(story, complete_in=address_of(story.location))
    story.start("3", 1)
    assert story.shown[-1][0] == "3"
    assert choose_timeline(story.location, None, SECRET) == "3"


def test_a_wallet_that_has_lost_but_does_not_wait_may_have_paid(story):
    lose_after_first_cut(story, complete_in="")
    with pytest.raises(FatalError, match="has run since"):
        story.start("3", 1)


def test_a_wallet_that_has_lost_cannot_stop_waiting(story):
    lose_after_first_cut(story, complete_in=address_of(story.location))
    with pytest.raises(FatalError, match="another restore, timeline 3"):
        withdraw_promise(story.location, "2", SECRET)
    assert read_cut(story.location, "2", SECRET).complete_in
