"""Held requests are sent in groups, resent when overdue, and resolved once or timed out."""

from collections.abc import Iterator
from itertools import pairwise
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from contracts.limits import COMMAND_FRAME_COMMANDS_MAX, FIRST_RESEND_AFTER_MS, RESEND_AFTER_MS
from contracts.messages.commands import LinkedTransfer, OpenAccount, Transaction, weight_of
from contracts.messages.frames import CommandFrame
from contracts.messages.results import Result
from proxy.gateway.held import Held, HeldRequests
from proxy.gateway.limits import DEFAULT_LIMITS, WAITING_LIMITS
from tests.support.strategies import examples

WAIT_MS = 10_000
ACKNOWLEDGED_AFTER_MS = DEFAULT_LIMITS.acknowledged_after_ms


def table(*, in_flight_max: int = 1, partitions: int = 1) -> HeldRequests[str]:
    return HeldRequests("proxy", partitions, in_flight_max)


def add(held: HeldRequests[str], name: str, now_ms: int = 0, wait_ms: int = WAIT_MS) -> None:
    held.add(OpenAccount(name, "USD", 0), (0, 0, False), name, now_ms=now_ms, wait_ms=wait_ms)


def respond(held: HeldRequests[str], number: int) -> Held[str] | None:
    return held.resolve(Result(number, None, 0, number, 0, duplicate=False))


def names(held: HeldRequests[str], now_ms: int = 0) -> tuple[int, list[str]] | None:
    sent = held.next_frame(0, now_ms)
    if sent is None:
        return None
    commands = sent.frame.commands
    return sent.frame.first_number, [command.routing_account_id for command in commands]


def test_commands_that_arrive_while_a_frame_is_in_flight_share_the_next_frame() -> None:
    held = table()
    add(held, "a")
    assert names(held) == (1, ["a"])
    add(held, "b")
    add(held, "c")
    assert names(held) is None
    resolved = respond(held, 1)
    assert resolved is not None
    assert resolved.waiter == "a"
    assert names(held) == (2, ["b", "c"])


def test_a_result_settles_its_request_once() -> None:
    held = table()
    add(held, "a")
    names(held)
    assert respond(held, 1) is not None
    assert respond(held, 1) is None
    assert respond(held, 99) is None
    assert len(held) == 0


def test_a_late_frame_is_resent_under_new_numbers_and_the_old_ones_still_count() -> None:
    held = table()
    add(held, "a")
    add(held, "b")
    names(held)
    respond(held, 2)
    held.tick(FIRST_RESEND_AFTER_MS - 1)
    assert not held.has_work(0)
    held.tick(FIRST_RESEND_AFTER_MS)
    assert names(held, FIRST_RESEND_AFTER_MS) == (3, ["a"])
    resolved = respond(held, 1)
    assert resolved is not None
    assert resolved.waiter == "a"
    assert respond(held, 3) is None
    assert len(held) == 0


def test_only_unsent_requests_are_rejected() -> None:
    held = table()
    add(held, "sent")
    names(held)
    held.tick(RESEND_AFTER_MS)
    add(held, "new", RESEND_AFTER_MS)
    sent = held.next_frame(0, RESEND_AFTER_MS)
    assert sent is not None
    assert sent.is_resend
    held.not_sent(sent)
    assert [each.waiter for each in held.reject_unsent(0)] == ["new"]
    assert len(held) == 1
    assert names(held, RESEND_AFTER_MS) == (4, ["sent"])


def test_an_overdue_frame_counts_as_sent() -> None:
    held = table()
    add(held, "a")
    sent = held.next_frame(0, 0)
    assert sent is not None
    assert not sent.is_resend
    held.tick(RESEND_AFTER_MS)
    held.not_sent(sent)
    assert held.reject_unsent(0) == []
    assert names(held, RESEND_AFTER_MS) == (2, ["a"])


def test_a_request_is_resent_as_often_as_its_frame_is_late() -> None:
    held = table()
    add(held, "a")
    assert held.next_timer_ms() == WAIT_MS
    for send, (now_ms, late_ms) in enumerate(pairwise((0, 500, 1_500, 2_500, 3_500))):
        assert names(held, now_ms) == (send + 1, ["a"])
        assert held.next_timer_ms() == now_ms + ACKNOWLEDGED_AFTER_MS
        held.tick(now_ms + ACKNOWLEDGED_AFTER_MS)
        assert held.next_timer_ms() == late_ms
        held.tick(late_ms)


def test_a_frame_that_waits_for_other_partitions_delays_no_other() -> None:
    """A frame is acknowledged by its first result, or after a timeout."""
    held = table()
    add(held, "local")
    add(held, "slow")
    names(held)
    add(held, "next")
    assert not held.has_work(0)
    respond(held, 1)
    assert names(held) == (3, ["next"])
    add(held, "last")
    held.tick(ACKNOWLEDGED_AFTER_MS - 1)
    assert not held.has_work(0)
    held.tick(ACKNOWLEDGED_AFTER_MS)
    assert names(held, ACKNOWLEDGED_AFTER_MS) == (4, ["last"])
    held.tick(FIRST_RESEND_AFTER_MS)
    again = held.next_frame(0, FIRST_RESEND_AFTER_MS)
    assert again is not None
    assert {request.waiter for request in again.held} == {"slow", "next"}


