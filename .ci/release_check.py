"""Run the long checks of a release, and write their results to docs/release-checks.md.

Without arguments, run every check that is due: see "Making a release" in CONTRIBUTING.md. A second
run resumes the first, in any clone. Named checks run even if they are not due. A failure doesn't
stop the others. Its output and the services' logs are kept in a folder of their own.
Exits with 0 if every selected check has passed, and with 1 if not. If a prerequisite of one is
missing, runs none, and exits with 2.
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import textwrap
import time
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

# With PYTHONPATH, the previous release that some checks run would import this one's code.
sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.k8s.prerequisites import kubernetes
from tests.support import prerequisites
from tests.support.prerequisites import Prerequisite, fetched, installed
from tests.support.previous_release import PREVIOUS_COMMIT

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
"""It passed, but its subject has changed since."""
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
    """A command, what it needs, and when it runs. By default, it runs for every release."""

    command: str
    needs: tuple[Prerequisite, ...] = ()
    subject: tuple[str, ...] = ()
    """Git pathspecs. If there are any, `command` runs only after they change."""
    short_command: str = ""
    """Runs instead if the subject is unchanged."""
    after_failed: str = ""
    """The name of an earlier check. This one runs only if that fails."""


# --- the checks ---

_FIRST_SEED: Final = int(VERSION.replace(".", "")) * 10_000
"""Each release gets fresh seeds."""
_SEEDS_PER_CHECK: Final = 250
"""A check can't resume, and 1,000 seeds take hours, so they run as four checks."""

_NODE: Final = (fetched("node"), fetched("npm"))
_S3: Final = fetched("weed")
_WRK: Final = installed("wrk", "wrk")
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
_PHASES: Final = {
    "nightly": (_CURL, prerequisites.previous_release),
    "browser": (prerequisites.chromium, fetched("nginx")),
    "s3": (_S3,),
    "nginx": (fetched("nginx"),),
    "chart": (fetched("helm"),),
    "monitoring": (fetched("prometheus"), fetched("promtool")),
    "go-java": (fetched("go"), fetched("java"), fetched("mvn")),
    "packages": (*_NODE, _CURL, fetched("helm"), fetched("actionlint")),
    "container": (
        prerequisites.phase_images,
        _S3,
        _CURL,
        installed("openssl", "openssl"),
        installed("systemd-analyze", "systemd"),
    ),
    "cluster": (prerequisites.phase_images, _S3, _CURL, prerequisites.previous_release),
}
"""The phases of `.ci/run` beyond the gate, with what they need."""

_NATS_SERVER: Final = ("Dockerfile", "ewallet/nats", "ewallet/watchdog")
"""Its release, its settings and its supervision."""
_FAILOVER: Final = (
    *_NATS_SERVER,
    "infra/broker/nats",
    "infra/runtime/connection.py",
    "writer/core/fencing.py",
    "writer/leadership",
    "writer/service/leader.py",
    "writer/service/partition_writer.py",
    "writer/service/standby.py",
)
_READS: Final = (
    "infra/broker/committed_end.py",
    "proxy/gateway/readers.py",
    "reader/queries/read_index.py",
    "writer/service/read_lease.py",
)
_COMMITS: Final = ("infra/broker/nats", "writer/service/group_commit.py")
_BATCHES: Final = (
    *_COMMITS,
    "contracts/messages",
    "contracts/slot_map.py",
    "proxy/gateway/batches",
    "proxy/requests",
    "reader/core",
    "reader/service",
    "writer/core",
    "writer/service",
)
_STORAGE: Final = ("ewallet/backup", "infra/backup", "infra/storage")

CHECKS: Final = {
    "gate": Check(
        ".ci/run",
        (
            *_FIREWALL,
            *_NODE,
            _CURL,
            fetched("nginx"),
            prerequisites.phase_images,
            prerequisites.postgresql,
        ),
    ),
    **{phase: Check(f".ci/run {phase}", needs) for phase, needs in _PHASES.items()},
    **{
        f"seeds-{number}": Check(f"make sim SEEDS={_SEEDS_PER_CHECK} SEED_START={first}")
        for number, first in enumerate(range(_FIRST_SEED, _FIRST_SEED + 1000, _SEEDS_PER_CHECK), 1)
    },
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
    ),
    "availability": Check(
        'make availability OPTIONS="--trials 1"',
        _HOSTS,
        subject=(*_FAILOVER, "deploy/entry.cfg", "docker-compose.yml", "proxy/gateway/outages.py"),
    ),
    "liveness": Check(
        'make liveness OPTIONS="--delay-ms 2"',
        (*_HOSTS, *_DELAY),
        subject=(*_FAILOVER, *_READS),
        short_command='make liveness OPTIONS="--delay-ms 2 --liveness 10"',
    ),
    "stale-reads": Check(
        'make stale-reads OPTIONS="--delay-ms 2"',
        (*_HOSTS, *_DELAY, installed("strace", "strace")),
        subject=(*_FAILOVER, *_READS),
        short_command='make stale-reads OPTIONS="--delay-ms 2 --trials 3"',
    ),
    "soak": Check("make chaos", (*_HOSTS, _S3)),
    "soak-control": Check(
        'make chaos OPTIONS="--minutes 15 --every 100 --seconds 80 --faults control"',
        (*_HOSTS, _S3),
        after_failed="soak",
    ),
    "churn": Check(
        "make churn",
        subject=(
            "infra/runtime/process.py",
            "proxy/access",
            "proxy/http",
            "proxy/live",
            "requirements/base.txt",  # aiohttp and uvloop hold most of a connection's state
            ":!proxy/http/endpoints",
        ),
    ),
    "kubernetes": Check(
        "make k8s",
        (prerequisites.images, prerequisites.previous_release, _S3, fetched("helm"), kubernetes),
        subject=(
            *_NATS_SERVER,
            "infra/runtime/cluster_version.py",
            "deploy/helm",
            ":!deploy/helm/ewallet/Chart.yaml",  # every release changes its version
        ),
    ),
    "cost": Check("make cost", (fetched("valgrind"),)),
    "bench": Check("make bench", (_WRK, prerequisites.postgresql)),
    "cluster-cost": Check(
        "make cluster-cost",
        (
            *_FIREWALL,
            *_DELAY,
            _WRK,
            installed("ip", "iproute2"),
            prerequisites.perf,
            prerequisites.previous_release,
        ),
        subject=(*_NATS_SERVER, *_COMMITS, *_READS, "bench/cluster.py", "bench/zones.py"),
    ),
    "scale": Check(
        "make scale", (_WRK, prerequisites.cpu_quotas), subject=(*_BATCHES, "bench/scale.py")
    ),
    "aged": Check(
        "make aged",
        (prerequisites.disk_space,),
        subject=(
            *_STORAGE,
            "ewallet/audit",
            "ewallet/history",
            "ewallet/restore",
            "infra/recovery",
            "reader",
            "writer/core/snapshot.py",
            "writer/service/snapshots.py",
            "bench/history.py",
            "bench/recovery.py",
        ),
    ),
    "million": Check(
        "make million-all",
        (prerequisites.room_for_the_million,),
        subject=(*_BATCHES, *_STORAGE, "bench/million", "bench/reports/million.py"),
    ),
    "group": Check(
        "make group",
        (prerequisites.disk_space,),
        subject=(*_BATCHES, *_STORAGE, "bench/group", "bench/reports/group.py"),
    ),
}


