"""The supervisor with real processes: small programs that write a trace."""

import asyncio
import errno
import gc
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from ewallet.embedded.programs import await_ready_line
from ewallet.embedded.supervisor import Children, supervise
from ewallet.host.child import Child, Program
from ewallet.host.data_folder import LOG_BYTES_MAX
from infra.runtime.process import FatalError
from tests.support.platforms import LIKE_MACOS, is_alive

pytestmark = pytest.mark.server

# Arguments: name, trace file, behaviours at the 1st, 2nd, … start (the last one repeats).
CHILD = """
import os, signal, sys, time
name, trace, *behaviours = sys.argv[1:]

def note(what):
    with open(trace, "a") as file:
        file.write(f"{what} {name}\\n")

def idle():
    while True:  # signal.pause() would miss a signal that arrives just before it
        time.sleep(0.1)

def stop(*_):
    note("stopped")
    os._exit(0)

starts = open(trace).read().splitlines().count(f"started {name}") if os.path.exists(trace) else 0
behaviour = behaviours[min(starts, len(behaviours) - 1)]
signal.signal(signal.SIGTERM, signal.SIG_IGN if behaviour == "stubborn" else stop)
note("started")
if behaviour == "reject":
    print("some log line\\nThe broker is not fit: repair it.", file=sys.stderr)
    sys.exit(78)
if behaviour == "die":
    print("out of luck", file=sys.stderr)
    sys.exit(3)
if behaviour == "hang":
    print("the disk is full", file=sys.stderr, flush=True)
    idle()
print("ready", flush=True)
if behaviour == "chatter":
    for _ in range(20_000):
        print("more than a pipe holds " * 10)
    sys.stdout.flush()
    note("said-everything")
idle()
"""


class Stage:
    """Children that share one trace file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.script = folder / "child.py"
        self.script.write_text(CHILD)
        self.trace_file = folder / "trace"
        self.stop = asyncio.Event()
        self.was_ready = False

    def trace(self) -> list[str]:
        """Return the trace of all children."""
        return self.trace_file.read_text().splitlines() if self.trace_file.exists() else []

    def child(
        self, name: str, *behaviours: str, essential: bool = False, **timeouts: float
    ) -> Child:
        """Return a child that is not started yet."""
        program = [sys.executable, "-S", str(self.script), name, str(self.trace_file)]
        return Child(
            Program(
                name=name,
                arguments=(*program, *(behaviours or ("run",))),
                environment=dict(os.environ),
                log=self.folder / f"{name}.log",
                await_ready=await_ready_line,
                essential=essential,
            ),
            **timeouts,
        )

    def supervise(self, *children: Child) -> asyncio.Task[bool]:
        """Start children in order, and stop them in the reverse order."""
        stages: Sequence[Sequence[Child]] = [[child] for child in children]
        supervised = Children(start_order=stages, stop_order=stages[::-1])
        return asyncio.create_task(supervise(supervised, self.stop, self.note_ready))

    async def note_ready(self) -> None:
        self.was_ready = True


@pytest.fixture
def stage(tmp_path: Path) -> Stage:
    return Stage(tmp_path)


async def until(condition: Callable[[], bool]) -> None:
    """Wait until a condition holds."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - other processes set it
            await asyncio.sleep(0.01)


async def test_a_child_without_a_log_file_says_on_stderr_why_it_cannot_run(
    stage: Stage, capfd: pytest.CaptureFixture[str]
) -> None:
    child = Child(replace(stage.child("a", "reject").program, log=None))
    with pytest.raises(FatalError, match="see its log above"):
        await stage.supervise(child)
    assert "The broker is not fit: repair it." in capfd.readouterr().err


