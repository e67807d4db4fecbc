"""`make release-check` runs the checks that are due, and its page says which did not run."""

import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from tests.support.prerequisites import Prerequisite, installed

pytestmark = pytest.mark.slow

ROOT: Final = Path(__file__).parents[1]
FILES: Final = {
    "docs/release-checks.md": "# Release checks\n\n## 9.8.0\n",
    "pyproject.toml": '[project]\nversion = "9.9.0"\n',
    ".gitignore": ".release-check\ncalls\n*.fails\n",
    "Makefile": ".DEFAULT:\n\techo $@ $(OPTIONS) >>calls; test ! -e $@.fails\n",
}
"""A project whose targets note their calls, and fail on request."""
NAMES: Final = ("liveness", "soak", "soak-control", "kubernetes", "cost")
"""A check of each kind."""
SHORT_LIVENESS: Final = "liveness --delay-ms 2 --liveness 10"


def git(*arguments: str | Path) -> str:
    identity = ("-c", "user.name=test", "-c", "user.email=test@example.com")
    return subprocess.check_output(["git", *identity, *arguments], text=True).strip()


def commit(files: dict[str, str]) -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    git("add", "--all")
    git("commit", "--no-gpg-sign", "--message=change")


def page() -> str:
    return Path("docs/release-checks.md").read_text()


class Release:
    """A project in the current folder, unchanged since its previous release."""

    def __init__(self) -> None:
        git("init")
        commit(FILES)
        self.previous = git("rev-parse", "HEAD")
        script = runpy.run_path(str(ROOT / ".ci" / "release_check.py"))
        self.checks = script["CHECKS"]
        self._main = script["main"]

    def check(self, *arguments: str, **needs: list[Prerequisite]) -> tuple[int, list[str]]:
        """Return the exit status and the calls of make. Checks have only the given `needs`."""
        shutil.rmtree(".release-check", ignore_errors=True)  # another clone has only the page
        Path("calls").write_text("")
        checks = {name: self.checks[name]._replace(needs=needs.get(name, ())) for name in NAMES}
        status = self._main(arguments, checks, self.previous)
        return status, Path("calls").read_text().splitlines()


@pytest.fixture
def release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Release:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    for inherited in ("GIT_DIR", "GIT_INDEX_FILE"):
        monkeypatch.delenv(inherited, raising=False)
    return Release()


def test_a_check_of_an_unchanged_subject_is_shortened_or_listed_as_not_run(
    release: Release,
) -> None:
    commit({"deploy/helm/ewallet/Chart.yaml": "version: 9.9.0"})
    assert release.check("--dry-run") == (0, [])
    assert release.check() == (0, [SHORT_LIVENESS, "chaos", "cost"])
    assert "**All 3 required checks passed.** Not required, and not run: `soak-control`," in page()
    assert f"`make k8s` | not run: its subject is unchanged since {release.previous[:8]}" in page()
    assert '--liveness 10"` | passed' in page()
    assert release.check() == (0, [])


@pytest.mark.parametrize(
    ("path", "call"),
    [
        ("writer/leadership/election.py", "liveness --delay-ms 2"),
        ("deploy/helm/ewallet/values.yaml", "k8s"),
    ],
)
def test_a_check_runs_in_full_once_after_each_change_to_its_subject(
    release: Release, path: str, call: str
) -> None:
    release.check()
    for text in ("a feature", "a fix"):
        commit({path: text})
        assert release.check() == (0, [call])
        assert release.check() == (0, [])


def test_a_pass_no_longer_counts_once_its_subject_has_changed(release: Release) -> None:
    release.check()
    commit({"writer/leadership/election.py": "a late fix"})
    release.check("cost")
    assert "**Only 2 of the 3 required checks passed.** Outdated: `liveness`." in page()
    assert release.check() == (0, ["liveness --delay-ms 2"])


def test_the_callers_variables_neither_shorten_a_check_nor_hide_its_failure(
    release: Release, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OPTIONS", "mix")
    monkeypatch.setenv("MAKEFLAGS", "--ignore-errors")
    Path("cost.fails").touch()
    assert release.check("cost") == (1, ["cost"])


def test_a_pass_with_uncommitted_changes_does_not_vouch_for_a_subject(release: Release) -> None:
    Path("uncommitted").touch()
    assert release.check("kubernetes") == (0, ["k8s"])
    assert "k8s" in release.check()[1]


def test_a_failed_soak_test_gets_its_control_stops_nothing_and_stays_due(release: Release) -> None:
    Path("chaos.fails").touch()
    status, (_, soak, control, last) = release.check()
    assert (status, soak, last) == (1, "chaos", "cost")
    assert control.endswith("--faults control")
    Path("chaos.fails").unlink()
    assert release.check() == (0, [soak, control])


def test_a_releases_section_begins_with_the_checks_that_failed_or_did_not_run(
    release: Release,
) -> None:
    Path("cost.fails").touch()
    release.check("soak")
    release.check("cost")
    assert page().partition("<!-- results of 9.9.0 -->")[2].strip().splitlines()[0] == (
        "**Only 1 of the 3 required checks passed.** Still due: `liveness`."
        " Not required, and not run: `soak-control`, `kubernetes`. Failed: `cost`."
    )


def test_every_missing_prerequisite_of_the_selected_checks_is_reported_before_any_runs(
    release: Release, capsys: pytest.CaptureFixture[str]
) -> None:
    shared, own, unused = (installed(f"absent-{name}", name) for name in ("a", "b", "c"))
    present = installed("git", "git")
    assert release.check(soak=[shared, present], cost=[shared, own], kubernetes=[unused]) == (2, [])
    assert capsys.readouterr().out.split("\n\n")[2:-1] == [
        "For cost, soak:\n  absent-a is not on PATH. On Debian, run `apt install a`.",
        "For cost:\n  absent-b is not on PATH. On Debian, run `apt install b`.",
    ]


def test_every_subject_names_files_that_exist(release: Release) -> None:
    """After a file was renamed, its checks would otherwise miss later changes."""
    paths = {path.removeprefix(":!") for each in release.checks.values() for path in each.subject}
    assert [path for path in paths if not any(ROOT.glob(path))] == []
