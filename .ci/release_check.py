"""Run the long checks of a release, and write their results to docs/release-checks.md.

Without arguments, run every check that is due: see docs/contributing/releases.md. A second run
resumes the first, in any clone. Named checks run even if they are not due. A failure doesn't stop
the others. Its output and the services' logs are kept in a folder of their own.

Exits with 0 if every selected check has passed, and with 1 if not. If a prerequisite of one is
missing, runs none, and exits with 2.
"""

import argparse
import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import textwrap
import time
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

import psutil

# With PYTHONPATH, the previous release that some checks run would import this one's code.
sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.k8s.prerequisites import kubernetes
from tests.support import prerequisites
from tests.support.prerequisites import Prerequisite, fetched, installed

PAGE: Final = Path("docs/release-checks.md")
VERSION: Final = tomllib.loads(Path("pyproject.toml").read_text())["project"]["version"]
FOLDER: Final = Path(".release-check", VERSION)
"""Holds the output of each check."""
_START: Final = f"<!-- results of {VERSION} -->\n"
_END: Final = f"<!-- end of {VERSION} -->\n"

_PASSED: Final = "passed"
_FAILED: Final = "**failed**"
_UNFINISHED: Final = "**unfinished**"
_OUTDATED: Final = "**outdated**"
"""It passed, but code that it covers has changed since."""
_NOT_RUN: Final = "not run: "
"""The beginning of an outcome, which the reason follows."""
_DUE: Final = f"{_NOT_RUN}**still due**"


class Result(NamedTuple):
    """A check's row on the page."""

    command: str
    outcome: str
    commit: str = ""
    date: str = ""
    minutes: str = ""


class Check(NamedTuple):
    """A command, what it needs, and when it runs. By default, it must pass on the released code."""

    command: str
    needs: tuple[Prerequisite, ...] = ()
    also_covers: tuple[str, ...] = ()
    """Git pathspecs of the code that it covers besides `_SHARED_CODE`."""
    runs_alone: bool = False
    """It counts bad seconds or measures time, so other work on the machine would falsify it."""
    may_predate_freeze: bool = False
    """Its pass is never outdated."""
    follows_up: tuple[str, ...] = ()
    """Names of checks that may predate the freeze. It runs only if one passed on older code."""
    after_failed: str = ""
    """The name of an earlier check. This one runs only if that fails."""


class Machine(NamedTuple):
    """How a check that runs alone gets the machine to itself."""

    lock: Path = Path("/tmp/ewallet-release-check.lock")  # noqa: S108  # for all clones and users
    busy_cores_max: float = 0.75
    """Less than one busy process, which leaves room for an idle Docker engine and Kubernetes."""
    sample_s: float = 10.0
    samples_max: int = 60
    """If the machine is busy in this many samples in a row, the check is left out."""


# --- the checks ---

_DOCUMENTS: Final = (":!*.md", ":!docs/images")
"""No check covers these, because the results and the benchmarks are published after the freeze."""
_SHARED_CODE: Final = (
    ".",
    ":!.ci",
    ":!.github",
    ":!Makefile",
    ":!bench",
    ":!clients/typescript",
    ":!deploy/alerts.yml",
    ":!deploy/grafana",
    ":!deploy/helm",
    ":!docs",
    ":!examples",
    ":!rig",
    ":!simulation",
    ":!tests",
)
"""What every check covers: the server, the Python client, their dependencies and their images. It
is written as a list of exceptions, so that a new folder is covered until someone says otherwise."""

_FIRST_SEED: Final = int(VERSION.replace(".", "")) * 10_000
"""Each release gets fresh seeds."""
_SEEDS_PER_CHECK: Final = 250
_LONG_RUN: Final = ("seeds-1", "seeds-2", "seeds-3", "seeds-4")
"""A check can't resume, and 1,000 seeds take hours, so they run as four checks."""

_NODE: Final = (fetched("node"), fetched("npm"))
_S3: Final = fetched("weed")
_CURL: Final = installed("curl", "curl")
_FIREWALL: Final = (
    prerequisites.root,
    installed("iptables", "iptables"),
    installed("nsenter", "util-linux"),
)
_HOSTS: Final = (
    *_FIREWALL,
    prerequisites.images,
    prerequisites.loop_device,
    prerequisites.disk_throttling,
    installed("mkfs.ext4", "e2fsprogs"),
)
_DELAY: Final = (prerequisites.packet_delay, installed("sysctl", "procps"))
_CLUSTER_TESTS: Final = ("tests/e2e",)