async def test_a_child_is_checked_only_once_it_is_ready_and_replaced_even_without_its_log(
    stage: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    async def fail(_process_id: int) -> str:
        (stage.folder / "a.log").unlink(missing_ok=True)
        return "it is stuck"

    program = replace(stage.child("a", "run", "hang").program, liveness_checks=[fail])
    caplog.set_level("INFO")
    running = stage.supervise(Child(program, still_starting_s=0.05))
    await until(lambda: "still starting. Last log line: the disk is full" in caplog.text)
    stage.stop.set()
    assert await running is True
    assert stage.trace() == ["started a", "started a", "stopped a"]
    assert caplog.text.count("a is replaced, because it is stuck.") == 1


async def test_children_start_and_stop_in_order(stage: Stage) -> None:
    running = stage.supervise(stage.child("a"), stage.child("b"), stage.child("c"))
    await until(lambda: stage.was_ready)
    assert stage.trace() == ["started a", "started b", "started c"]
    stage.stop.set()
    assert await running is True
    assert stage.trace()[3:] == ["stopped c", "stopped b", "stopped a"]


@pytest.mark.slow
async def test_a_killed_child_is_restarted_and_the_others_keep_running(stage: Stage) -> None:
    first, second = stage.child("a"), stage.child("b")
    running = stage.supervise(first, second)
    await until(lambda: stage.was_ready)
    untouched = first.process_id
    for count in (2, 3, 4):
        assert second.process_id is not None
        os.kill(second.process_id, signal.SIGKILL)
        await until(lambda count=count: stage.trace().count("started b") == count)  # type: ignore[misc]
        await until(lambda: second.process_id is not None)
    assert first.process_id == untouched
    stage.stop.set()
    assert await running is True


@pytest.mark.slow
async def test_a_child_that_keeps_dying_is_restarted_a_second_apart_until_it_lives(
    stage: Stage,
) -> None:
    clock = asyncio.get_running_loop().time
    began_s = clock()
    running = stage.supervise(stage.child("a", "die", "die", "die", "run"))
    await until(lambda: stage.was_ready)
    assert stage.trace() == ["started a"] * 4
    assert clock() - began_s >= 3  # a slow machine can't make this fail
    stage.stop.set()
    assert await running is True


async def check_restart(stage: Stage, child: Child, harm: Callable[[], object]) -> None:
    """Start a child, call `harm`, and kill the child. It must run again."""
    running = stage.supervise(child)
    await until(lambda: running.done() or stage.was_ready)
    assert child.process_id is not None, running
    harm()
    os.kill(child.process_id, signal.SIGKILL)
    await until(lambda: running.done() or stage.trace().count("started a") == 2)
    stage.stop.set()
    assert await running is True
    assert stage.trace() == ["started a", "started a", "stopped a"]


async def test_a_child_whose_log_can_be_neither_read_nor_written_is_restarted(stage: Stage) -> None:
    def replace_log_by_folder() -> None:
        (stage.folder / "a.log").unlink()
        (stage.folder / "a.log").mkdir()

    await check_restart(stage, stage.child("a"), replace_log_by_folder)


async def test_a_child_whose_log_cannot_be_rotated_runs(stage: Stage) -> None:
    (stage.folder / "a.log").touch()
    os.truncate(stage.folder / "a.log", LOG_BYTES_MAX + 1)
    (stage.folder / "a.log.1").mkdir()
    await check_restart(stage, stage.child("a"), (stage.folder / "a.log.1").rmdir)
    assert (stage.folder / "a.log.1").is_file(), "each start tries again"


@pytest.mark.slow
@pytest.mark.parametrize(
    "error", [OSError(errno.ENOMEM, "Cannot allocate memory"), MemoryError()], ids=repr
)
async def test_a_restart_that_fails_is_tried_again(
    stage: Stage, error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_once(*_arguments: object, **_options: object) -> None:
        monkeypatch.undo()
        raise error

    await check_restart(
        stage, stage.child("a"), lambda: monkeypatch.setattr(subprocess, "Popen", fail_once)
    )


@pytest.mark.slow
async def test_checks_that_raise_an_error_are_repeated(
    stage: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    readiness_errors = [MemoryError()]
    liveness_errors = [RuntimeError("can't start new thread")]

    async def await_ready(process: asyncio.subprocess.Process) -> bool:
        if readiness_errors:
            raise readiness_errors.pop()
        return await await_ready_line(process)

    async def await_failure(_process_id: int) -> str:
        if liveness_errors:
            raise liveness_errors.pop()
        return "it is stuck"

    program = stage.child("a", "run", "hang").program
    child = Child(replace(program, await_ready=await_ready, liveness_checks=[await_failure]))
    running = stage.supervise(child)
    await until(lambda: running.done() or stage.trace().count("started a") == 2)
    stage.stop.set()
    assert await running is True
    assert "MemoryError" in caplog.text
    assert "can't start new thread" in caplog.text


async def test_a_fatal_error_at_startup_stops_the_others_and_is_quoted(
    stage: Stage,
) -> None:
    running = stage.supervise(stage.child("a"), stage.child("b", "reject"), stage.child("c"))
    with pytest.raises(FatalError, match=r"^b refuses to run: The broker is not fit: repair it\.$"):
        await running
    assert not stage.was_ready
    assert stage.trace() == ["started a", "started b", "stopped a"]


async def test_only_the_first_of_two_simultaneous_fatal_errors_is_reported(
    stage: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    sound = stage.child("a").program
    children = [Child(replace(sound, name=name, arguments=["/gone"])) for name in ("a", "b")]
    supervised = Children(start_order=[children], stop_order=[children])
    with pytest.raises(FatalError, match="a cannot be started: /gone"):
        await supervise(supervised, stage.stop, stage.note_ready)
    supervised.tasks.clear()
    gc.collect()  # asyncio then logs exceptions that were never retrieved
    assert "Traceback" not in caplog.text


@pytest.mark.slow
async def test_a_fatal_error_after_a_restart_stops_everything(stage: Stage) -> None:
    child = stage.child("b", "run", "reject")
    running = stage.supervise(stage.child("a"), child, stage.child("c"))
    await until(lambda: stage.was_ready)
    assert child.process_id is not None
    os.kill(child.process_id, signal.SIGKILL)
    with pytest.raises(FatalError, match="b refuses to run"):
        await running
    assert stage.trace()[3:] == ["started b", "stopped c", "stopped a"]


@pytest.mark.parametrize("behaviour", ["reject", "die", "hang"])
async def test_an_optional_child_neither_delays_nor_stops_the_others(
    stage: Stage, behaviour: str, caplog: pytest.LogCaptureFixture
) -> None:
    program = replace(stage.child("a", behaviour).program, optional=True)
    optional = Child(program, stop_grace_s=5.0)  # a stop waits that long for it to get ready
    running = stage.supervise(optional, stage.child("b"))
    await until(lambda: running.done() or (stage.was_ready and "started a" in stage.trace()))
    if behaviour != "hang":
        await until(lambda: running.done() or "and is restarted" in caplog.text)
    stage.stop.set()
    assert await running is True


@pytest.mark.parametrize("behaviour", ["run", "reject", "hang"])
async def test_a_provisional_child_is_ready_only_once_it_is_replaced(
    stage: Stage, behaviour: str
) -> None:
    child = Child(replace(stage.child("early", behaviour).program, provisional=True))
    running = stage.supervise(child)
    await until(lambda: "started early" in stage.trace())
    if behaviour == "reject":
        await until(lambda: child.process_id is None)
    child.replace(stage.child("final").program)
    await until(lambda: running.done() or stage.was_ready)
    assert stage.trace()[-1] == "started final"
    stage.stop.set()
    assert await running is True


async def test_essential_child_that_never_gets_ready_ends_the_start(stage: Stage) -> None:
    running = stage.supervise(stage.child("a", "die", essential=True), stage.child("b"))
    with pytest.raises(FatalError, match="a exited with code 3 before it was ready: out of luck"):
        await running
    assert stage.trace() == ["started a"]


async def test_the_terminal_says_why_a_child_does_not_get_ready(
    stage: Stage, caplog: pytest.LogCaptureFixture
) -> None:
    """The child keeps dying, or it hangs."""
    caplog.set_level("INFO", "ewallet")
    running = stage.supervise(stage.child("a", "die", "hang", still_starting_s=0.05))
    await until(lambda: "a is still starting. Last log line: the disk is full" in caplog.messages)
    expected = r"^a exited with code 3 and is restarted .*\. Last log line: out of luck$"
    assert re.search(expected, "\n".join(caplog.messages), re.MULTILINE)
    stage.stop.set()
    assert await running is True


async def test_child_that_ignores_the_request_to_stop_is_killed(stage: Stage) -> None:
    stubborn = stage.child("a", "stubborn", stop_grace_s=0.5)
    running = stage.supervise(stubborn)
    await until(lambda: stage.was_ready)
    process_id = stubborn.process_id or 0
    stage.stop.set()
    assert await running is False
    assert not is_alive(process_id)


async def test_a_stop_works_before_everything_is_ready(stage: Stage) -> None:
    running = stage.supervise(stage.child("a"), stage.child("b", "hang"), stage.child("c"))
    await until(lambda: "started b" in stage.trace())
    stage.stop.set()
    assert await running is True
    assert not stage.was_ready
    assert stage.trace() == ["started a", "started b", "stopped b", "stopped a"]


async def test_a_child_that_keeps_writing_is_not_blocked(stage: Stage) -> None:
    running = stage.supervise(stage.child("a", "chatter"))
    await until(lambda: "said-everything a" in stage.trace())
    stage.stop.set()
    assert await running is True


async def test_child_has_a_session_of_its_own(stage: Stage) -> None:
    """So Ctrl-C reaches only the supervisor."""
    child = stage.child("a")
    running = stage.supervise(child)
    await until(lambda: stage.was_ready)
    assert os.getsid(child.process_id or 0) == child.process_id
    stage.stop.set()
    await running


SUPERVISOR = """
import asyncio, os, sys
from pathlib import Path
import uvloop
from ewallet.host.child import Child, Program
from ewallet.embedded.supervisor import Children, supervise
from ewallet.embedded.programs import await_ready_line

async def main(script, trace):
    children = [
        Child(Program(name=name, arguments=(sys.executable, "-S", script, name, trace, behaviour),
                      environment=dict(os.environ), log=Path(trace + "." + name),
                      await_ready=await_ready_line))
        for name, behaviour in (("a", "run"), ("b", "stubborn"))
    ]
    supervised = Children([children], [children])
    async def pids():
        print(*(child.process_id for child in children), flush=True)
    await supervise(supervised, asyncio.Event(), pids)

uvloop.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.parametrize("system", [{}, LIKE_MACOS], ids=["native", "like macOS"])
async def test_children_die_with_a_supervisor_that_is_killed(
    stage: Stage, system: dict[str, str]
) -> None:
    """This includes a child that ignores SIGTERM, on the event loop of `ewallet up`."""
    arguments = [sys.executable, "-c", SUPERVISOR, str(stage.script), str(stage.trace_file)]
    with subprocess.Popen(  # noqa: ASYNC220
        arguments, env=os.environ | system, stdout=subprocess.PIPE, text=True
    ) as supervisor:
        assert supervisor.stdout is not None
        line = await asyncio.to_thread(supervisor.stdout.readline)
        process_ids = [int(word) for word in line.split()]
        assert len(process_ids) == 2
        assert all(is_alive(process_id) for process_id in process_ids)
        supervisor.kill()
    await until(lambda: not any(is_alive(process_id) for process_id in process_ids))
