"""The pytest fixture of the guide "Testing your application" works as printed."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.system.commands import COMMAND_S_MAX, environment

GUIDE = Path(__file__).parents[2] / "docs" / "guide" / "testing.md"
HUNDRED_TESTS = """

@pytest.mark.parametrize("number", range(100))
def test_a_large_suite_does_not_run_out_of_time(wallet, start, accounts, number):
    assert start.year == 2000
"""


@pytest.mark.server
@pytest.mark.slow
@pytest.mark.parametrize(
    "more", ["", pytest.param(HUNDRED_TESTS, marks=pytest.mark.nightly)], ids=["guide", "large"]
)
def test_the_fixture_starts_a_wallet_moves_its_clock_and_stops_it(
    more: str, tmp_path: Path
) -> None:
    code = "\n\n".join(re.findall(r"(?s)```python\n(.*?)```", GUIDE.read_text()))
    (tmp_path / "test_checkout.py").write_text(code + more)
    program = str(Path(sys.executable).with_name("ewallet"))
    subprocess.run(
        [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'temp'}"],
        cwd=tmp_path,
        env=environment(
            WALLET_COMMAND=program, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_ADDOPTS=""
        ),
        timeout=COMMAND_S_MAX,
        check=True,
    )