def _seeds(part: int) -> Check:
    first = _FIRST_SEED + part * _SEEDS_PER_CHECK
    command = f"make sim SEEDS={_SEEDS_PER_CHECK} SEED_START={first}"
    return Check(command, also_covers=("simulation",))


CHECKS: Final = {
    **{name: _seeds(part)._replace(may_predate_freeze=True) for part, name in enumerate(_LONG_RUN)},
    "seeds-final": _seeds(len(_LONG_RUN))._replace(follows_up=_LONG_RUN),
    "gate": Check(
        ".ci/run",
        (
            *_FIREWALL,
            *_NODE,
            _CURL,
            fetched("nginx"),
            prerequisites.images,
            prerequisites.postgresql,
        ),
        also_covers=(".",),
    ),
    "cost": Check("make cost", (fetched("valgrind"),), also_covers=("bench/cost*", "rig")),
    "nightly": Check(
        ".ci/run nightly",
        (_CURL, prerequisites.previous_release),
        also_covers=("bench", "examples", "rig", "simulation", "tests"),
    ),
    "browser": Check(
        ".ci/run browser",
        (prerequisites.chromium, fetched("nginx")),
        also_covers=("clients/typescript", "examples/wallet_app", "tests/browser"),
    ),
    "s3": Check(".ci/run s3", (_S3,), also_covers=("tests/s3",)),
    "nginx": Check(".ci/run nginx", (fetched("nginx"),), also_covers=("tests/nginx",)),
    "chart": Check(".ci/run chart", (fetched("helm"),), also_covers=("deploy", "tests/k8s")),
    "monitoring": Check(
        ".ci/run monitoring",
        (fetched("prometheus"), fetched("promtool")),
        also_covers=("deploy/alerts.yml", "deploy/grafana", "tests/monitoring"),
    ),
    "go-java": Check(
        ".ci/run go-java",
        (fetched("go"), fetched("java"), prerequisites.maven),
        also_covers=("examples/go", "examples/java", "tests/go_java"),
    ),
    "packages": Check(
        ".ci/run packages",
        (*_NODE, _CURL, fetched("helm"), fetched("actionlint")),
        also_covers=(".",),
    ),
    "container": Check(
        ".ci/run container",
        (
            prerequisites.images,
            _S3,
            _CURL,
            installed("openssl", "openssl"),
            installed("systemd-analyze", "systemd"),
        ),
        also_covers=("tests/container",),
    ),
    "disk-faults": Check(
        "make disk-faults",
        (
            prerequisites.root,
            prerequisites.loop_device,
            prerequisites.file_systems,
            installed("fsfreeze", "util-linux"),
            installed("mkfs.ext4", "e2fsprogs"),
            installed("mkfs.xfs", "xfsprogs"),
            installed("mkfs.btrfs", "btrfs-progs"),
        ),
        also_covers=("tests/disks",),
    ),
    "lost-machine": Check(
        "make lost-machine", (_S3, _CURL), also_covers=("rig", "tests/s3", "tests/system")
    ),
    "churn": Check("make churn", also_covers=("tests/churn",)),
    "cluster": Check(
        ".ci/run cluster",
        (prerequisites.images, _S3, _CURL, prerequisites.previous_release),
        also_covers=_CLUSTER_TESTS,
        runs_alone=True,
    ),
    "availability": Check(
        'make availability OPTIONS="--trials 1"',
        _HOSTS,
        also_covers=_CLUSTER_TESTS,
        runs_alone=True,
    ),
    "liveness": Check(
        'make liveness OPTIONS="--delay-ms 2"',
        (*_HOSTS, *_DELAY),
        also_covers=_CLUSTER_TESTS,
        runs_alone=True,
    ),
    "stale-reads": Check(
        "make stale-reads",
        (*_HOSTS, installed("strace", "strace")),
        also_covers=_CLUSTER_TESTS,
        runs_alone=True,
    ),
    "soak": Check("make chaos", (*_HOSTS, _S3), also_covers=_CLUSTER_TESTS, runs_alone=True),
    "soak-control": Check(
        'make chaos OPTIONS="--minutes 15 --every 100 --seconds 80 --faults control"',
        (*_HOSTS, _S3),
        also_covers=_CLUSTER_TESTS,
        runs_alone=True,
        after_failed="soak",
    ),
    "kubernetes": Check(
        "make k8s",
        (prerequisites.images, prerequisites.previous_release, _S3, fetched("helm"), kubernetes),
        also_covers=("deploy/helm", "tests/k8s", *_CLUSTER_TESTS),
        runs_alone=True,
    ),
    "group": Check(
        "make group",
        (prerequisites.disk_space,),
        also_covers=("bench/group", "bench/reports/group.py", "rig"),
        runs_alone=True,
    ),
}


