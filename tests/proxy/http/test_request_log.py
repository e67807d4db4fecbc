"""Request ids, and the lines that an operator finds by them."""

import json
import logging
import re
from base64 import urlsafe_b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ewallet_client import AsyncWalletClient, RejectedError, UnavailableError
from infra.runtime.logs import LogFormatter
from proxy.http.request_log import RequestLog
from proxy.problems import NOT_READY, UNAUTHENTICATED, Problem
from tests.proxy.access.issuer import Issuer, authenticator_for
from tests.proxy.conftest import HttpWallet, run_wallet

ID = "X-Request-Id"
GENERATED = re.compile(r"[0-9a-f]{12}-\d+")

Lines = Callable[[], list[dict[str, Any]]]


@pytest.fixture
def lines(caplog: pytest.LogCaptureFixture) -> Lines:
    """Return a function that returns the warnings so far, as parsed JSON lines."""

    def read() -> list[dict[str, Any]]:
        return [json.loads(line) for line in caplog.text.splitlines()]

    caplog.set_level(logging.WARNING)
    caplog.handler.setFormatter(LogFormatter("proxy", is_json=True))
    return read


async def test_every_response_has_a_new_id_and_a_replay_has_the_same_body(
    wallet: HttpWallet,
) -> None:
    first, replay = [await wallet.transfer("t1", "1") for _ in range(2)]
    assert first["body"] == replay["body"]
    others = [await wallet.get("/nowhere"), await wallet.transfer("t2", "0")]
    ids = [each["headers"][ID] for each in (first, replay, *others)]
    async with wallet.client.get("/console") as page:
        ids.append(page.headers[ID])
    handshake = (
        b"GET /wallet/subscribe HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n"
        b"Connection: upgrade\r\nSec-WebSocket-Version: 13\r\n"
        b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    close_frame = b"\x88\x80\0\0\0\0"
    for sent, status in ((b"nonsense\r\n\r\n", b"400"), (handshake + close_frame, b"101")):
        head = await wallet.exchange(sent)
        assert head.split()[1] == status
        ids += re.findall(rf"{ID}: (\S+)", head.decode("latin-1"))
    assert len(set(ids)) == 7
    assert all(map(GENERATED.fullmatch, ids))


async def test_a_clients_id_is_used_only_if_it_is_well_formed(wallet: HttpWallet) -> None:
    for good in ("7", "0b8e2c0e-6d4f-4c56-9d1a-3f1f0c1e2d3a", "Root=1-67891233-ab", "x" * 128):
        assert (await wallet.get("/healthz", headers={ID: good}))["headers"][ID] == good
    for bad in ("", "a b", 'a"b', "é", "x" * 129):
        response = await wallet.get("/healthz", headers={ID: bad})
        assert GENERATED.fullmatch(response["headers"][ID])


async def test_the_id_of_a_500_finds_the_request_and_its_traceback(
    wallet: HttpWallet, lines: Lines
) -> None:
    await wallet.transfer("t0", "1")
    await wallet.get("/nowhere")
    wallet.gateway.raises = RuntimeError("a bug")
    response = await wallet.transfer("t1", "1")
    traceback, request = lines()
    assert traceback["request_id"] == request["request_id"] == response["headers"][ID]
    assert "RuntimeError: a bug" in traceback["exception"]
    described = [request[name] for name in ("method", "route", "status", "code", "peer")]
    assert described == ["POST", "/wallet/transfer", 500, "internal_error", "127.0.0.1"]


@pytest.mark.parametrize(
    ("headers", "status", "code"),
    [({"Prefer": "wait=0"}, 202, "pending"), ({}, 504, "outcome_unknown")],
)
async def test_the_id_of_a_pending_request_finds_where_to_look_up_the_outcome(
    lines: Lines, headers: dict[str, str], status: int, code: str
) -> None:
    async with run_wallet(2, absent=[0], wait_ms=100) as wallet:
        payer = next(name for name in "abcdefgh" if wallet.world.slots.partition_of(name) == 0)
        response = await wallet.transfer("t1", "1", from_account_id=payer, headers=headers)
    (line,) = [each for each in lines() if each.get("request_id") == response["headers"][ID]]
    assert (line["status"], line["code"]) == (status, code)
    assert line["location"] == response["headers"]["Location"]


async def test_a_connection_beyond_the_limit_gets_an_id_and_a_line(lines: Lines) -> None:
    async with run_wallet(connections_max=0) as wallet:
        head = (await wallet.exchange(b"")).decode()
    (line,) = lines()
    assert line["code"] == "too_many_connections"
    assert f"{ID}: {line['request_id']}\r\n" in head


async def test_the_clients_errors_carry_the_id(wallet: HttpWallet, lines: Lines) -> None:
    async with AsyncWalletClient(wallet.url) as client:
        with pytest.raises(RejectedError) as rejected:
            await client.account("nobody")
        wallet.gateway.raises = Problem(NOT_READY)
        with pytest.raises(UnavailableError) as failed:
            await client.account("ann")
    assert GENERATED.fullmatch(rejected.value.request_id or "")
    assert [line["request_id"] for line in lines()] == [failed.value.request_id]


async def test_a_flood_of_one_error_is_counted_and_hides_no_other(lines: Lines) -> None:
    log = RequestLog(lines_max=2)
    for kind in [UNAUTHENTICATED] * 1_000 + [NOT_READY]:
        log.record(kind.status, Problem(kind), {})
    log.flush()
    log.record(401, Problem(UNAUTHENTICATED), {})
    found = [(line["status"], line.get("suppressed")) for line in lines()]
    assert found == [(401, None), (401, None), (503, None), (401, 998), (401, None)]


async def test_a_bug_that_a_client_can_repeat_logs_a_limited_number_of_tracebacks(
    lines: Lines,
) -> None:
    log = RequestLog(lines_max=2)
    async with run_wallet(request_log=log) as wallet:
        wallet.gateway.raises = RuntimeError("a bug")
        for _ in range(2):
            for _ in range(5):
                assert (await wallet.transfer("t1", "1"))["status"] == 500
            log.flush()
    assert sum("exception" in line for line in lines()) == 4
    assert [line["suppressed"] for line in lines() if "suppressed" in line] == [3, 3]


@pytest.mark.parametrize("name", ["Upgrade", "Sec-WebSocket-Version", "Sec-WebSocket-Key"])
async def test_a_handshake_with_binary_headers_is_rejected_without_a_line(
    wallet: HttpWallet, lines: Lines, name: str
) -> None:
    headers = {"Upgrade": "websocket", "Sec-WebSocket-Version": "13", name: "\xff"}
    head = "GET /wallet/subscribe HTTP/1.1\r\nHost: localhost\r\nConnection: upgrade, close\r\n"
    head += "".join(f"{key}: {value}\r\n" for key, value in headers.items())
    assert (await wallet.exchange(f"{head}\r\n".encode("latin-1"))).split()[1] == b"426"
    assert lines() == []


async def test_a_target_with_an_undecodable_host_ends_the_connection_without_a_line(
    wallet: HttpWallet, lines: Lines
) -> None:
    assert await wallet.exchange(b"GET http://xn--/ HTTP/1.1\r\nHost: localhost\r\n\r\n") == b""
    assert lines() == []


async def test_text_that_a_token_chose_is_escaped_and_cut_short(
    lines: Lines, tmp_path: Path
) -> None:
    header = json.dumps({"alg": "EdDSA", "crit": ["\n\ud800" + "x" * 5_000]}).encode()
    token = urlsafe_b64encode(header).rstrip(b"=").decode() + ".e30.AAAA"
    async with run_wallet(authenticator=authenticator_for(Issuer(tmp_path))) as wallet:
        response = await wallet.get("/session", headers={"Authorization": f"Bearer {token}"})
    (line,) = lines()
    assert response["status"] == line["status"] == 401
    assert r"\n\ud800xxx" in line["message"]
    assert len(line["message"]) < 400
