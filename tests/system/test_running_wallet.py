"""Everything that users do with a running wallet. All tests here share one wallet."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from typing import Any, Final

import pytest
from click.testing import CliRunner, Result

from contracts.slot_map import SlotMap
from contracts.timestamps import format_timestamp
from ewallet.cli.main import main
from rig.polling import until
from rig.wallet import STOP_S_MAX
from tests.system.commands import environment
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.xdist_group("running wallet"), pytest.mark.slow]

ROOT: Final = Path(__file__).parents[2]
RUN_S_MAX: Final = 360.0
"""Hang guard."""
SCHEMATHESIS: Final = Path(sys.executable).parent / "schemathesis"
CHECKS: Final = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "negative_data_rejection",
    "unsupported_method",
    "allow_header_conformance",
)
SETTINGS: Final = """
[[operations]]
include-name = ["POST /wallet/transfers", "POST /wallet/accounts"]
phases.examples.enabled = false # it can't write lines of JSON
generation.mode = "positive" # wrong items are rejected one by one, in a 200
# A link between operations may put a wrong value into an item in any mode.
checks.negative_data_rejection.expected-statuses = ["200", "4xx", "5xx"]

[[operations]]
include-path-regex = "/coalesced$"
enabled = false # they take only lines of JSON
"""
SYSTEMATIC_PHASES: Final = ("Examples", "Coverage")
RANDOM_PHASES: Final = ("Fuzzing", "Stateful")


def ewallet(wallet: Stack, line: str) -> Result:
    """Run an `ewallet` command in this process, without the EWALLET_* variables of the tester."""
    forgotten = {name: None for name in os.environ if "EWALLET" in name}
    return CliRunner().invoke(main, line.split(), env={**forgotten, "EWALLET_URL": wallet.url})


def output_of(wallet: Stack, line: str) -> str:
    """Run a command that must succeed, and return its output."""
    result = ewallet(wallet, line)
    assert result.exit_code == 0, result.output
    return result.stdout


def document(wallet: Stack, line: str) -> Any:
    """Run a command with --json, and return the document."""
    return json.loads(output_of(wallet, f"{line} --json"))


def process_environment(wallet: Stack) -> dict[str, str]:
    return environment(EWALLET_URL=wallet.url, PYTHONUNBUFFERED="1")


def test_commands_show_what_the_wallet_knows(wallet: Stack) -> None:
    slots = SlotMap(2)
    home = slots.partition_of("bank")
    payee = next(f"u-{n}" for n in range(20) if slots.partition_of(f"u-{n}") == home)
    far = next(f"u-{n}" for n in range(20) if slots.partition_of(f"u-{n}") != home)
    for account_id in (payee, far):
        output_of(wallet, f"accounts open {account_id} --currency USD")
    document(wallet, "accounts open bank --currency USD --overdraft-limit 1000.00")
    before = document(wallet, f"balance {payee}")
    output = ewallet(wallet, f"transfer bank {payee} 2.50 USD --transaction-id t1")
    assert f"completed: 2.50 USD from bank to {payee}, bank's new balance -2.50" in output.stdout
    assert re.search(rf"{payee} +USD +2\.50", output_of(wallet, f"balance {payee}"))
    assert re.search(rf"-2\.50 +-2\.50 +transfer +{payee} ", output_of(wallet, "entries bank"))
    assert document(wallet, f"balance {payee} --sequence {before['sequence']}") == before
    assert document(wallet, f"balance {payee} --at {before['as_of']}")["balance"] == "0.00"
    totals = document(wallet, "totals")
    shown = output_of(wallet, f"totals --at {totals['at']}")
    assert re.search(rf"USD +([0-9.]+) +-\1 +0\.00 +{totals['at']}", shown)
    assert re.search(r"bank +USD +-2\.50", output_of(wallet, f"accounts list --at {totals['at']}"))
    # A status may be 300 ms old or lack a process that responded late. A listing is linearizable.
    accounts = _listed_count(wallet)
    until(
        lambda: json.loads(ewallet(wallet, "status --json").stdout),
        lambda status: _account_count(status) == accounts,
    )
    status = until(lambda: ewallet(wallet, "status"), lambda ended: ended.exit_code == 0).stdout
    assert len(status.splitlines()) == 10
    assert re.search(r"^0-1 +writer-\w+ +reader-", status, re.MULTILINE)
    assert re.search(r"^c0 +writer-", status, re.MULTILINE)
    transfer = f"transfer bank {far} 1.00 USD --transaction-id t9 --coordination tcc"
    assert document(wallet, transfer)["coordination"] == "tcc"
    steps = output_of(wallet, "transfers show bank t9")
    names = re.findall(r"^[a-z]+_[a-z]+", steps, re.MULTILINE)
    assert set(names[:2]) == {"try_debit", "try_credit"}, "both branches are tried concurrently"
    assert document(wallet, "transfers unfinished")["count"] == 0
    rejected = ewallet(wallet, f"transfer {payee} bank 99.00 USD --transaction-id t2")
    assert rejected.exit_code == 1
    assert "(insufficient_funds)" in rejected.stderr


def test_accounts_are_changed_and_found_with_their_transfers(wallet: Stack) -> None:
    output_of(wallet, "accounts open till --currency USD --overdraft-limit 100.00 --owner shop-app")
    output_of(wallet, "accounts open guest --currency USD")
    pay = "transfer till guest 2.50 USD --transaction-id"
    output_of(wallet, f"{pay} cup-1 --reference Coffee:1")
    changed = document(wallet, "accounts change guest --status frozen --owner shop-app")
    assert (changed["status"], changed["owner"]) == ("frozen", "shop-app")
    rejected = ewallet(wallet, "transfer guest till 1.00 USD --transaction-id t3")
    assert "(from_account_not_open)" in rejected.stderr
    output_of(wallet, f"{pay} cup-2 --reference Coffee:2")
    listed = document(wallet, "accounts list --owner shop-app")
    assert [each["account_id"] for each in listed["accounts"]] == ["guest", "till"]
    newest = document(wallet, "transfers list --limit 2")
    assert [each["reference"] for each in newest["transfers"]] == ["Coffee:2", ""]
    older = output_of(wallet, f"transfers list --limit 1 --page-token {newest['next_page_token']}")
    assert "Coffee:1" in older
    second, first = document(wallet, "entries guest")["entries"]
    assert document(wallet, f"entries guest --until {first['at']}")["entries"] == [first]
    assert document(wallet, f"entries guest --from {second['at']}")["entries"] == [second]
    statement = output_of(wallet, f"statement guest --from {second['at']}").splitlines()
    assert [line.split(",")[1:4] for line in statement[1:]] == [
        ["opening_balance", "", "2.50"],
        ["transfer", "2.50", "5.00"],
        ["closing_balance", "", "5.00"],
    ]
    assert "(account_in_use)" in ewallet(wallet, "accounts change guest --status closed").stderr


def test_commands_place_capture_and_void_holds_and_make_transactions(wallet: Stack) -> None:
    output_of(wallet, "accounts open rider --currency USD --overdraft-limit 50.00")
    for account_id in ("driver", "platform"):
        output_of(wallet, f"accounts open {account_id} --currency USD")
    for hold_id in ("r1", "r2", "r3"):
        assert re.search(
            rf"{hold_id} +open +10\.00", output_of(wallet, f"holds place rider {hold_id} 10")
        )
    fare = "transaction --leg rider driver 8.00 USD --leg driver platform"
    rejected = ewallet(wallet, f"{fare} 9.00 USD --hold-id r1 --transaction-id t4")
    assert re.search(r"transfers\[1\]: .*\(insufficient_funds\)", rejected.stderr)
    paid = output_of(wallet, f"{fare} 1.00 USD --hold-id r1 --transaction-id fare --reference Ride")
    assert paid.startswith("completed: 2 transfers, hold r1")
    assert output_of(wallet, "transfers show rider fare") == paid
    for shown in (paid, output_of(wallet, "transfers list --limit 2")):
        assert re.search(r"driver +platform +1\.00 +USD .*Ride", shown)
    assert re.search(r"r1 +captured .* 8\.00 +fare", output_of(wallet, "holds show rider r1"))
    assert "hold r2, rider's new balance -10.00" in output_of(
        wallet, "transfer rider driver 2 USD --hold-id r2 --transaction-id t5"
    )
    assert re.findall(r"r\d(?= +open)", output_of(wallet, "holds list rider")) == ["r3"]
    assert document(wallet, "holds void rider r3")["status"] == "voided"
    assert "(hold_captured)" in ewallet(wallet, "holds void rider r1").stderr


def test_a_hold_expires_on_an_idle_wallet(wallet: Stack) -> None:
    output_of(wallet, "accounts open sleeper --currency USD --overdraft-limit 50.00")
    for attempt in count(1):  # on a slow machine, the time may pass before the hold is placed
        soon = format_timestamp(int(time.time() * 1_000) + 500 * attempt)
        placed = ewallet(wallet, f"holds place sleeper h{attempt} 5 --expires-at {soon}")
        if "expiry_in_past" not in placed.stderr:
            break
    show = f"holds show sleeper h{attempt}"
    until(lambda: document(wallet, show), lambda hold: hold["status"] == "expired")
    assert document(wallet, "balance sleeper")["held"] == "0.00"


def _listed_count(wallet: Stack, options: str = "") -> int:
    page = document(wallet, f"accounts list {options}")
    token = page.get("next_page_token")
    return len(page["accounts"]) + (_listed_count(wallet, f"--page-token={token}") if token else 0)


def _account_count(status: Any) -> int:
    return sum(part["writer"]["accounts"] for part in status["partitions"] if part["writer"])


def test_example_shows_each_transfer_on_both_accounts(wallet: Stack) -> None:
    for _ in range(2):
        ended = subprocess.run(
            [sys.executable, "examples/live_balances.py"],
            env=process_environment(wallet),
            cwd=ROOT,
            capture_output=True,
            text=True,
            timeout=RUN_S_MAX,
            check=False,
        )
        assert (ended.returncode, ended.stderr) == (0, "")
        lines = [
            re.sub(r"(shop|alice)-[0-9a-f]{8}", r"\1", line) for line in ended.stdout.split("\n")
        ]
        assert sorted(lines[:2]) == ["alice has 0.00 USD", "shop has 0.00 USD"]
        assert [line for line in lines if line.startswith("  shop")] == [
            "  shop: debit 10.00, now -10.00",
            "  shop: debit 2.50, now -12.50",
            "  shop: credit 12.50, now 0.00",
        ]
        assert [line for line in lines if line.startswith("  alice")] == [
            "  alice: credit 10.00, now 10.00",
            "  alice: credit 2.50, now 12.50",
            "  alice: debit 12.50, now 0.00",
        ]
        assert "paid 2.50: the shop has -12.50" in lines
        assert any("(insufficient_funds)" in line for line in lines)


def _heed_ctrl_c() -> None:
    """Enable Ctrl-C, because a shell's background jobs ignore it."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


