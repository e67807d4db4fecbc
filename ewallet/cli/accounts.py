"""`ewallet accounts`: open accounts, list and change them, and watch their balances."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import click

from ewallet.cli.escaping import escape_line, json_line
from ewallet.cli.options import IDENTIFIER
from ewallet.cli.requests import Wallet, asks_wallet
from ewallet.cli.tables import ACCOUNT_FIELDS, page_text, render_documents
from ewallet_client import AsyncWalletClient
from ewallet_client.types import AccountOpened, AccountUpdate
from proxy.requests.fields import STATUSES

AMOUNT_WIDTH = 12


@click.group()
def accounts() -> None:
    """Open, list, change and watch accounts."""


@accounts.command("open")
@click.argument("account_id", metavar="ID", type=IDENTIFIER)
@click.option("--currency", required=True, help="ISO 4217 code, such as USD.")
@click.option("--overdraft-limit", help="How far below zero it may go, such as 10.00.")
@click.option("--owner", help="Name of the client that may pay from it. By default it is you.")
@asks_wallet
def open_account(wallet: Wallet, **settings: Any) -> None:
    """Open the account ID. Doing it again changes nothing."""
    wallet.show(lambda client: client.open_account(**settings), opened_text)


def opened_text(opened: AccountOpened) -> str:
    """Return a line about an account that is open."""
    return (
        f"{opened['account_id']} is open: {opened['currency']}, overdraft limit "
        f"{opened['overdraft_limit']}, partition {opened['partition']}"
    )


@accounts.command("list")
@click.option("--owner", help="List only the accounts of this owner.")
@click.option("--limit", type=click.IntRange(min=1), help="Accounts per page.")
@click.option("--page-token", help="Token of the page. The previous page shows it.")
@asks_wallet
def list_accounts(wallet: Wallet, **page: Any) -> None:
    """List the accounts that you may read, in the order of their ids."""
    wallet.show(
        lambda client: client.accounts(**page),
        lambda page: page_text(ACCOUNT_FIELDS, page["accounts"], page["next_page_token"]),
    )


@accounts.command("change")
@click.argument("account_id", metavar="ID", type=IDENTIFIER)
@click.option("--owner", help="Name of the client that may pay from it.")
@click.option("--overdraft-limit", help="How far below zero it may go, such as 10.00.")
@click.option(
    "--status",
    type=click.Choice(list(STATUSES)),
    help="A frozen account pays nothing, and a closed one also receives nothing.",
)
@asks_wallet
def change_account(wallet: Wallet, **settings: Any) -> None:
    """Change the account ID. Options that you leave out change nothing."""
    wallet.show(
        lambda client: client.change_account(**settings),
        lambda account: render_documents(ACCOUNT_FIELDS, [account]),
    )


@accounts.command("watch")
@click.argument("account_ids", metavar="ID...", type=IDENTIFIER, nargs=-1, required=True)
@asks_wallet
def watch_accounts(wallet: Wallet, *, account_ids: tuple[str, ...]) -> None:
    """Show accounts and their changes until Ctrl-C.

    The command reconnects by itself and misses nothing. If that takes longer than --timeout, it
    ends. With --json each line is a message as /openapi.json describes it.
    """
    width = max(map(len, account_ids))
    if not wallet.as_json:
        click.echo(watch_header(width))

    def show(news: AccountUpdate) -> None:
        click.echo(json_line(news) if wallet.as_json else watch_line(news, width))

    with suppress(KeyboardInterrupt):
        wallet.ask(lambda client: watch(client, account_ids, show))


async def watch(
    client: AsyncWalletClient, account_ids: Sequence[str], show: Callable[[AccountUpdate], None]
) -> None:
    """Show messages about accounts until cancelled, and on standard error each lost connection."""

    def say_lost(reason: str) -> None:
        click.echo(f"trying again: {reason}", err=True)

    async with client.subscribe(*account_ids, on_loss=say_lost) as live:
        async for news in live:
            show(news)


def watch_header(width: int) -> str:
    """Return the header for the lines of `watch_line`."""
    amounts = "".join(f"{name:>{AMOUNT_WIDTH}}" for name in ("balance", "held", "available"))
    return f"{'at':<24}  {'account':<{width}}{amounts}  change"


def watch_line(news: AccountUpdate, width: int) -> str:
    """Return a line about an account whose id has at most `width` characters."""
    numbers = (news["balance"], news["held"], news["available"])
    amounts = "".join(f"{number:>{AMOUNT_WIDTH}}" for number in numbers)
    line = f"{news['at']}  {news['account_id']:<{width}}{amounts}  {change_text(news)}"
    return f"{line} (changes before it were left out)" if news["conflated"] else line.rstrip()


def change_text(news: AccountUpdate) -> str:
    """Return what happened, in a few words."""
    if news["type"] == "change":
        change = f"{news['direction']} {news['amount']} {news['currency']}"
        reference = f": {escape_line(news['reference'])}" if news.get("reference") else ""
        return f"{change}, {news['transaction_id']}{reference}"
    status = news.get("status", "open")
    return f"{news['currency']}, account {status}"
