"""A marketplace that keeps paying while its wallet's writers are killed: `make demo`.

The wallet has four partitions, two writers and all four commit protocols. It listens on a free
port, and its data is removed at the end. Ctrl-C ends the payments, and a second one the audit.
"""

import argparse
import asyncio
import os
import random
import re
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any, Final

from ewallet.host.parent_death import die_with
from ewallet_client import AsyncWalletClient, RejectedError, WalletError
from ewallet_client.types import LegRequest

UP: Final = ("up", "--http-port=0", "--partitions=4", "--writers=2", "--proxies=1")
OUTPUT: Final = "up.log"
"""The file in the data folder that gets the output of `ewallet up`."""
PROTOCOLS: Final = {
    "choreography": "saga, choreographed",
    "orchestration": "saga, orchestrated",
    "tcc": "try-confirm-cancel",
    "2pc": "two-phase commit",
}
CUSTOMERS: Final = ("alice", "noah", "samir", "yuna", "chloe", "pedro", "aisha", "emma")
SHOPS: Final = {"bakery": "Bread", "bookshop": "Books", "cinema": "Tickets", "florist": "Tulips"}
"""Each shop, and the reference of a purchase there."""
TOP_UP: Final = "1000.00"
FEE: Final = Decimal("0.30")
SHARE_WITH_FEE: Final = 0.25
PAUSE_S: Final = 0.4
"""Mean time between a customer's purchases."""
POLL_S: Final = 0.2
ATTEMPTS: Final = 3
TIMEOUT_S: Final = 300.0
"""How long the client retries. An overloaded machine may stall for much longer than a failover."""


class DemoError(Exception):
    """An `ewallet` command failed."""


class Marketplace:
    """Customers who buy from shops, and top up from the bank when their money runs out."""

    def __init__(self, client: AsyncWalletClient) -> None:
        self.client = client
        self.slowest_s = 0.0
        """The longest wait for a payment since this was last reset."""
        self._numbers = count(1)
        self._paying = {customer: asyncio.Lock() for customer in CUSTOMERS}
        self._random = random.Random(42)  # noqa: S311 - not a secret

    async def open(self) -> None:
        """Open the accounts. Money enters through the bank, which may go below zero."""
        await self.client.open_account("bank", "USD", overdraft_limit="1000000000000")
        for account in ("fees", *SHOPS):
            await self.client.open_account(account, "USD")
        for number, customer in enumerate(CUSTOMERS, 1001):
            await self.client.open_account(customer, "USD", metadata={"customer": f"c-{number}"})
            await self._top_up(customer)

    async def keep_buying(self, customer: str) -> None:
        """Make one purchase after the other, until cancelled."""
        while True:
            await asyncio.sleep(self._random.expovariate(1 / PAUSE_S))
            try:
                await self._timed(self._purchase, customer)
            except RejectedError as rejection:
                if rejection.code == "insufficient_funds":
                    await self._timed(self._top_up, customer)
                else:
                    print(f"A payment of {customer} was rejected: {rejection}")

    async def await_payments_in_flight(self) -> None:
        """Return when every payment that has begun has its outcome."""
        for paying in self._paying.values():
            async with paying:
                pass

    async def _timed(self, pay: Callable[[str], Awaitable[None]], customer: str) -> None:
        async with self._paying[customer]:
            began_s = monotonic()
            try:
                await pay(customer)
            finally:
                self.slowest_s = max(self.slowest_s, monotonic() - began_s)

    async def _purchase(self, customer: str) -> None:
        """Pay a shop and a fee in one atomic transaction, or only a shop, with any protocol."""
        order = f"order-{next(self._numbers)}"
        shop = self._random.choice(list(SHOPS))
        price = Decimal(self._random.randrange(200, 6000)) / 100
        if self._random.random() < SHARE_WITH_FEE:
            legs = [_leg(customer, shop, price, SHOPS[shop]), _leg(customer, "fees", FEE, "Fee")]
            await self.client.transaction(legs, order)
        else:
            await self.client.transfer(
                **_leg(customer, shop, price, SHOPS[shop]),
                transaction_id=order,
                metadata={"via": self._random.choice(("app", "card"))},
                coordination=self._random.choice(list(PROTOCOLS)),
            )

    async def _top_up(self, customer: str) -> None:
        key = f"top-up-{next(self._numbers)}"
        await self.client.transfer("bank", customer, TOP_UP, "USD", key, reference="Top-up")


def _leg(payer: str, payee: str, amount: Decimal, reference: str) -> LegRequest:
    return {
        "from_account_id": payer,
        "to_account_id": payee,
        "amount": str(amount),
        "currency": "USD",
        "reference": reference,
    }


async def introduce(market: Marketplace, url: str) -> None:
    """Open the marketplace, make a transfer with each commit protocol, and print the links."""
    await market.open()
    print("\nOne transfer with each commit protocol. Its steps are under Technical details:")
    for protocol, title in PROTOCOLS.items():
        key = f"demo-{protocol}"  # alice and the bakery are in different partitions
        await market.client.transfer("alice", "bakery", "12.30", "USD", key, coordination=protocol)
        print(f"  {title:<20} {url}/console#/transfers/alice/{key}")
    print(f"\nWatch the payments:    {url}/console")
    print(f"Try the API:           {url}/docs")


