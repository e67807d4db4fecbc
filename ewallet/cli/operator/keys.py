"""`ewallet keys`: make, list and revoke API keys."""

import asyncio
import re
import secrets
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any, Final

import click

from ewallet.cli.operator.connection import connected, names_servers, run_work
from ewallet.cli.options import IDENTIFIER
from ewallet.cli.tables import render_table
from infra.broker.slot_map import read_slot_map
from proxy.access.authentication import REFRESH_S
from proxy.access.identity import Scope
from proxy.access.keys import KEYS_MAX, ApiKey, change_keys, make_key, read_keys

_DURATION: Final = re.compile(r"([0-9]{1,5})([dhm])")
_UNITS_S: Final = {"d": 86_400, "h": 3_600, "m": 60}

_KEY_ID_BYTES: Final = 4
_SECRET_BYTES: Final = 32

_KNOWN_S: Final = REFRESH_S + 1
"""After this time every proxy has read the changed list."""

_HEADER: Final = ("id", "name", "scopes", "created", "expires")


class Duration(click.ParamType[int]):
    """A time such as 90d, 12h or 30m, in seconds."""

    name = "duration"

    def convert(
        self, value: str | int, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        """Return the seconds."""
        found = _DURATION.fullmatch(str(value))
        if found is None:
            self.fail(f"{value!r} is no duration such as 90d, 12h or 30m", param, ctx)
        return int(found[1]) * _UNITS_S[found[2]]


@click.group()
def keys() -> None:
    """Make, list and revoke API keys.

    A wallet needs them if it runs with EWALLET_AUTH=1. To replace a key, create a second one with
    the same name, and revoke the first one later. Backups contain no keys.
    """


@keys.command("create")
@click.argument("name", type=IDENTIFIER)
@click.option(
    "--scope",
    "scopes",
    type=click.Choice([scope.value for scope in Scope]),
    multiple=True,
    required=True,
    help="A right that the key has. Repeat the option for several rights.",
)
@click.option(
    "--expires", type=Duration(), help="Time until it expires, such as 90d; never if unset."
)
@names_servers
def create_key(name: str, scopes: tuple[str, ...], expires: int | None, **options: Any) -> None:
    """Make a key for the client NAME, and print it once.

    \b
    Scopes:
      read           read and watch its own accounts
      transfer       pay from its own accounts
      open           open accounts
      operate        freeze, close and reopen accounts, and lower limits
      issue          grant overdrafts, with `open` or `operate`: creates money
      monitor        see the status of the wallet
      every-account  apply the other scopes to the accounts of all owners
    """  # noqa: D301 - click reads the backspace
    now_s = int(time.time())
    key, stored = make_key(
        name,
        [scope for scope in Scope if scope in scopes],
        key_id=secrets.token_hex(_KEY_ID_BYTES),
        secret=secrets.token_hex(_SECRET_BYTES),
        now_s=now_s,
        expires_at=None if expires is None else now_s + expires,
    )

    def add(known: list[ApiKey]) -> list[ApiKey]:
        if len(known) >= KEYS_MAX:
            raise click.ClickException(f"There are {KEYS_MAX} keys already. Revoke old ones first.")
        return [*known, stored]

    _change(add, options)
    click.echo(f"Key {stored.key_id} of {name}. Keep it: it is not shown again.", err=True)
    click.echo(key)


@keys.command("list")
@names_servers
def list_keys(**options: Any) -> None:
    """Show all keys, without their secrets."""

    async def show() -> None:
        async with connected("keys", options) as broker:
            rows = [_row(key) for key in await read_keys(broker)]
        click.echo(render_table(_HEADER, rows))

    run_work(show())


@keys.command("revoke")
@click.argument("key_id", metavar="KEY_ID")
@names_servers
def revoke_key(key_id: str, **options: Any) -> None:
    """End the key KEY_ID, which `ewallet keys list` shows. Its open connections end too."""

    def remove(known: list[ApiKey]) -> list[ApiKey]:
        left = [key for key in known if key.key_id != key_id]
        if len(left) == len(known):
            raise click.ClickException(f"There is no key {key_id}: see `ewallet keys list`.")
        return left

    _change(remove, options)
    click.echo(f"Key {key_id} is revoked.")


def _change(change: Callable[[list[ApiKey]], list[ApiKey]], options: dict[str, Any]) -> None:
    """Change the list, and wait until all proxies know."""

    async def work() -> None:
        async with connected("keys", options) as broker:
            await read_slot_map(broker)  # tells if there is no wallet
            await change_keys(broker, change)
        await asyncio.sleep(_KNOWN_S)

    run_work(work())


def _row(key: ApiKey) -> tuple[str | None, ...]:
    expires = None if key.expires_at is None else _moment(key.expires_at)
    return key.key_id, key.name, " ".join(key.scopes), _moment(key.created_at), expires


def _moment(unix_s: int) -> str:
    return datetime.fromtimestamp(unix_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