def test_a_frame_that_waits_for_a_slow_upload_delays_no_other_and_is_not_resent() -> None:
    held = HeldRequests[str]("proxy", 1, 1, WAITING_LIMITS)
    add(held, "first")
    names(held)
    add(held, "next")
    held.tick(10)
    assert names(held, 10) == (2, ["next"])
    held.tick(1_500)
    assert not held.has_work(0)


def test_a_result_of_an_old_frame_does_not_acknowledge_the_new_one() -> None:
    held = table()
    add(held, "a")
    add(held, "b")
    names(held)
    held.tick(RESEND_AFTER_MS)
    assert names(held, RESEND_AFTER_MS) == (3, ["a", "b"])
    add(held, "c")
    respond(held, 1)
    assert not held.has_work(0)
    respond(held, 4)
    assert held.has_work(0)


def test_an_unsent_frame_is_requeued() -> None:
    held = table()
    add(held, "a")
    add(held, "b")
    sent = held.next_frame(0, 0)
    assert sent is not None
    add(held, "c")
    held.not_sent(sent)
    assert names(held) == (3, ["a", "b", "c"])
    assert respond(held, 1) is None
    (given_up, *_) = held.give_up(WAIT_MS)
    assert given_up.numbers == [3]


def test_timed_out_requests_free_capacity_for_those_behind_them() -> None:
    held = table()
    add(held, "hasty", wait_ms=500)
    names(held)
    add(held, "patient")
    assert not held.has_work(0)
    held.give_up(500)
    held.tick(500)
    assert names(held, 500) == (2, ["patient"])


def test_a_frame_of_timed_out_requests_is_acknowledged_immediately() -> None:
    """Otherwise the requests behind it would wait until something else wakes the sender."""
    held = table()
    add(held, "hasty", wait_ms=500)
    names(held, 490)
    add(held, "patient", 490)
    held.give_up(500)
    held.tick(500)
    assert names(held, 500) == (2, ["patient"])


def test_one_long_wait_does_not_retain_resolved_requests() -> None:
    held = table(in_flight_max=9)
    add(held, "stuck")
    assert names(held) == (1, ["stuck"])
    for number in range(2, 10_000):
        add(held, "quick")
        names(held)
        respond(held, number)
    assert len(held) == 1
    assert len(held._by_wait_ms[WAIT_MS]) == 1  # noqa: SLF001  # nothing may pile up


def test_a_request_times_out_at_its_own_deadline() -> None:
    held = table()
    add(held, "patient", wait_ms=2_000)
    add(held, "hasty", wait_ms=500)
    names(held)
    held.tick(ACKNOWLEDGED_AFTER_MS)
    assert held.next_timer_ms() == 500
    assert [request.waiter for request in held.give_up(499)] == []
    assert [request.waiter for request in held.give_up(500)] == ["hasty"]
    assert [request.waiter for request in held.give_up(2_000)] == ["patient"]
    assert len(held) == 0


def test_a_request_that_times_out_before_it_is_sent_is_never_sent() -> None:
    held = table()
    add(held, "out")
    names(held)
    add(held, "late", wait_ms=100)
    (given_up,) = held.give_up(100)
    assert given_up.numbers == []
    respond(held, 1)
    assert names(held) is None


def test_a_frame_of_transactions_weighs_no_more_than_a_writer_accepts() -> None:
    held, transfers = table(in_flight_max=9), (LinkedTransfer("a", "b", 1, "USD"),) * 16
    for number in range(40):
        held.add(Transaction(f"t{number}", transfers), (0, 0, False), "", now_ms=0, wait_ms=WAIT_MS)
    frames = [sent.frame.commands for sent in iter(lambda: held.next_frame(0, 0), None)]
    assert sum(map(len, frames)) == 40
    assert max(sum(map(weight_of, frame)) for frame in frames) <= COMMAND_FRAME_COMMANDS_MAX


def test_a_frame_holds_no_more_than_its_limit() -> None:
    held = table(in_flight_max=9)
    for number in range(COMMAND_FRAME_COMMANDS_MAX + 1):
        add(held, f"a{number}")
    sizes = [len(frame.commands) for frame in frames(held)]
    assert sizes == [COMMAND_FRAME_COMMANDS_MAX, 1]


def frames(held: HeldRequests[str], now_ms: int = 0) -> Iterator[CommandFrame]:
    while (sent := held.next_frame(0, now_ms)) is not None:
        yield sent.frame


@given(
    st.lists(st.sampled_from(["add", "send", "answer", "wait"]), max_size=80),
    st.integers(0, 2**32),
)
@examples(200)
def test_every_request_ends_exactly_once_and_nothing_is_kept(steps: list[str], seed: int) -> None:
    held, now, rng = table(in_flight_max=2), 0, Random(seed)
    added, ended, sent = 0, [], 0
    for step in [*steps, *["wait"] * 300]:
        match step:
            case "add":
                added += 1
                add(held, str(added), now)
            case "send":
                frame = next(frames(held, now), None)
                if frame is not None:
                    sent = frame.first_number + len(frame.commands) - 1
            case "answer":
                number = rng.randint(1, sent + 1)
                resolved = respond(held, number)
                ended += [resolved.waiter] if resolved else []
            case _:
                now += rng.choice([ACKNOWLEDGED_AFTER_MS, 700])
                held.tick(now)
                ended += [request.waiter for request in held.give_up(now)]
    assert sorted(map(int, ended)) == list(range(1, added + 1))
    assert len(held) == 0
    assert held._sent == {}  # noqa: SLF001  # nothing may leak
