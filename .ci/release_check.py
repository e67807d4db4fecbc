"""Run the long checks of a release, and write their results to docs/release-checks.md.

Without arguments, run every check that has not passed for this version, so that a second run
resumes the first. Named checks run even if they have passed. A failure doesn't stop the others,
and its output and the services' logs are kept in a folder that no later run overwrites.
Exits with 0 if every selected check has passed.
"""

import argparse
import json
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

PAGE: Final = Path("docs/release-checks.md")
VERSION: Final = tomllib.loads(Path("pyproject.toml").read_text())["project"]["version"]
FOLDER: Final = Path(".release-check", VERSION)
"""Holds the result and the output of each check."""


class Result(NamedTuple):
    """A check's row on the page."""

    outcome: str = "not run"
    commit: str = ""
    date: str = ""
    minutes: str = ""


_FIRST_SEED: Final = int(VERSION.replace(".", "")) * 10_000
"""Each release gets fresh seeds."""
_PHASES: Final = (
    "nightly",
    "browser",
    "s3",
    "nginx",
    "chart",
    "monitoring",
    "go-java",
    "packages",
    "container",
    "cluster",
)
CHECKS: Final = {
    "gate": ".ci/run",
    **{phase: f".ci/run {phase}" for phase in _PHASES},
    "seeds": f"make sim SEEDS=1000 SEED_START={_FIRST_SEED}",
    "availability": 'make availability OPTIONS="--trials 1"',
    "liveness": "make liveness",
    "stale-reads": "make stale-reads",
    "soak-control": 'make chaos OPTIONS="--minutes 15 --faults"',
    "soak": "make chaos",
    "kubernetes": "make k8s",
    "cost": "make cost",
    "bench": "make bench",
    "cluster-cost": "make cluster-cost",
    "scale": "make scale",
    "aged": "make aged",
}


def main() -> int:
    """Run the checks that the command line selects, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", help=f"any of {', '.join(CHECKS)}")
    names = parser.parse_args().checks
    if unknown := set(names) - set(CHECKS):
        parser.error(f"there is no check {min(unknown)}")
    if not names:
        names = [name for name in CHECKS if _result(name).outcome != "passed"]
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name in names:
        _run(name)
    return 0 if all(_result(name).outcome == "passed" for name in names) else 1


def _run(name: str) -> None:
    log = FOLDER / f"{name}.log"
    print(f"{name}: running, with its output in {log}", flush=True)
    result = Result("**unfinished**", _commit(), f"{datetime.now(UTC):%Y-%m-%d}")
    began_unix_s = time.time()
    with log.open("w") as output:
        _record(name, result)  # stands if this process is killed
        command = shlex.split(CHECKS[name])
        run = subprocess.run(command, stdout=output, stderr=subprocess.STDOUT, check=False)
    outcome = "passed" if run.returncode == 0 else "**failed**"
    minutes = (time.time() - began_unix_s) / 60
    _record(name, result._replace(outcome=outcome, minutes=f"{minutes:.1f}"))
    print(f"{name}: {outcome.strip('*')}", flush=True)
    if run.returncode != 0:
        _keep_logs(name, log, began_unix_s)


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


def _result(name: str) -> Result:
    path = FOLDER / f"{name}.json"
    return Result(**json.loads(path.read_text())) if path.exists() else Result()


def _record(name: str, result: Result) -> None:
    """Store a result, and rewrite the generated part of this version's section of the page."""
    (FOLDER / f"{name}.json").write_text(json.dumps(result._asdict()))
    start = f"<!-- results of {VERSION} -->\n"
    end = f"<!-- end of {VERSION} -->\n"
    page = PAGE.read_text()
    if start not in page:
        page = page.replace("\n## ", f"\n## {VERSION}\n\n{start}{end}\n## ", 1)
    before = page.partition(start)[0]
    after = page.partition(end)[2]
    PAGE.write_text(f"{before}{start}\n{_report()}\n\n{end}{after}")


def _report() -> str:
    rows = ["| check | command | outcome | commit | date | minutes |", "|---|---|---|---|---|--:|"]
    for name, command in CHECKS.items():
        rows.append(f"| {name} | `{command}` | {' | '.join(_result(name))} |")
    return "\n".join([_verdict(), "", *rows])


def _verdict() -> str:
    """Return the section's first line, which names every check that has not passed."""
    others: dict[str, list[str]] = {}
    for name in CHECKS:
        outcome = _result(name).outcome.strip("*")
        if outcome != "passed":
            others.setdefault(outcome, []).append(f"`{name}`")
    if not others:
        return f"**All {len(CHECKS)} checks passed.**"
    passed = len(CHECKS) - sum(map(len, others.values()))
    lists = (f"{outcome.capitalize()}: {', '.join(names)}." for outcome, names in others.items())
    return f"**Only {passed} of the {len(CHECKS)} checks passed.** {' '.join(lists)}"


if __name__ == "__main__":
    sys.exit(main())
