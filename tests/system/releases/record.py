"""Record a wallet for the upgrade tests: python -m tests.system.releases.record PROGRAM.

PROGRAM is the `ewallet` of an installed release. The recording, `<version>.tar.xz`, holds what that
program wrote: a data folder, a backup, a checkpoint and its HTTP responses. It is never replaced.
Its API key is valid only in that data folder.

`<version>-archive.tar.xz` has a wallet of 1.x that made 18,000 transfers from `a` to `b`, so that
NATS truncated one part, with its archive. That of 1.2 is also its continuous backup.
"""

import json
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

from bench.rig.wallet import SCOPES, wallet

FOLDER: Final = Path(__file__).parent
ACCOUNTS: Final = ("alice", "bob", "carol", "dave", "erin", "ivan", "grace", "heidi")
"""They are spread over all of four partitions."""
PAIRS: Final = tuple(zip(ACCOUNTS, (*ACCOUNTS[1:], ACCOUNTS[0]), strict=True))
"""Each payer has paid its payee 10.00 as `order-<payer>`, and has the open hold `open` of 5.00."""

SNAPSHOT_EVENTS: Final = 40

_KEPT: Final = (
    *("data/nats", "data/history", "data/high-water-marks"),
    *("backup", "checkpoint", "responses.json"),
)
"""Not the logs and the server's configuration, which name this machine's paths."""


class Exchange(NamedTuple):
    """A request and its response."""

    method: str
    path: str
    body: Any
    status: int
    response: Any


def exchange(url: str, key: str, method: str, path: str, body: Any = None) -> Exchange:
    """Send a request to a path below /wallet, with no client in between."""
    connection = HTTPConnection(url.removeprefix("http://"), timeout=60)
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    try:
        content = None if body is None else json.dumps(body)
        connection.request(method, f"/wallet{path}", content, headers)
        response = connection.getresponse()
        return Exchange(method, path, body, response.status, json.load(response))
    finally:
        connection.close()


def _leg(payer: str, payee: str, amount: str, currency: str = "USD") -> dict[str, str]:
    return {
        "from_account_id": payer,
        "to_account_id": payee,
        "amount": amount,
        "currency": currency,
    }


def _setup() -> Iterator[tuple[str, str, Any]]:
    yield "PUT", "/assets/PTS", {"decimals": 0}
    yield "PUT", "/accounts/bank", {"currency": "USD", "overdraft_limit": "10000.00"}
    yield "PUT", "/accounts/issuer", {"currency": "PTS", "overdraft_limit": "1000"}
    yield "PUT", "/accounts/points", {"currency": "PTS"}
    for each in ACCOUNTS:
        yield "PUT", f"/accounts/{each}", {"currency": "USD"}
        yield "POST", "/transfer", _leg("bank", each, "100.00") | {"transaction_id": f"fund-{each}"}
        for hold_id in ("open", "captured", "voided"):
            yield "PUT", f"/accounts/{each}/holds/{hold_id}", {"amount": "5.00"}
        yield "DELETE", f"/accounts/{each}/holds/voided", None


def _payments() -> Iterator[tuple[str, Any]]:
    yield "/transfer", _leg("issuer", "points", "70", "PTS") | {"transaction_id": "bonus"}
    lines = [
        _leg(*pair, f"0.{number}") | {"transaction_id": f"line-{number}", "reference": "Payroll"}
        for number in range(10, 22)
        for pair in PAIRS
    ]
    yield "/transfers", lines
    for payer, payee in PAIRS:
        order = {"transaction_id": f"order-{payer}", "reference": f"Order of {payer}"}
        yield "/transfer", _leg(payer, payee, "10.00") | order
        yield "/transfer", _leg(payer, payee, "900.00") | {"transaction_id": "too-much"}
        capture = {"transaction_id": "capture", "hold_id": "captured"}
        yield "/transfer", _leg(payer, payee, "3.00") | capture
        legs = [_leg(payer, payee, "2.00"), _leg(payee, "bank", "0.10")]
        yield "/transactions", {"transaction_id": f"purchase-{payer}", "transfers": legs}


def _reads(at: str) -> Iterator[str]:
    yield from ("/assets", f"/totals?at={at}", f"/accounts?at={at}", "/transfers?limit=500")
    for each in (*ACCOUNTS, "bank", "issuer", "points"):
        yield from (f"/accounts/{each}", f"/accounts/{each}/entries?limit=500")
    for each in ACCOUNTS:
        for name in (f"order-{each}", f"purchase-{each}", "too-much", "capture", "line-10"):
            yield f"/accounts/{each}/transfers/{name}"
        for name in ("open", "captured", "voided"):
            yield f"/accounts/{each}/holds/{name}"


def _responses(url: str, key: str) -> dict[str, Any]:
    def get(path: str) -> Any:
        return exchange(url, key, "GET", path).response

    setup = [exchange(url, key, *each) for each in _setup()]
    cursor, at = get("/events?cursor=now")["cursor"], get("/totals")["at"]
    payments = [exchange(url, key, "POST", *each) for each in _payments()]
    reads = [exchange(url, key, "GET", each) for each in _reads(at)]
    feed = get(f"/events?limit=500&cursor={cursor}")
    assert {each.status for each in setup + reads} == {200, 201}
    assert {each.status for each in payments} == {200, 201, 422}
    assert not feed["has_more"]
    return {
        "key": key,
        "payments": payments,
        "reads": reads,
        "cursor": cursor,
        "events": feed["events"],
    }


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def record(program: Path, folder: Path) -> None:
    """Run the program's wallet in an empty folder, and write the recording."""

    def run(*words: str | Path) -> str:
        return subprocess.check_output([program, *words], text=True)

    data = f"--data-dir={folder / 'data'}"
    settings = {
        "EWALLET_AUTH": "1",
        "EWALLET_PROXIES": "1",
        "EWALLET_SNAPSHOT_EVENTS": str(SNAPSHOT_EVENTS),
    }
    with wallet(folder, 2, program, **settings) as running:
        scopes = (f"--scope={each}" for each in (*SCOPES, "every-account"))
        key = run("keys", "create", "shop", *scopes, data).strip()
        (folder / "responses.json").write_text(json.dumps(_responses(running.base_url, key)))
        (folder / "checkpoint").write_text(run("checkpoint", data))
        run("backup", "export", folder / "backup", data)
    with tarfile.open(FOLDER / f"{run('--version').split()[-1]}.tar.xz", "x:xz") as archive:
        for name in _KEPT:
            archive.add(folder / name, name, filter=_anonymous)


if __name__ == "__main__":
    with TemporaryDirectory() as temporary:
        record(Path(sys.argv[1]).absolute(), Path(temporary))
