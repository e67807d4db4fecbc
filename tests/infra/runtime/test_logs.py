"""The formats of the log, and what never reaches it."""

import json
import logging
import subprocess
import sys
import time
from datetime import datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from infra.runtime.logs import LogFormatter, message_of
from tests.system.commands import environment


def formatted(text: str, *, is_json: bool) -> str:
    """Format a record that has the text as its message, in its exception and in a field."""
    error = ValueError(text)
    record = logging.makeLogRecord(
        {"msg": text, "exc_info": (ValueError, error, None), "fields": {"peer": text}}
    )
    record.name, record.levelname = "test", "INFO"
    return LogFormatter("proxy", is_json=is_json).format(record)


@given(st.text(st.sampled_from('a "\\\n\r\x1b\x0b\x85\u2028\ud800') | st.characters()))
def test_no_text_can_forge_a_line(text: str) -> None:
    (line,) = formatted(text, is_json=True).splitlines()
    assert line.isascii()
    assert json.loads(line)["service"] == "proxy"
    _, *others = formatted(text, is_json=False).splitlines()
    assert all(each.startswith("    ") for each in others)
    assert "\x1b" not in formatted(text, is_json=False)


@pytest.mark.parametrize("is_json", [True, False])
@pytest.mark.parametrize(
    "text",
    [
        "KeyError('ewk_1a2b_hunter2')",
        "bearer.eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhIn0.hunter2",
        "nats://writer:hunter2@a:4222,tls://writer:hunter2@b:4222",
    ],
)
def test_credentials_are_redacted_wherever_they_appear(text: str, *, is_json: bool) -> None:
    line = formatted(text, is_json=is_json)
    assert "hunter2" not in line
    assert "[redacted]" in line


def test_the_supervisor_quotes_only_the_message_of_a_json_line() -> None:
    assert message_of(formatted("Free up space.", is_json=True)) == "Free up space."
    assert [message_of(each) for each in ("[INF] ready", "7", "{}")] == ["[INF] ready", "7", "{}"]


NOISY_SERVICE = """
import logging, warnings
from infra.runtime.logs import name_process
from infra.runtime.process import FatalError, run_service

class Leaky:
    def __del__(self): raise KeyError("in a finalizer")

async def serve(stop):
    name_process("writer-1")
    warnings.warn("deprecated")
    logging.getLogger("library").error("two\\nlines")
    Leaky()
    raise FatalError("Free up space.")

run_service("writer", serve)
"""


@pytest.mark.slow
def test_warnings_libraries_uncaught_exceptions_and_fatal_errors_are_json_too() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", NOISY_SERVICE],
        env=environment(EWALLET_LOG_FORMAT="json"),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    _, warning, library, finalizer, fatal = map(json.loads, ended.stderr.splitlines())
    assert "deprecated" in warning["message"]
    assert (library["logger"], library["message"]) == ("library", "two\nlines")
    assert "in a finalizer" in finalizer["exception"]
    assert datetime.fromisoformat(fatal.pop("time")).tzname() == "UTC"
    assert fatal == {
        "level": "critical",
        "service": "writer",
        "process": "writer-1",
        "logger": "infra.runtime.logs",
        "message": "Free up space.",
    }
    assert ended.returncode == 78


@pytest.mark.slow
def test_a_fatal_error_is_the_last_line_although_a_stall_has_filled_the_queue() -> None:
    script = """
import logging
from infra.runtime.logs import report_fatal, set_up_logs

set_up_logs("writer", "json")
for _ in range(12_000):
    logging.info("waiting")
print("full", flush=True)
report_fatal("writer", "the reason", "json")
"""
    command = [sys.executable, "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        time.sleep(0.2)  # the stall outlasts the error
        _, log = process.communicate()
    assert b"the reason" in log.splitlines()[-1]
