"""The PostgreSQL peer's web process. It implements the wallet's endpoints with stored functions.

It is tuned as an experienced team would tune it: uvloop, typed decoding, prepared statements and
one round trip per transfer.
"""

import asyncio
import signal
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Annotated, Any

import asyncpg
import msgspec
import orjson
import uvloop
from aiohttp import web

AccountId = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_-]{1,64}\Z")]
Amount = Annotated[str, msgspec.Meta(pattern=r"\A(0|[1-9][0-9]{0,14})(\.[0-9]{1,2})?\Z")]
Currency = Annotated[str, msgspec.Meta(pattern=r"\A[A-Z]{3}\Z")]

DECIMALS = {"USD": 2, "EUR": 2, "KRW": 0}
STATUS_OF_CODE = {"account_not_found": 404}
TRANSFER = "SELECT code, balance, seq, at FROM transfer($1, $2, $3, $4, $5)"
OPEN = """
    INSERT INTO accounts (account_id, currency, overdraft_minor) VALUES ($1, $2, $3)
    ON CONFLICT (account_id) DO UPDATE SET currency = accounts.currency
    RETURNING currency = $2 AND overdraft_minor = $3
"""
BALANCE = "SELECT currency, balance_minor FROM accounts WHERE account_id = $1"
TRANSFER_BATCH = "SELECT transfer_batch($1, $2, $3, $4, $5)"
QUERIES = (TRANSFER, TRANSFER_BATCH, OPEN, BALANCE)


class Transfer(msgspec.Struct, forbid_unknown_fields=True):
    from_account_id: AccountId
    to_account_id: AccountId
    amount: Amount
    currency: Currency
    transaction_id: AccountId


class OpenAccount(msgspec.Struct, forbid_unknown_fields=True):
    currency: Currency
    overdraft_limit: Amount = "0"


class Pool:
    """A LIFO pool of connections with prepared statements.

    asyncpg's own pool costs a task and a lookup per call. The backend of the most recently used
    connection is probably still in the CPU cache.
    """

    def __init__(self) -> None:
        self._idle: list[dict[str, Any]] = []
        self._waiting: deque[asyncio.Future[dict[str, Any]]] = deque()

    async def connect(self, dsn: str, connections: int) -> None:
        for _ in range(connections):
            connection = await asyncpg.connect(dsn)
            statements = {query: await connection.prepare(query) for query in QUERIES}
            self._idle.append(statements)

    async def row(self, query: str, *arguments: object) -> Any:
        """Wait for a free connection, run one of QUERIES, and return its first row."""
        if self._idle:
            statements = self._idle.pop()
        else:
            free = asyncio.get_running_loop().create_future()
            self._waiting.append(free)
            statements = await free
        try:
            return await statements[query].fetchrow(*arguments)
        finally:
            self._release(statements)

    def _release(self, statements: dict[str, Any]) -> None:
        while self._waiting:
            free = self._waiting.popleft()
            if not free.done():  # it is done if its client has left
                free.set_result(statements)
                return
        self._idle.append(statements)


class RejectedError(Exception):
    """A request that is rejected with a problem document."""

    def __init__(self, status: int, code: str) -> None:
        super().__init__(code)
        self.status = status
        self.code = code


def minor_units(amount: str, currency: str) -> int:
    """Turn "10.5" USD into 1050; reject an unknown currency or more decimals than it has."""
    decimals = DECIMALS.get(currency)
    whole, _, fraction = amount.partition(".")
    if decimals is None or len(fraction) > decimals:
        raise RejectedError(400, "malformed")
    return int(whole + fraction.ljust(decimals, "0"))


def decimal_string(minor: int, currency: str) -> str:
    """Turn -1050 USD into "-10.50"."""
    decimals = DECIMALS[currency]
    digits = str(abs(minor)).rjust(decimals + 1, "0")
    sign = "-" if minor < 0 else ""
    if not decimals:
        return sign + digits
    return f"{sign}{digits[:-decimals]}.{digits[-decimals:]}"


def respond(status: int, document: dict[str, Any], headers: dict[str, str]) -> web.Response:
    headers["Content-Type"] = "application/json"
    return web.Response(
        body=orjson.dumps(document, option=orjson.OPT_UTC_Z), status=status, headers=headers
    )


