"""`make demo` shows what the README promises."""

import os
import signal
from pathlib import Path

import psutil
import pytest

from ewallet_client import WalletClient
from tests.platforms import is_alive
from tests.system.demo import running_demo

pytestmark = [pytest.mark.server, pytest.mark.slow]


def test_the_demo_pays_through_a_failover_audits_its_books_and_leaves_nothing(
    tmp_path: Path,
) -> None:
    real_backup = str(tmp_path / "real-backup")  # which the demo must not touch
    with running_demo(tmp_path, "--kill-every=2", EWALLET_BACKUP=real_backup) as demo:
        protocols = []
        for _ in range(4):
            url, payer, key = demo.read_until(r"(\S+)/console#/transfers/(\S+)/(\S+)").groups()
            with WalletClient(url) as client:
                receipt = dict(client.recorded_transfer(payer, key))
            assert receipt["status"] == "completed"
            protocols.append(receipt["coordination"])
        assert protocols == ["choreography", "orchestration", "tcc", "2pc"]

        killed = demo.read_until(r"kill -9 (\S+),")[1]
        demo.read_until("The slowest payment waited")
        with WalletClient(url) as client:
            leader = client.status()["partitions"][0]["writer"]
            assert leader is None or leader["id"] != killed  # None during the next failover
            assert client.account("fees")["balance"] != "0.00"

        processes = psutil.Process(demo.process.pid).children(recursive=True)
        os.killpg(demo.process.pid, signal.SIGINT)
        past = demo.read_until(r"she had (\S+) USD")[1]
        assert demo.read_until(r"^alice +USD +(\S+)")[1] == past
        demo.read_until("^VERIFIED")
        demo.read_until("its data is removed")
        assert demo.process.wait() == 0
    assert [each for each in processes if is_alive(each.pid)] == []
    assert list(tmp_path.iterdir()) == []
