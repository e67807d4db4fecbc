"""Starts a wallet with authentication, and the app on top of it: `make app`."""

import argparse
import asyncio
import logging
import os
import secrets
import signal
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from aiohttp import web

from ewallet.host.parent_death import die_with
from ewallet_client import AsyncWalletClient

from .customers import Customers
from .payments import Payments
from .pretend import PretendProvider
from .server import Server
from .tokens import AUDIENCE, ISSUER, Tokens

HOST = "127.0.0.1"
EWALLET = (sys.executable, "-m", "ewallet")
SCOPES = ("read", "open", "issue", "transfer", "every-account")
OTHER_PORTS = 'If a port is in use, run: make app OPTIONS="--port 9000 --wallet-port 9001"'


def main(options: argparse.Namespace) -> None:
    """Run until Ctrl-C."""
    os.umask(0o077)  # only this user may read the secrets and the databases
    folder = options.data_dir.resolve()
    folder.mkdir(parents=True, exist_ok=True)
    # A browser keeps the cookies of these two apart, so each can have its own customer.
    origins = [f"http://{HOST}:{options.port}", f"http://localhost:{options.port}"]
    signing_key = stored(folder / "signing-key", lambda: secrets.token_bytes(32))
    tokens = Tokens(signing_key, options.token_seconds)
    (folder / "jwks.json").write_text(tokens.public_keys())

    # The user's own settings could name a real wallet, or its backup.
    settings = {name: value for name, value in os.environ.items() if "EWALLET_" not in name}
    settings |= {
        "EWALLET_DATA_DIR": str(folder / "wallet"),
        "EWALLET_HTTP_PORT": str(options.wallet_port),
        "EWALLET_AUTH": "1",
        "EWALLET_JWT_ISSUER": ISSUER,
        "EWALLET_JWT_AUDIENCE": AUDIENCE,
        "EWALLET_JWT_KEYS": str(folder / "jwks.json"),
        "EWALLET_HTTP_ORIGINS": ",".join(origins),
    }
    print(f"Starting a wallet. All data is in {folder}")
    with running_wallet(settings, folder / "wallet.log"):
        key = stored(folder / "api-key", lambda: create_key(settings))
        address = f"{HOST}:{options.wallet_port}"
        wallet = AsyncWalletClient(f"http://{address}", key=key.decode().strip())
        db = connect(folder / "app.db")
        db.executescript((Path(__file__).parent / "schema.sql").read_text())
        cards = PretendProvider(connect(folder / "pretend-cards.db"))
        bank = PretendProvider(connect(folder / "pretend-bank.db"))
        payments = Payments(db, wallet, cards, bank)
        subscribe_url = f"ws://{address}/wallet/subscribe"
        server = Server(Customers(db, wallet), payments, tokens, origins, subscribe_url)
        asyncio.run(serve(server, options.port))


async def serve(server: Server, port: int) -> None:
    """Serve the app on loopback, and settle its pending payments."""
    await server.payments.open_accounts()
    runner = web.AppRunner(server.application())
    await runner.setup()
    try:
        await web.TCPSite(runner, HOST, port).start()
        print(f"The app is ready. Open {server.origins[0]}, and {server.origins[1]} for a friend.")
        await server.payments.keep_settling()
    except OSError as error:
        sys.exit(f"{error}\n{OTHER_PORTS}")
    finally:
        await runner.cleanup()


@contextmanager
def running_wallet(settings: dict[str, str], log: Path) -> Iterator[None]:
    """Run `ewallet up` during the block. In production, the wallet is a service of its own."""
    with log.open("w") as output:
        process = subprocess.Popen(
            [*EWALLET, "up", "--proxies=1"],
            env=settings,
            stdout=output,
            stderr=output,
            start_new_session=True,  # so Ctrl-C stops the app first
            preexec_fn=die_with(os.getpid()),  # noqa: PLW1509 - there are no threads yet
        )
    try:
        while "ready: http" not in log.read_text():
            if process.poll() is not None:
                sys.exit(f"The wallet did not start:\n{log.read_text()}{OTHER_PORTS}")
            time.sleep(0.1)
        yield
    finally:
        process.terminate()
        process.wait()


def create_key(settings: dict[str, str]) -> bytes:
    """Create the app's API key, which can pay from every account."""
    command = [*EWALLET, "keys", "create", "app", *(f"--scope={each}" for each in SCOPES)]
    created = subprocess.run(command, env=settings, capture_output=True, check=False)
    if created.returncode != 0:
        sys.exit(f"The app's key could not be created: {created.stderr.decode()}")
    return created.stdout


def stored(path: Path, generate: Callable[[], bytes]) -> bytes:
    """Return the secret in a file, which the first start generates."""
    if not path.exists():
        draft = path.with_suffix(".new")
        draft.write_bytes(generate())
        draft.rename(path)
    return path.read_bytes()


def connect(path: Path) -> sqlite3.Connection:
    """Open a database in which each statement is on disk when it returns."""
    db = sqlite3.connect(path, isolation_level=None)
    db.row_factory = sqlite3.Row
    db.execute("PRAGMA journal_mode = WAL")
    db.execute("PRAGMA synchronous = FULL")
    return db


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data-dir", type=Path, default=".ewallet-app", help="holds all data")
    parser.add_argument("--port", type=int, default=8000, help="the app's port")
    parser.add_argument("--wallet-port", type=int, default=8001, help="the wallet's port")
    parser.add_argument("--token-seconds", type=int, default=300, help="a token's lifetime")
    logging.basicConfig(format="%(levelname)s %(message)s")
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # also in a background job
    with suppress(KeyboardInterrupt):
        main(parser.parse_args())
