"""`ewallet webhooks` delivers every event at least once, in order and verifiably signed."""

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE, Process
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from click.testing import CliRunner
from standardwebhooks import Webhook

from contracts.messages.feed import Position
from ewallet.cli.events.delivery import BACKOFF_S_FIRST, BACKOFF_S_MAX, retry_delay_s
from ewallet.cli.events.webhooks import PAGE_EVENTS, SECRET_VARIABLE
from ewallet.cli.main import main
from proxy.requests.feed_cursor import FeedCursor
from tests.proxy.conftest import Wallet, run_wallet
from tests.system.commands import COMMAND_S_MAX, environment

pytestmark = pytest.mark.server

SECRETS: Final = [f"whsec_{b64encode(32 * letter).decode()}" for letter in (b"a", b"b")]
TOKEN: Final = "token-in-the-url"  # noqa: S105


class Scene:
    """A wallet, and a receiver whose responses the test gives one by one."""

    def __init__(self, wallet: Wallet, cursor_file: Path) -> None:
        self.wallet = wallet
        self.cursor_file = cursor_file
        self.server = RawTestServer(self._handle)
        self._requests = asyncio.Queue[tuple[Any, bytes, asyncio.Future[int]]]()

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        status = asyncio.get_running_loop().create_future()
        self._requests.put_nowait((request.headers, await request.read(), status))
        if not await status:
            assert request.transport is not None
            request.transport.abort()
        return web.Response(status=status.result() or 500, headers={"Location": "/elsewhere"})

    async def receive(self, status: int | None = 204) -> dict[str, Any]:
        """Verify the next webhook. Respond with a status, hang up for 0, or stall for None."""
        headers, body, response = await self._requests.get()
        for secret in SECRETS:
            event: dict[str, Any] = Webhook(secret).verify(body, dict(headers))
        assert headers["webhook-id"] == event["id"]
        if status is not None:
            response.set_result(status)
        return event

    @asynccontextmanager
    async def command(self, *options: str) -> AsyncIterator[Process]:
        words = ("webhooks", str(self.server.make_url(f"/{TOKEN}")), *options)
        settings = {"EWALLET_URL": self.wallet.url, SECRET_VARIABLE: " ".join(SECRETS)}
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "ewallet", *words, "--cursor-file", str(self.cursor_file)),
            env=environment(**settings),
            stderr=PIPE,
        )
        try:
            yield process
        finally:
            if process.returncode is None:
                process.kill()
            await process.wait()


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    async with asyncio.timeout(COMMAND_S_MAX), run_wallet() as wallet:
        await wallet.open("issuer", overdraft="1000.00")
        await wallet.open("ann")
        scene = Scene(wallet, tmp_path / "cursor")
        async with scene.server:
            yield scene


async def ending(process: Process) -> tuple[int | None, str]:
    _, log = await process.communicate()
    assert b"Traceback" not in log, log
    return process.returncode, log.decode()


async def test_an_event_is_retried_until_the_receiver_accepts_it(scene: Scene) -> None:
    await scene.wallet.transfer("t1", "1.00", reference="Thé")
    async with scene.command("--from-start") as process:
        events = [await scene.receive(status) for status in (500, 0, 200, 302, 204, 200)]
        process.send_signal(signal.SIGTERM)
        code, log = await ending(process)
    first, second, third = (await scene.wallet.get("/wallet/events"))["body"]["events"]
    assert events == [first, first, first, second, second, third]
    assert code == 0
    assert (
        f"{first['id']} (account_opened) was not delivered: the receiver responded with 500" in log
    )
    assert "Stopped after delivering 3 events" in log
    assert TOKEN not in log

    await scene.wallet.open("filtered")
    await scene.wallet.transfer("t2", "1.00")
    async with scene.command("--type", "transfer_completed") as process:
        assert (await scene.receive(410))["transaction_id"] == "t2", "a clean stop repeats nothing"
        code, log = await ending(process)
    assert (code, "410 Gone" in log) == (os.EX_CONFIG, True)


async def test_after_kill_9_the_unfinished_page_is_delivered_again(scene: Scene) -> None:
    content = {
        "from_account_id": "issuer",
        "to_account_id": "ann",
        "amount": "1",
        "currency": "USD",
    }
    batch = [{**content, "transaction_id": f"t{number}"} for number in range(PAGE_EVENTS + 20)]
    await scene.wallet.client.post("/wallet/transfers", json=batch)
    events = (await scene.wallet.get("/wallet/events?limit=500"))["body"]["events"]
    async with scene.command("--from-start") as process:
        before = [await scene.receive() for _ in range(PAGE_EVENTS + 5)]
        await scene.receive(None)
        second = CliRunner().invoke(main, ["follow", "--cursor-file", str(scene.cursor_file)])
        assert "Another process is using" in second.output
        process.kill()
    async with scene.command("--from-start"):
        after = [await scene.receive() for _ in events[PAGE_EVENTS:]]
        await scene.wallet.transfer("live", "1.00")
        assert (await scene.receive())["transaction_id"] == "live"
    assert (before, after) == (events[: PAGE_EVENTS + 5], events[PAGE_EVENTS:])


@pytest.mark.parametrize(
    ("content", "message"),
    [("", "does not hold a cursor"), (FeedCursor((Position(2, 2, b"lost", 1),)), "older backup")],
    ids=["empty", "lost"],
)
async def test_an_unusable_cursor_stops_the_command_and_is_kept(
    scene: Scene, content: object, message: str
) -> None:
    scene.cursor_file.write_text(str(content))
    async with scene.command() as process:
        code, log = await ending(process)
    assert (code, message in log) == (os.EX_CONFIG, True)
    assert scene.cursor_file.read_text() == str(content)


@pytest.mark.parametrize(
    ("words", "secret", "message"),
    [
        (["https://app.example"], "", "openssl rand"),
        (["https://app.example"], "whsec_c2hvcnQ=", "24 to 64 bytes"),
        (["https://app.example"], SECRETS[0] + " not-base64", "24 to 64 bytes"),
        (["app.example"], SECRETS[0], "starts with https://"),
        (["https://app.example:port"], SECRETS[0], "valid URL"),
        (["https://app.example", "--type", "paid"], SECRETS[0], "transfer_completed"),
    ],
)
def test_bad_arguments_are_explained(words: list[str], secret: str, message: str) -> None:
    result = CliRunner().invoke(main, ["webhooks", *words], env={SECRET_VARIABLE: secret})
    assert (result.exit_code, message in result.output) == (2, True)


def test_delays_double_up_to_a_limit_with_jitter_and_honour_retry_after() -> None:
    for failures, longest_s in (
        (1, BACKOFF_S_FIRST),
        (4, 8 * BACKOFF_S_FIRST),
        (9_999, BACKOFF_S_MAX),
    ):
        delays = {retry_delay_s(failures, "soon") for _ in range(20)}
        assert len(delays) > 1
        assert all(longest_s / 2 <= delay <= longest_s for delay in delays)
    assert (retry_delay_s(1, "120"), retry_delay_s(1, 400 * "9")) == (120, 3_600)