async def keep_killing(market: Marketplace, folder: Path, interval_s: float) -> None:
    """Kill the leader of partition 0, again and again. `ewallet up` restarts it as a standby."""
    print(f"\n{len(CUSTOMERS)} customers keep paying. A writer is killed every {interval_s:g} s.")
    print("Ctrl-C stops, and audits the books.\n")
    while True:
        await asyncio.sleep(interval_s)
        leaders = await settled_leaders(market.client)
        victim = leaders[0]
        led = ", ".join(str(number) for number, each in enumerate(leaders) if each == victim)
        market.slowest_s = 0.0
        with suppress(ProcessLookupError):  # the user was faster
            os.kill(process_of(victim, folder), signal.SIGKILL)
        print(f"{datetime.now(UTC):%H:%M:%S} kill -9 {victim}, the leader of partitions {led}")
        await settled_leaders(market.client, without=victim)
        await market.await_payments_in_flight()
        print(f"{'':8} Recovered. The slowest payment waited {market.slowest_s:.1f} s.")


async def settled_leaders(client: AsyncWalletClient, without: str = "") -> list[str]:
    """Wait until each partition has a leader and a standby, and return the leaders' ids."""
    while True:
        status = await client.status()
        leaders = [each["writer"]["id"] for each in status["partitions"] if each["writer"]]
        if not status["missing"] and not status["without_standby"] and without not in leaders:
            return leaders
        await asyncio.sleep(POLL_S)


def process_of(writer_id: str, folder: Path) -> int:
    """Return a writer's process id, which it logs when it starts."""
    logs = "".join(log.read_text() for log in folder.glob("logs/writer*.log"))
    (process_id,) = re.findall(rf"Starting as {writer_id} \(process (\d+)\)", logs)
    return int(process_id)


async def audit(client: AsyncWalletClient, folder: Path, past: datetime) -> None:
    """Show a past balance from a reader and from a replay, and verify the whole history."""
    moment = past.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    now = await client.account("alice")
    then = await client.account("alice", at=moment)
    print(f"\nalice has {now['balance']} USD. Halfway through, she had {then['balance']} USD.")
    print("The journals alone give the same answer (c0 is the journal of the coordinator):")
    await show(folder, "replay", "--until", moment, timeout_status=1)
    await show(folder, "verify", timeout_status=os.EX_UNAVAILABLE)


async def show(folder: Path, *arguments: str, timeout_status: int) -> None:
    """Print an `ewallet` command and its output. Retry it if it may only have timed out."""
    for _ in range(ATTEMPTS):
        print("\n$ ewallet", *arguments)
        async with ewallet(folder, *arguments) as process:
            status = await process.wait()
        if status != timeout_status:
            break
    if status != 0:
        raise DemoError(f"`ewallet {arguments[0]}` exited with {status}.")


@asynccontextmanager
async def ewallet(
    folder: Path, *arguments: str, **streams: Any
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run an `ewallet` command on a data folder, and stop it at the end of the block."""
    # The user's own settings could name a real wallet, or its backup.
    environment = {name: each for name, each in os.environ.items() if "EWALLET_" not in name}
    environment["EWALLET_DATA_DIR"] = str(folder)
    environment["EWALLET_COORDINATION_CHOICES"] = ",".join(PROTOCOLS)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-P", "-m", "ewallet", *arguments),
        env=environment,
        start_new_session=True,  # the audit needs the wallet after Ctrl-C
        preexec_fn=die_with(os.getpid()),
        **streams,
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.terminate()
        await process.wait()


async def race(*coroutines: Coroutine[Any, Any, object]) -> None:
    """Run coroutines until one returns or raises, and cancel the others."""
    tasks = [asyncio.create_task(each) for each in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()


async def present(folder: Path, stop: asyncio.Event, options: argparse.Namespace) -> None:
    """Set the marketplace up, run it until `stop` or for the given time, and audit it."""
    while not (ready := re.search(r"ready: (http\S+) ", (folder / OUTPUT).read_text())):
        if stop.is_set():
            return
        await asyncio.sleep(POLL_S)
    url = ready[1]
    async with AsyncWalletClient(url, timeout_s=TIMEOUT_S) as client:
        market = Marketplace(client)
        await race(stop.wait(), introduce(market, url))
        if stop.is_set():
            return
        began = datetime.now(UTC)
        await race(
            stop.wait(),
            asyncio.sleep(options.seconds),
            keep_killing(market, folder, options.kill_every),
            *map(market.keep_buying, CUSTOMERS),
        )
        halfway = began + (datetime.now(UTC) - began) / 2
        stop.clear()
        await race(stop.wait(), audit(client, folder, halfway))


async def fail_on_exit(wallet: asyncio.subprocess.Process, folder: Path) -> None:
    """Raise DemoError with the output of `ewallet up` if it exits."""
    code = await wallet.wait()
    raise DemoError(f"`ewallet up` exited with {code}:\n{(folder / OUTPUT).read_text()}")


async def main(options: argparse.Namespace) -> None:
    """Run the wallet in a temporary folder. No signal interrupts its stop, or the removal."""
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    with TemporaryDirectory(prefix="ewallet-demo-") as name:
        folder = Path(name)
        print(f"Starting a wallet with four partitions and two writers in {folder}")
        with (folder / OUTPUT).open("w") as output:
            async with ewallet(folder, *UP, stdout=output, stderr=output) as wallet:
                await race(present(folder, stop, options), fail_on_exit(wallet, folder))
    print("\nThe wallet has stopped, and its data is removed. `make up` starts one that keeps it.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=inf, help="stop paying after this time")
    parser.add_argument("--kill-every", type=float, default=20, help="seconds between failovers")
    try:
        asyncio.run(main(parser.parse_args()))
    except (DemoError, WalletError) as error:
        sys.exit(f"The demo failed: {error}")