# --- selecting and running them ---


def main(arguments: list[str], checks: dict[str, Check], machine: Machine) -> int:
    """Run the selected checks, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", help=f"any of {', '.join(checks)}")
    parser.add_argument("--dry-run", action="store_true", help="stop after the prerequisites")
    options = parser.parse_args(arguments)
    if unknown := set(options.checks) - set(checks):
        parser.error(f"there is no check {min(unknown)}")
    results = _results(checks)
    names = options.checks or [name for name in checks if _is_due(results[name])]
    for name, check in checks.items():
        plan = f"to run: {check.command}" if name in names else results[name].outcome
        print(f"{name:13} {plan.replace('*', '')}")
    if not _has_prerequisites({name: checks[name] for name in names}):
        return 2
    if options.dry_run:
        return 0
    failed: set[str] = set()
    was_busy = False
    for name, check in checks.items():
        if name not in names and check.after_failed not in failed:
            continue
        with _machine_lock(machine, is_exclusive=check.runs_alone):
            if check.runs_alone and not _becomes_idle(machine):
                print(f"{name}: not started. Stop the other programs, and run this again.")
                was_busy = True
            elif _run(name, checks) != _PASSED:
                failed.add(name)
    return 1 if failed or was_busy else 0


def _is_due(result: Result) -> bool:
    return result.outcome != _PASSED and not _is_exempt(result)


def _is_exempt(result: Result) -> bool:
    return result.outcome.startswith(_NOT_RUN) and result.outcome != _DUE


def _has_changed(check: Check, commit: str) -> bool:
    """Compare the code that a check covers with a commit. An unknown or "modified" one differs."""
    for paths in filter(None, (_SHARED_CODE, check.also_covers)):
        command = ["git", "diff", "--quiet", commit, "--", *paths, *_DOCUMENTS]
        if subprocess.run(command, capture_output=True, check=False).returncode != 0:
            return True
    return False


@contextmanager
def _machine_lock(machine: Machine, *, is_exclusive: bool) -> Iterator[None]:
    """Wait until a check may run. Runs in several clones share the machine through a lock."""
    if not machine.lock.exists():
        machine.lock.touch()
    mode = fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH
    with machine.lock.open() as lock:
        try:
            fcntl.flock(lock, mode | fcntl.LOCK_NB)
        except BlockingIOError:
            print("Waiting for another `make release-check` on this machine.", flush=True)
            fcntl.flock(lock, mode)
        yield


def _becomes_idle(machine: Machine) -> bool:
    """Wait until the machine is idle, and return False if it stays busy."""
    for _ in range(machine.samples_max):
        busy_cores = sum(psutil.cpu_percent(machine.sample_s, percpu=True)) / 100
        if busy_cores <= machine.busy_cores_max:
            return True
        print(
            f"Waiting for an idle machine: other programs use {busy_cores:.1f} cores.", flush=True
        )
    return False


def _has_prerequisites(checks: dict[str, Check]) -> bool:
    """Try each prerequisite once, and print all that is missing, with the checks that need it."""
    print("\nChecking the prerequisites, which may fetch programs and build images.", flush=True)
    needs = dict.fromkeys(need for check in checks.values() for need in check.needs)
    missing: dict[str, set[str]] = {}
    for need in needs:
        names = {name for name, check in checks.items() if need in check.needs}
        for advice in need():
            missing.setdefault(advice, set()).update(names)
    for advice, names in missing.items():
        print(f"\nFor {', '.join(sorted(names))}:\n{textwrap.indent(advice, '  ')}")
    if missing:
        print("\nNo check has run. Provide what is missing, or name other checks in CHECKS.")
        return False
    print("Nothing is missing.")
    return True


def _run(name: str, checks: dict[str, Check]) -> str:
    """Run a check, record its result, and return its outcome."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    log = FOLDER / f"{name}.log"
    print(f"{name}: running, with its output in {log}", flush=True)
    command = checks[name].command
    result = Result(command, _UNFINISHED, _commit(), f"{datetime.now(UTC):%Y-%m-%d}")
    began_unix_s = time.time()
    _record(_results(checks) | {name: result})  # stands if this process is killed
    with log.open("w") as output:
        status = subprocess.call(
            shlex.split(command),
            env={key: value for key, value in os.environ.items() if not _alters_checks(key)},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
        )
    outcome = _PASSED if status == 0 else _FAILED
    minutes = (time.time() - began_unix_s) / 60
    result = result._replace(outcome=outcome, minutes=f"{minutes:.1f}")
    _record(_results(checks) | {name: result})
    print(f"{name}: {outcome.strip('*')}", flush=True)
    if status != 0:
        _keep_logs(name, log, began_unix_s)
    return outcome


