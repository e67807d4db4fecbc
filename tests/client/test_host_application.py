"""The client is a good guest: it shows its key to no error report, and survives frozen time."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import suppress
from traceback import walk_tb
from typing import Any, Final

import pytest

from ewallet_client import AsyncWalletClient, RejectedError, WalletClient, WalletError
from tests.client.scripted_server import DEADLINE_S

KEY: Final = "ewk_never_to_be_shown"

RESPONSES: Final = {
    "rejection": b'HTTP/1.1 404 No\r\nContent-Length: 28\r\n\r\n{"code":"account_not_found"}',
    "redirect": b"HTTP/1.1 302 Go\r\nContent-Length: 0\r\nLocation: /\r\n\r\n",
    "garbage": b"no HTTP at all\r\n\r\n",
    "lost connection": b"",
    "silence": None,
}


def report_of(error: BaseException | None) -> Iterator[str]:
    """Yield what Sentry or Django shows of an error and its causes, but not of this module."""
    while error is not None:
        yield f"{error} {error!r} {vars(error)}"
        for frame, _ in walk_tb(error.__traceback__):
            if frame.f_code.co_filename != __file__:
                yield f"{frame} {frame.f_locals}"
        error = error.__cause__ or error.__context__


def assert_hides_key(error: BaseException) -> None:
    assert [each for each in report_of(error) if KEY in each] == []


@pytest.fixture(params=RESPONSES)
async def url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    """The URL of a server that fails every request in one way."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                await reader.readuntil(b"\r\n\r\n")
                if (response := RESPONSES[request.param]) is None:
                    await reader.read()
                else:
                    writer.write(response)
        finally:
            writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


def calls_of(client: AsyncWalletClient) -> list[Awaitable[Any]]:
    """Return a call for each way in which the client sends its key."""
    return [
        client.account("a"),
        client.void_hold("a", "h"),
        anext(client.statement_csv("a")),
        client.subscribe("a").receive(timeout_s=0.2),
        *(client.transfer("a", "b", "1", "USD", each) for each in ("alone", "shared", "too")),
    ]


async def test_no_error_of_a_request_shows_the_key(url: str) -> None:
    async with AsyncWalletClient(url, key=KEY, timeout_s=0.1, coalesce=True) as client:
        errors = await asyncio.gather(*calls_of(client), return_exceptions=True)
    for error in errors:
        assert isinstance(error, WalletError | TimeoutError)
        assert_hides_key(error)


@pytest.mark.parametrize("url", ["silence"], indirect=True)
async def test_nor_does_a_timeout_of_the_application(url: str) -> None:
    async with AsyncWalletClient(url, key=KEY) as client:
        calls = [asyncio.wait_for(each, 0.1) for each in calls_of(client)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
    for error in errors:
        assert isinstance(error, TimeoutError)
        assert_hides_key(error)


@pytest.mark.parametrize("kind", [WalletClient, AsyncWalletClient])
@pytest.mark.parametrize(
    "mistake",
    [{"key": f"{KEY}\n"}, {"url": "wallet"}, {"timeout_s": 0}, {"ca_file": "missing.pem"}],
    ids=lambda mistake: next(iter(mistake)),
)
def test_nor_does_a_mistake_in_the_arguments(
    kind: Callable[..., object], mistake: dict[str, object]
) -> None:
    with pytest.raises(RejectedError) as rejected:
        kind(**{"url": "https://wallet.test", "key": KEY, **mistake})
    assert_hides_key(rejected.value)


def test_nor_do_the_attributes_of_a_client() -> None:
    with WalletClient("https://wallet.test", key=KEY) as client:
        assert KEY not in repr(vars(client))


FROZEN: Final = """
import asyncio, sys
from freezegun import freeze_time

with freeze_time("2031-02-03"):
    from ewallet_client import AsyncWalletClient, UnknownOutcomeError, WalletClient

    with WalletClient(sys.argv[1], timeout_s=0.2) as wallet:
        try:
            wallet.transfer("a", "b", "1", "USD", "t")
        except UnknownOutcomeError:
            print("blocking")

with freeze_time("2031-02-03", real_asyncio=True):
    wallet = AsyncWalletClient(sys.argv[1], timeout_s=0.2)
    try:
        asyncio.run(wallet.transfer("a", "b", "1", "USD", "t"))
    except UnknownOutcomeError:
        print("asyncio")
"""


@pytest.mark.slow
def test_a_call_to_a_wallet_that_is_down_ends_at_its_deadline_while_time_is_frozen() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        command = [sys.executable, "-c", FROZEN, f"http://127.0.0.1:{unused.getsockname()[1]}"]
        printed = subprocess.check_output(command, text=True, timeout=DEADLINE_S)
    assert printed.split() == ["blocking", "asyncio"]