# --- selecting and running them ---


def main(arguments: list[str], checks: dict[str, Check], previous: str) -> int:
    """Run the selected checks, and return the exit status. `previous` is a release's commit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", help=f"any of {', '.join(checks)}")
    parser.add_argument("--dry-run", action="store_true", help="stop after the prerequisites")
    options = parser.parse_args(arguments)
    if unknown := set(options.checks) - set(checks):
        parser.error(f"there is no check {min(unknown)}")
    results = _results(checks, previous)
    names = options.checks or [name for name in checks if _is_due(results[name])]
    for name, check in checks.items():
        plan = f"to run: {_command(check, previous)}" if name in names else results[name].outcome
        print(f"{name:13} {plan.replace('*', '')}")
    if not _has_prerequisites({name: checks[name] for name in names}):
        return 2
    if options.dry_run:
        return 0
    failed: set[str] = set()
    for name, check in checks.items():
        if name in names or check.after_failed in failed:
            outcome = _run(name, checks, previous)
            if outcome != _PASSED:
                failed.add(name)
    return 1 if failed else 0


def _is_due(result: Result) -> bool:
    return result.outcome != _PASSED and not _is_exempt(result)


def _is_exempt(result: Result) -> bool:
    return result.outcome.startswith(_NOT_RUN) and result.outcome != _DUE


def _command(check: Check, previous: str) -> str:
    if check.short_command and not _has_changed(check.subject, previous):
        return check.short_command
    return check.command


def _has_changed(subject: tuple[str, ...], commit: str) -> bool:
    """Compare the working tree with a commit. One that is unknown or "modified" differs."""
    if not subject:
        return False
    command = ["git", "diff", "--quiet", commit, "--", *subject]
    return subprocess.run(command, capture_output=True, check=False).returncode != 0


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


def _run(name: str, checks: dict[str, Check], previous: str) -> str:
    """Run a check, record its result, and return its outcome."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    log = FOLDER / f"{name}.log"
    print(f"{name}: running, with its output in {log}", flush=True)
    command = _command(checks[name], previous)
    result = Result(command, _UNFINISHED, _commit(), f"{datetime.now(UTC):%Y-%m-%d}")
    began_unix_s = time.time()
    _record(_results(checks, previous) | {name: result})  # stands if this process is killed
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
    _record(_results(checks, previous) | {name: result})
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
    changes = subprocess.check_output(["git", "status", "--porcelain", ":!docs", ":!README.md"])
    return f"{commit}, modified" if changes else commit


# --- the page ---


def _results(checks: dict[str, Check], previous: str) -> dict[str, Result]:
    """Return every check's row: its run in this version's table, or why it has none."""
    runs = {}
    section = PAGE.read_text().partition(_START)[2].partition(_END)[0]
    for line in section.splitlines():
        match [cell.strip(" `") for cell in line.strip("|").split("|")]:
            case [name, command, outcome, *cells] if not outcome.startswith(_NOT_RUN):
                runs[name] = Result(command, outcome, *cells)
    results = {}
    for name, check in checks.items():
        result = runs.get(name) or _not_run(check, previous)
        if result.outcome == _PASSED and _has_changed(check.subject, result.commit):
            result = result._replace(outcome=_OUTDATED)
        results[name] = result
    return results


def _not_run(check: Check, previous: str) -> Result:
    if check.after_failed:
        return Result(
            check.command, f"{_NOT_RUN}it only follows a failed `{check.after_failed}` run"
        )
    is_optional = check.subject and not check.short_command
    if is_optional and not _has_changed(check.subject, previous):
        return Result(check.command, f"{_NOT_RUN}its subject is unchanged since {previous[:8]}")
    return Result(_command(check, previous), _DUE)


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
    sys.exit(main(sys.argv[1:], CHECKS, PREVIOUS_COMMIT))