def _alters_checks(variable: str) -> bool:
    """Tell whether an inherited variable could shorten a check or hide its failure."""
    if variable.startswith("BENCH_"):
        return variable not in {"BENCH_FOLDER", "BENCH_RESULTS"}
    return variable in {"MAKEFLAGS", "OPTIONS", "PYTEST_ADDOPTS"}


def _keep_logs(name: str, log: Path, began_unix_s: float) -> None:
    """Copy a failed check's output, and the reports and the services' logs that it wrote."""
    folder = FOLDER / f"{name}-failed-{datetime.now(UTC):%Y%m%d-%H%M%S}"
    folder.mkdir()
    reports = [path for path in Path().glob("*-report.*") if path.stat().st_mtime >= began_unix_s]
    for path in (log, *reports):
        shutil.copy(path, folder)
    print(f"{name}: its logs are in {folder}", flush=True)


def _commit() -> str:
    """Name the code under test. The checks themselves change documents, so those don't count."""
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], text=True).strip()
    changes = subprocess.check_output(["git", "status", "--porcelain", *_DOCUMENTS])
    return f"{commit}, modified" if changes else commit


# --- the page ---


def _results(checks: dict[str, Check]) -> dict[str, Result]:
    """Return every check's row: its run in this version's table, or why it has none."""
    runs = {}
    section = PAGE.read_text().partition(_START)[2].partition(_END)[0]
    for line in section.splitlines():
        match [cell.strip(" `") for cell in line.strip("|").split("|")]:
            case [name, command, outcome, *cells] if not outcome.startswith(_NOT_RUN):
                runs[name] = Result(command, outcome, *cells)
    results = {}
    for name, check in checks.items():
        run = runs.get(name)
        if run is None:
            results[name] = _not_run(check, runs)
        elif run.outcome not in {_PASSED, _OUTDATED} or check.may_predate_freeze:
            results[name] = run
        elif not _has_changed(check, run.commit):
            results[name] = run._replace(outcome=_PASSED)
        elif check.after_failed:  # it explained a failure of older code
            results[name] = _not_run(check, runs)
        else:
            results[name] = run._replace(outcome=_OUTDATED)
    return results


def _not_run(check: Check, runs: dict[str, Result]) -> Result:
    """Return the row of a check that has not run, which says whether it has to."""
    if check.after_failed:
        reason = f"it only follows a failed `{check.after_failed}` run"
        return Result(check.command, _NOT_RUN + reason)
    if check.follows_up:
        earlier = [runs[name] for name in check.follows_up if name in runs]
        if not any(run.outcome == _PASSED and _has_changed(check, run.commit) for run in earlier):
            return Result(check.command, f"{_NOT_RUN}no change has followed the long run of seeds")
    return Result(check.command, _DUE)


def _record(results: dict[str, Result]) -> None:
    """Rewrite the generated part of this version's section of the page."""
    report = _report(results)
    page = PAGE.read_text()
    if _START not in page:
        page = page.replace("\n## ", f"\n## {VERSION}\n\n{_START}{_END}\n## ", 1)
    before = page.partition(_START)[0]
    after = page.partition(_END)[2]
    PAGE.write_text(f"{before}{_START}\n{report}\n\n{_END}{after}")


def _report(results: dict[str, Result]) -> str:
    rows = ["| check | command | outcome | commit | date | minutes |", "|---|---|---|---|---|--:|"]
    for name, (command, *cells) in results.items():
        rows.append(f"| {name} | `{command}` | {' | '.join(cells)} |")
    return "\n".join([_verdict(results), "", *rows])


def _verdict(results: dict[str, Result]) -> str:
    """Return the section's first line, which names every check that has not passed."""
    groups: dict[str, list[str]] = {}
    for name, result in results.items():
        outcome = "not required, and not run" if _is_exempt(result) else result.outcome
        label = outcome.removeprefix(_NOT_RUN).strip("*")
        groups.setdefault(label, []).append(f"`{name}`")
    passed = len(groups.pop(_PASSED, []))
    required = sum(not _is_exempt(result) for result in results.values())
    share = f"All {required}" if passed == required else f"Only {passed} of the {required}"
    lists = (f"{label.capitalize()}: {', '.join(names)}." for label, names in groups.items())
    return " ".join([f"**{share} required checks passed.**", *lists])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], CHECKS, Machine()))
