"""The whole embedded wallet is started, used, killed and stopped."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from click.testing import CliRunner

from ewallet.cli.main import main
from ewallet.nats.binary import find_nats_server
from ewallet_client import AsyncWalletClient
from tests.certificates import Pair, make_certificate
from tests.platforms import LIKE_MACOS, children_of, is_alive
from tests.system.commands import environment

pytestmark = [pytest.mark.server, pytest.mark.slow]

STOP_S_MAX = 60.0


class Wallet:
    """One `ewallet up` on a data folder and a free port."""

    def __init__(
        self,
        data: Path,
        *arguments: str,
        before: Sequence[str] = (),
        umask: int = -1,
        **settings: str,
    ) -> None:
        self.data = data
        self.ca_file = settings.get("EWALLET_TLS_CERT", "")
        # A file of its own per run: process ids are read from it, and an earlier run's are not
        # ours to signal any more.
        descriptor, name = tempfile.mkstemp(suffix=".stderr", dir=data.parent)
        self.stderr_path = Path(name)
        with os.fdopen(descriptor, "ab") as stderr:
            self.process = subprocess.Popen(
                [*before, sys.executable, "-m", "ewallet", "up", *arguments],
                env=environment(
                    EWALLET_DATA_DIR=str(data), EWALLET_HTTP_PORT="0", EWALLET_PROXIES="1"
                )
                | settings,
                umask=umask,
                stdout=subprocess.PIPE,
                stderr=stderr,
                text=True,
            )
        self.announced = ""
        self.url = ""

    def await_ready(self) -> None:
        """Wait for the line `ready`. Fail if the process ends without it."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.announced += line
            if found := re.match(r"ready: (\S+)  \(docs at /docs\)$", line):
                self.url = found[1]
                return
        pytest.fail(f"ewallet up ended with {self.process.wait()}: {self.stderr()}")

    def children(self) -> list[int]:
        """Return the process ids of the running children."""
        return children_of(self.process.pid)

    def stderr(self) -> str:
        return self.stderr_path.read_text()

    def stop(self, number: signal.Signals = signal.SIGINT) -> int:
        """Stop the wallet, and return its exit code."""
        self.process.send_signal(number)
        return self.process.wait(STOP_S_MAX)

    def json(self, *arguments: str) -> Any:
        """Run a command of `ewallet` on this wallet, and return the JSON document."""
        forgotten = {name: None for name in os.environ if "EWALLET" in name}
        settings = {**forgotten, "EWALLET_URL": self.url, "EWALLET_CA_FILE": self.ca_file}
        ended = CliRunner().invoke(main, [*arguments, "--json"], env=settings)
        assert ended.exit_code == 0, ended.output
        return json.loads(ended.stdout)

    def pay(self, transaction_id: str, amount: str = "1.00") -> Any:
        return self.json(
            "transfer", "bank", "anna", amount, "USD", "--transaction-id", transaction_id
        )

    def balance(self, account_id: str) -> Any:
        return self.json("balance", account_id)["balance"]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Wallet]]:
    """Return a function that starts a wallet. All wallets end with the test."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
    wallets: list[Wallet] = []

    def start(*arguments: str, data: Path = tmp_path / "data", **how: Any) -> Wallet:
        wallets.append(Wallet(data, *arguments, **how))
        wallets[-1].await_ready()
        return wallets[-1]

    yield start
    for wallet in wallets:
        if wallet.process.poll() is None:
            wallet.process.kill()  # its children die with it
        wallet.process.wait(STOP_S_MAX)
        assert wallet.process.stdout is not None
        wallet.process.stdout.close()


def open_two_accounts(wallet: Wallet) -> None:
    wallet.json("accounts", "open", "bank", "--currency", "USD", "--overdraft-limit", "1000.00")
    wallet.json("accounts", "open", "anna", "--currency", "USD")


def test_a_wallet_shuts_down_completely_and_restarts_with_its_data(
    start: Callable[..., Wallet],
) -> None:
    """It ends after Ctrl-C, SIGTERM, kill -9, or when its terminal closes."""
    wallet = start()
    open_two_accounts(wallet)
    done = wallet.pay("t1", "12.34")
    assert done["status"] == "completed"
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
        assert (children := wallet.children())
        assert wallet.stop(number) == (-number if number == signal.SIGKILL else 0)
        if number != signal.SIGKILL:
            assert [child for child in children if is_alive(child)] == []
        wallet = start()
        assert [child for child in children if is_alive(child)] == []
        assert wallet.balance("anna") == "12.34"
        assert wallet.balance("bank") == "-12.34"
        assert wallet.pay("t1", "12.34") == done
    assert wallet.stop(signal.SIGHUP) == 0
    with pytest.raises(pytest.fail.Exception, match="Set EWALLET_PARTITIONS=1"):
        start("--partitions", "2")


def test_a_wallet_survives_kill_9_without_what_only_linux_has(start: Callable[..., Wallet]) -> None:
    wallet = start(**LIKE_MACOS)
    open_two_accounts(wallet)
    done = wallet.pay("t1")
    children = wallet.children()
    assert len(children) == 8, "four programs, each with a helper that kills it if orphaned"
    wallet.stop(signal.SIGKILL)

    wallet = start(**LIKE_MACOS)
    assert wallet.pay("t1") == done
    children += wallet.children()
    assert wallet.stop() == 0
    assert [child for child in children if is_alive(child)] == []
    for log in wallet.data.glob("logs/*"):
        assert "Traceback" not in log.read_text()


def test_a_wallet_runs_in_a_shell_that_was_set_up_for_other_programs(
    start: Callable[..., Wallet], tmp_path: Path
) -> None:
    """Proxies for other hosts, little memory, an old nats-server first on the PATH, any umask.

    Under nohup it goes on when its terminal closes.
    """
    old = tmp_path / "nats-server"
    old.write_text("#!/bin/sh\necho 'nats-server: v2.10.7'\n")
    old.chmod(0o755)
    proxies = {
        name: "http://127.0.0.1:9"
        for kind in ("http_proxy", "https_proxy", "all_proxy")
        for name in (kind, kind.upper())
    }
    wallet = start(
        before=["nohup"],
        umask=0,
        PATH=f"{tmp_path}:{os.environ['PATH']}",
        GOMEMLIMIT="1GiB",
        EWALLET_PARTITIONS="7",
        no_proxy="",
        NO_PROXY="",
        **proxies,
    )
    wallet.process.send_signal(signal.SIGHUP)
    wallet.json("accounts", "open", "anna", "--currency", "USD")
    suitable = find_nats_server(None)
    assert re.search(rf"^NATS server +{re.escape(str(suitable))} ", wallet.announced, re.MULTILINE)
    assert wallet.stop() == 0
    files = [path for path in wallet.data.rglob("*") if path.is_file()]
    assert {path.stat().st_mode & 0o677 for path in files} == {0o600}
    assert "restarted" not in wallet.stderr()


def test_a_wallet_with_a_certificate_speaks_https(
    start: Callable[..., Wallet], tmp_path: Path
) -> None:
    """The command line, the client and WebSocket use it."""
    pair = make_certificate(tmp_path)
    files = {"EWALLET_TLS_CERT": str(pair.certificate), "EWALLET_TLS_KEY": str(pair.key)}
    wallet = start(**files)
    assert wallet.url.startswith("https://127.0.0.1:")
    open_two_accounts(wallet)
    assert wallet.pay("t1")["status"] == "completed"
    untrusted = CliRunner().invoke(main, ["balance", "anna"], env={"EWALLET_URL": wallet.url})
    assert "EWALLET_CA_FILE" in untrusted.output
    asyncio.run(watch_over_https(wallet, pair))


async def watch_over_https(wallet: Wallet, pair: Pair) -> None:
    async with (
        AsyncWalletClient(wallet.url, timeout_s=10, ca_file=wallet.ca_file) as client,
        client.subscribe("anna") as balances,
    ):
        assert (await anext(balances))["balance"] == "1.00"
    connector = aiohttp.TCPConnector(ssl=pair.trusting())
    async with (
        aiohttp.ClientSession(wallet.url, connector=connector) as session,
        session.get("/healthz") as healthy,
    ):
        assert healthy.status == 200
