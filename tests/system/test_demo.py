"""`make demo` shows what the README promises."""

import os
import signal
import socket
from collections import Counter
from contextlib import closing
from decimal import Decimal
from http.client import HTTPConnection
from pathlib import Path

import psutil
import pytest

from ewallet_client import WalletClient
from examples.demo import next_victim
from tests.support.platforms import is_alive
from tests.system.demo import Demo, running_demo


def check_payroll(demo: Demo, url: str, employer: str) -> None:
    wages = demo.read_until(r"([\d,]+) transfers in \S+ s: [\d,]+ per second")[1]
    with WalletClient(url) as client:
        paid = -Decimal(client.account(employer)["balance"])
    assert paid == 96 * int(wages.replace(",", "")) > 0


def test_the_leaders_are_killed_in_turn() -> None:
    leaders = {"0": "a", "1": "a", "2": "b", "3": "b", "c0": "c"}
    assert next_victim(leaders, Counter()) == "a"
    assert next_victim(leaders, Counter(["0", "1"])) == "b"
    assert next_victim(leaders, Counter(["0", "1", "2", "3"])) == "c"


@pytest.mark.server
@pytest.mark.slow
def test_the_demo_can_be_watched_by_the_machines_name_on_a_chosen_port(tmp_path: Path) -> None:
    with socket.socket() as probe:
        probe.bind(("", 0))
        port = probe.getsockname()[1]
    address = f"{socket.gethostname()}:{port}"
    with running_demo(tmp_path, "--http-host=0.0.0.0", f"--http-port={port}") as demo:
        demo.read_until("It has no authentication")
        assert demo.read_until(r"Watch the payments: +(\S+)")[1] == f"http://{address}/console"
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", "/wallet/accounts/alice", headers={"Host": address})
            assert connection.getresponse().status == 200


@pytest.mark.server
@pytest.mark.slow
def test_the_demo_pays_through_a_failover_audits_its_books_and_leaves_nothing(
    tmp_path: Path,
) -> None:
    real_backup = str(tmp_path / "real-backup")  # which the demo must not touch
    with running_demo(tmp_path, "--kill-every=2", EWALLET_BACKUP=real_backup) as demo:
        protocols = []
        for _ in range(4):
            url, payer, key = demo.read_until(r"(\S+)/console#/timeline/(\S+)/(\S+)").groups()
            with WalletClient(url) as client:
                receipt = dict(client.recorded_transfer(payer, key))
            assert receipt["status"] == "completed"
            protocols.append(receipt["coordination"])
        assert protocols == ["choreography", "orchestration", "tcc", "2pc"]

        check_payroll(demo, url, "employer-1")
        killed, partition = demo.read_until(r"kill -9 (\S+), the leader of \w+ (\d)").groups()
        demo.read_until("The slowest payment waited")
        with WalletClient(url) as client:
            leader = client.status()["partitions"][int(partition)]["writer"]
            assert leader is None or leader["id"] != killed  # None during the next failover
            assert client.account("fees")["balance"] != "0.00"

        check_payroll(demo, url, "employer-2")  # for a visitor who comes late

        processes = psutil.Process(demo.process.pid).children(recursive=True)
        os.killpg(demo.process.pid, signal.SIGINT)
        past = demo.read_until(r"she had (\S+) USD")[1]
        assert demo.read_until(r"^alice +USD +(\S+)")[1] == past
        demo.read_until("^VERIFIED")
        demo.read_until("^The history extends the checkpoint.$")
        assert demo.rest() == ""
        assert demo.process.wait() == 0
    assert [each for each in processes if is_alive(each.pid)] == []
    assert list(tmp_path.iterdir()) == []
