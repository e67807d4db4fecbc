"""A wallet with authentication for the recipes' blocking client, whose clock tests advance."""

import asyncio
import runpy
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Final
from uuid import uuid4

from ewallet_client import RejectedError, WalletClient
from proxy.access.authentication import Authenticator
from proxy.access.identity import Scope
from tests.proxy.access.issuer import key_for
from tests.proxy.conftest import HttpWallet, run_wallet

RECIPES: Final = Path(__file__).parents[2] / "examples" / "recipes"
PLATFORM_SCOPES: Final = ("read", "open", "issue", "transfer", "every-account", "force")
"""Those that the guide names."""


@dataclass
class RecipeWallet:
    """A running wallet with four partitions, and its three clients."""

    served: HttpWallet
    platform: WalletClient
    """Runs the recipes."""
    office: WalletClient
    """Has every scope, and prepares the accounts."""
    ann: WalletClient
    """Owns the payers."""

    def now(self) -> datetime:
        return datetime.fromtimestamp(self.served.world.now_ms() / 1_000, UTC)

    def pass_time(self, duration: timedelta) -> None:
        self.served.time.passed_ms += duration // timedelta(milliseconds=1)

    def balance(self, account_id: str) -> Decimal:
        """Return an account's balance, which is 0 if it doesn't exist."""
        try:
            return Decimal(self.office.account(account_id)["balance"])
        except RejectedError as error:
            if error.code != "account_not_found":
                raise
            return Decimal(0)

    def new_bank(self, currency: str = "USD", limit: str = "1000000") -> str:
        """Open an account with an overdraft limit, and return its id."""
        return self.office.open_account(uuid4().hex, currency, limit)["account_id"]

    def move(self, payer: str, payee: str, amount: Decimal | int, currency: str = "USD") -> None:
        """Transfer an amount under a new id, unless it is 0."""
        if amount:
            self.office.transfer(payer, payee, Decimal(amount), currency, uuid4().hex)

    def fund(self, account_id: str, usd: int = 50) -> None:
        """Open an account of Ann's with some money."""
        self.office.open_account(account_id, "USD", owner="ann")
        self.move(self.new_bank(), account_id, usd)


@contextmanager
def serve() -> Iterator[RecipeWallet]:
    """Run the wallet in a thread of its own."""
    scopes = {
        "platform": [Scope(each) for each in PLATFORM_SCOPES],
        "office": [*Scope],
        "ann": [Scope.READ, Scope.OPEN, Scope.TRANSFER],
    }
    keys = {name: key_for(name, *each) for name, each in scopes.items()}
    started: Future[HttpWallet] = Future()
    finished: Future[None] = Future()

    async def run() -> None:
        authenticator = Authenticator()
        authenticator.use_keys([stored for _, stored in keys.values()])
        async with run_wallet(partition_count=4, authenticator=authenticator) as served:
            started.set_result(served)
            await asyncio.wrap_future(finished)

    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(asyncio.run, run())
        try:
            served = started.result(timeout=60)
            with (
                WalletClient(served.url, key=keys["platform"][0]) as platform,
                WalletClient(served.url, key=keys["office"][0]) as office,
                WalletClient(served.url, key=keys["ann"][0]) as ann,
            ):
                yield RecipeWallet(served, platform, office, ann)
        finally:
            finished.set_result(None)
            running.result()


def load(name: str) -> SimpleNamespace:
    """Return a recipe, with new account ids. RECIPES must be on `sys.path`."""
    return SimpleNamespace(**runpy.run_path(str(RECIPES / f"{name}.py")))


def at_once(*calls: Callable[[], object]) -> list[object]:
    """Make calls concurrently, and return each one's result, or the code of its rejection."""

    def outcome(call: Callable[[], object]) -> object:
        try:
            return call()
        except RejectedError as error:
            return error.code

    with ThreadPoolExecutor(len(calls)) as threads:
        return [*threads.map(outcome, calls)]
