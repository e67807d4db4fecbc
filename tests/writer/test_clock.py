"""The event clock barely follows a jump of the wall clock, and reports it."""

import logging

import pytest
from hypothesis import given
from hypothesis import strategies as st

from writer.service.clock import Clock

MS = 1_000_000
S = 1_000 * MS
HOUR = 3_600 * S


class Machine:
    """A machine's clocks, and the wallet's clock on top of them."""

    def __init__(self) -> None:
        self.passed_ns = 0
        self.off_ns = 0
        self.clock = Clock(lambda: self.passed_ns, self.wall_ns)

    def wall_ns(self) -> int:
        return 10 * HOUR + self.passed_ns + self.off_ns

    def ahead_ms(self) -> int:
        """How far new events are ahead of the wall clock."""
        return self.clock.now_ms() - self.wall_ns() // MS


@given(st.lists(st.tuples(st.integers(0, 10 * S), st.integers(-HOUR, HOUR)), min_size=1))
def test_however_the_wall_clock_jumps_time_runs_between_half_and_one_and_a_half_times_as_fast(
    steps: list[tuple[int, int]],
) -> None:
    machine = Machine()
    for passed_ns, machine.off_ns in steps:
        before_ms = machine.clock.now_ms()
        machine.passed_ns += passed_ns
        ran_ms = machine.clock.now_ms() - before_ms
        assert passed_ns // 2 // MS <= ran_ms + 1
        assert ran_ms <= passed_ns * 3 // 2 // MS + 1


@given(st.integers(-60 * S, 60 * S))
def test_a_lasting_correction_is_absorbed_in_twice_its_length(off_ns: int) -> None:
    machine = Machine()
    machine.off_ns = off_ns
    machine.passed_ns = 2 * abs(off_ns) + 1
    assert machine.ahead_ms() == 0


def test_a_jump_of_an_hour_for_one_transfer_moves_later_events_by_milliseconds() -> None:
    machine = Machine()
    machine.off_ns = HOUR
    machine.passed_ns = 10 * MS
    machine.clock.now_ms()
    machine.off_ns = 0
    assert 0 <= machine.ahead_ms() <= 5


def test_a_wrong_time_is_logged_when_it_begins_and_when_it_ends(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    machine = Machine()
    machine.clock.report()
    assert (machine.clock.error, caplog.messages) == ("", [])
    machine.off_ns = HOUR
    for _ in range(3):
        machine.clock.report()
    assert caplog.messages == [machine.clock.error]
    assert "3600.0 s behind" in machine.clock.error
    machine.off_ns = 0
    for _ in range(3):
        machine.clock.report()
    assert [record.levelname for record in caplog.records] == ["WARNING", "INFO"]


def test_a_journal_from_the_future_is_reported_until_its_time_has_come() -> None:
    machine = Machine()
    machine.clock.note_journal((machine.wall_ns() + HOUR) // MS)
    assert "3600.0 s ahead" in machine.clock.error
    machine.passed_ns = HOUR
    assert machine.clock.error == ""