class Wallet:
    """The endpoints that the benchmark uses, over one connection pool."""

    def __init__(self, pool: Pool) -> None:
        self._pool = pool
        self._transfer = msgspec.json.Decoder(Transfer)
        self._transfers = msgspec.json.Decoder(list[Transfer])
        self._batch_lock = asyncio.Lock()
        """Serialises batches here: calls that wait in the server block pruning of old rows."""
        self._open = msgspec.json.Decoder(OpenAccount)

    async def transfer(self, request: web.Request) -> web.Response:
        wanted = self._transfer.decode(await request.read())
        amount_minor = minor_units(wanted.amount, wanted.currency)
        if amount_minor == 0 or wanted.from_account_id == wanted.to_account_id:
            raise RejectedError(422, "same_account" if amount_minor else "malformed")
        code, balance, sequence, at = await self._pool.row(
            TRANSFER,
            wanted.from_account_id,
            wanted.to_account_id,
            amount_minor,
            wanted.currency,
            wanted.transaction_id,
        )
        account, transaction = wanted.from_account_id, wanted.transaction_id
        headers = {"Location": f"/wallet/accounts/{account}/transfers/{transaction}"}
        if code == "replayed":
            headers["Idempotent-Replayed"] = "true"
        elif code != "completed":
            raise RejectedError(422, code)
        document = {
            "transaction_id": wanted.transaction_id,
            "from_account_id": wanted.from_account_id,
            "to_account_id": wanted.to_account_id,
            "amount": decimal_string(amount_minor, wanted.currency),
            "currency": wanted.currency,
            "status": "completed",
            "balance": decimal_string(balance, wanted.currency),
            "sequence": sequence,
            "completed_at": at,
        }
        return respond(201, document, headers)

    async def transfer_batch(self, request: web.Request) -> web.Response:
        wanted = self._transfers.decode(await request.read())
        amounts = [minor_units(each.amount, each.currency) for each in wanted]
        if 0 in amounts or any(each.from_account_id == each.to_account_id for each in wanted):
            raise RejectedError(422, "malformed")
        columns = (
            [each.from_account_id for each in wanted],
            [each.to_account_id for each in wanted],
            amounts,
            [each.currency for each in wanted],
            [each.transaction_id for each in wanted],
        )
        async with self._batch_lock:
            (codes,) = await self._pool.row(TRANSFER_BATCH, *columns)
        outcomes = [
            {"transaction_id": each.transaction_id, "status": code}
            if code == "completed"
            else {"transaction_id": each.transaction_id, "status": "rejected", "code": code}
            for each, code in zip(wanted, codes, strict=True)
        ]
        return web.Response(body=orjson.dumps(outcomes), content_type="application/json")

    async def open_account(self, request: web.Request) -> web.Response:
        account_id = request.match_info["account_id"]
        wanted = self._open.decode(await request.read())
        limit_minor = minor_units(wanted.overdraft_limit, wanted.currency)
        (same,) = await self._pool.row(OPEN, account_id, wanted.currency, limit_minor)
        if not same:
            raise RejectedError(409, "account_exists")
        return respond(201, {"account_id": account_id, "currency": wanted.currency}, {})

    async def balance(self, request: web.Request) -> web.Response:
        account_id = request.match_info["account_id"]
        row = await self._pool.row(BALANCE, account_id)
        if row is None:
            raise RejectedError(404, "account_not_found")
        currency, balance_minor = row
        balance = decimal_string(balance_minor, currency)
        return respond(
            200, {"account_id": account_id, "currency": currency, "balance": balance}, {}
        )


Handler = Callable[[web.Request], Awaitable[web.Response]]


def with_problems(handler: Handler) -> Handler:
    """Turn the exceptions of a handler into problem documents.

    aiohttp's middlewares would do the same, but cost some microseconds for each request.
    """

    async def wrapped(request: web.Request) -> web.Response:
        try:
            return await handler(request)
        except msgspec.DecodeError:  # also the parent of ValidationError
            return problem(400, "malformed")
        except RejectedError as rejected:
            return problem(rejected.status, rejected.code)
        except asyncpg.PostgresError as error:
            if error.sqlstate != "WA001":
                raise
            return problem(STATUS_OF_CODE.get(str(error), 422), str(error))

    return wrapped


def problem(status: int, code: str) -> web.Response:
    return web.Response(
        body=orjson.dumps({"status": status, "code": code}),
        status=status,
        content_type="application/problem+json",
    )


async def serve(dsn: str, port: int, connections: int) -> None:
    """Serve until SIGTERM or SIGINT. Print a line with "ready" when the port is open."""
    pool = Pool()
    await pool.connect(dsn, connections)
    wallet = Wallet(pool)
    app = web.Application(client_max_size=4 * 1024 * 1024)
    app.router.add_post("/wallet/transfer", with_problems(wallet.transfer))
    app.router.add_post("/wallet/transfers", with_problems(wallet.transfer_batch))
    app.router.add_put("/wallet/accounts/{account_id}", with_problems(wallet.open_account))
    app.router.add_get("/wallet/accounts/{account_id}", with_problems(wallet.balance))
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port, backlog=1024).start()
    print("ready", flush=True)
    stop = asyncio.Event()
    for name in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(name, stop.set)
    await stop.wait()
    await runner.cleanup()


if __name__ == "__main__":
    uvloop.run(serve(sys.argv[1], int(sys.argv[2]), int(sys.argv[3])))