@contextmanager
def watching(wallet: Stack, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    """Run `ewallet accounts watch`, and end it with Ctrl-C."""
    with subprocess.Popen(
        [sys.executable, "-m", "ewallet", "accounts", "watch", *arguments],
        env=process_environment(wallet),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=_heed_ctrl_c,  # noqa: PLW1509  # no threads in the way
    ) as process:
        try:
            yield process
            process.send_signal(signal.SIGINT)
            assert process.wait(STOP_S_MAX) == 0
        finally:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline().rstrip("\n")


def read_change(process: subprocess.Popen[str]) -> str:
    """Read the next change. After a lost connection, states come between the changes."""
    while "account open" in (line := read_line(process)) or '"type":"state"' in line:
        pass
    return line


def test_accounts_are_watched_until_ctrl_c_also_over_a_dead_proxy(wallet: Stack) -> None:
    output_of(wallet, "accounts open shop --overdraft-limit 10.00 --currency USD")
    output_of(wallet, "accounts open alice --currency USD")
    with watching(wallet, "shop", "alice") as table, watching(wallet, "alice", "--json") as stream:
        heading = ["at", "account", "balance", "held", "available", "change"]
        assert read_line(table).split() == heading
        states = sorted(read_line(table).split(maxsplit=1)[1] for _ in range(2))
        assert [" ".join(state.split()) for state in states] == [
            "alice 0.00 0.00 0.00 USD, account open",
            "shop 0.00 0.00 10.00 USD, account open",
        ]
        assert json.loads(read_line(stream))["type"] == "state"
        wallet.kill_all("proxy")
        output_of(wallet, "transfer shop alice 2.50 USD --transaction-id t1")
        changes = sorted(read_change(table).split(maxsplit=1)[1] for _ in range(2))
        assert [" ".join(change.split()) for change in changes] == [
            "alice 2.50 0.00 2.50 credit 2.50 USD from shop, transfer t1",
            "shop -2.50 0.00 7.50 debit 2.50 USD to alice, transfer t1",
        ]
        change = json.loads(read_change(stream))
        assert (change["type"], change["balance"], change["transaction_id"]) == (
            "change",
            "2.50",
            "t1",
        )
        assert table.stderr is not None
        assert table.stderr.readline().startswith("trying again: ")


def test_watching_an_unknown_account_fails_with_the_servers_error(wallet: Stack) -> None:
    ended = ewallet(wallet, "accounts watch nobody")
    assert ended.exit_code == 1
    assert "nobody can't be watched: The account does not exist" in ended.stderr


@pytest.mark.parametrize("role", ["nats-server", "writer", "reader", "proxy"])
def test_the_terminal_reports_a_childs_crash_and_restart(wallet: Stack, role: str) -> None:
    for payer in ("payer", "payee"):
        output_of(wallet, f"accounts open {payer} --currency USD --overdraft-limit 10.00")
    before = len(wallet.errors())
    wallet.kill(role)
    output_of(wallet, f"transfer payer payee 1.00 USD --transaction-id after-{role}")
    output = rf"(?s){role}\S* was killed by SIGKILL and is restarted.*{role}\S* is ready again"
    until(lambda: wallet.errors()[before:], lambda errors: re.search(output, errors))


def test_second_instance_leaves_the_first_alone(wallet: Stack) -> None:
    second = Stack(wallet.data, EWALLET_PARTITIONS="2")
    assert "or its nats-server runs on the data folder" in second.refuses_to_start()
    assert output_of(wallet, "accounts list")


def test_a_role_joins_the_running_wallet_without_configuration(wallet: Stack) -> None:
    """`ewallet proxy` finds the embedded server through the data folder."""
    port = wallet.url.rpartition(":")[2]
    with subprocess.Popen(
        [sys.executable, "-m", "ewallet", "proxy"],
        env=process_environment(wallet)
        | {"EWALLET_DATA_DIR": str(wallet.data), "EWALLET_HTTP_PORT": port},
        stdout=subprocess.PIPE,
        text=True,
    ) as proxy:
        try:
            assert read_line(proxy) == "ready"
            proxy.terminate()
            assert proxy.wait(STOP_S_MAX) == 0
        finally:
            proxy.kill()


def test_a_draining_proxy_keeps_serving_and_closes_each_connection_after_its_response(
    wallet: Stack,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    def get(connection: HTTPConnection) -> tuple[int, str | None]:
        connection.request("GET", "/wallet/status")
        with connection.getresponse() as response:
            response.read()
            return response.status, response.getheader("Connection")

    settings = {"EWALLET_HTTP_PORT": str(port), "EWALLET_HTTP_DRAIN_S": "3600"}
    with (
        subprocess.Popen(
            [sys.executable, "-m", "ewallet", "proxy"],
            env=process_environment(wallet) | settings | {"EWALLET_DATA_DIR": str(wallet.data)},
            stdout=subprocess.PIPE,
            text=True,
        ) as proxy,
        closing(HTTPConnection("127.0.0.1", port, timeout=STOP_S_MAX)) as connection,
    ):
        try:
            assert read_line(proxy) == "ready"
            assert get(connection) == (200, None)
            proxy.terminate()
            until(lambda: get(connection), lambda response: response == (200, "close"))
            for _ in range(3):  # each on a new connection
                assert get(connection) == (200, "close")
        finally:
            proxy.kill()


@pytest.mark.parametrize(
    "phases",
    [SYSTEMATIC_PHASES, pytest.param(SYSTEMATIC_PHASES + RANDOM_PHASES, marks=pytest.mark.nightly)],
    ids=["systematic", "random too"],
)
def test_the_wallet_keeps_what_its_openapi_document_promises(
    phases: tuple[str, ...], wallet: Stack, tmp_path: Path
) -> None:
    """Check that every generated request gets a response that the document describes."""
    (tmp_path / "schemathesis.toml").write_text(SETTINGS)
    run = subprocess.run(
        [
            str(SCHEMATHESIS),
            "run",
            f"{wallet.url}/openapi.json",
            f"--checks={','.join(CHECKS)}",
            f"--phases={','.join(phases).lower()}",
            "--max-examples=5",
            "--request-timeout=15",
            "--seed=20310203",
            "--generation-database=none",
            "--no-color",
        ],
        cwd=tmp_path,
        capture_output=True,
        encoding="utf-8",
        timeout=RUN_S_MAX,
        check=False,
    )
    assert run.returncode == 0, run.stdout[-20_000:] + run.stderr
    skipped = [phase for phase in phases if f"✅ {phase}" not in run.stdout]
    assert skipped == [], run.stdout
