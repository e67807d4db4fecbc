"""Run the long checks of a release, and write their results to docs/release-checks.md.

Without arguments, run every check that the page doesn't list as passed for this version. A second
run resumes the first, in any clone. Named checks run even if they have passed. A failure doesn't
stop the others. Its output and the services' logs are kept in a folder of their own.
Exits with 0 if every selected check has passed.
"""

import argparse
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
"""Holds the output of each check."""
_START: Final = f"<!-- results of {VERSION} -->\n"
_END: Final = f"<!-- end of {VERSION} -->\n"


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
    "liveness": 'make liveness OPTIONS="--delay-ms 2"',
    "stale-reads": 'make stale-reads OPTIONS="--delay-ms 2"',
    "soak-control": 'make chaos OPTIONS="--minutes 15 --every 100 --seconds 80 --faults control"',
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
        names = [name for name, result in _results().items() if result.outcome != "passed"]
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name in names:
        _run(name)
    return 0 if all(_results()[name].outcome == "passed" for name in names) else 1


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


def _results() -> dict[str, Result]:
    """Read every check's result from this version's table."""
    results = dict.fromkeys(CHECKS, Result())
    section = PAGE.read_text().partition(_START)[2].partition(_END)[0]
    for line in section.splitlines():
        match [cell.strip() for cell in line.strip("|").split("|")]:
            case [name, _command, *cells] if name in CHECKS:
                results[name] = Result(*cells)
    return results


def _record(name: str, result: Result) -> None:
    """Rewrite the generated part of this version's section of the page, with a new result."""
    report = _report(_results() | {name: result})
    page = PAGE.read_text()
    if _START not in page:
        page = page.replace("\n## ", f"\n## {VERSION}\n\n{_START}{_END}\n## ", 1)
    before = page.partition(_START)[0]
    after = page.partition(_END)[2]
    PAGE.write_text(f"{before}{_START}\n{report}\n\n{_END}{after}")


def _report(results: dict[str, Result]) -> str:
    rows = ["| check | command | outcome | commit | date | minutes |", "|---|---|---|---|---|--:|"]
    for name, command in CHECKS.items():
        rows.append(f"| {name} | `{command}` | {' | '.join(results[name])} |")
    return "\n".join([_verdict(results), "", *rows])


def _verdict(results: dict[str, Result]) -> str:
    """Return the section's first line, which names every check that has not passed."""
    others: dict[str, list[str]] = {}
    for name, result in results.items():
        outcome = result.outcome.strip("*")
        if outcome != "passed":
            others.setdefault(outcome, []).append(f"`{name}`")
    if not others:
        return f"**All {len(CHECKS)} checks passed.**"
    passed = len(CHECKS) - sum(map(len, others.values()))
    lists = (f"{outcome.capitalize()}: {', '.join(names)}." for outcome, names in others.items())
    return f"**Only {passed} of the {len(CHECKS)} checks passed.** {' '.join(lists)}"


if __name__ == "__main__":
    sys.exit(main())
