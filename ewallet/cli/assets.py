"""`ewallet assets`: define and list custom assets."""

from functools import cache
from typing import Final

import click

from contracts.limits import ASSET_DECIMALS_MAX
from contracts.money import CurrencyLookup, asset_currency, is_asset_code, iso_currency
from ewallet.cli.options import CONSISTENCY
from ewallet.cli.requests import Wallet, wallet_options
from ewallet.cli.tables import render_documents
from ewallet_client.types import Consistency

_FIELDS: Final = ("code", "decimals", "defined_at")


@click.group()
def assets() -> None:
    """Define and list custom assets, such as points."""


@assets.command("define")
@click.argument("code")
@click.option(
    "--decimals",
    type=click.IntRange(0, ASSET_DECIMALS_MAX),
    required=True,
    help="Decimal places of its amounts. They can never change.",
)
@wallet_options
def define_asset(wallet: Wallet, *, code: str, decimals: int) -> None:
    """Define the asset CODE: 3 to 8 capitals or digits. The command is idempotent."""
    wallet.show(
        lambda client: client.define_asset(code, decimals),
        lambda asset: render_documents(_FIELDS, [asset]),
    )


@assets.command("list")
@CONSISTENCY
@wallet_options
def list_assets(wallet: Wallet, *, consistency: Consistency | None) -> None:
    """List all custom assets, ordered by code."""
    wallet.show(
        lambda client: client.assets(consistency=consistency),
        lambda found: render_documents(_FIELDS, found["assets"]),
    )


def currency_lookup(wallet: Wallet) -> CurrencyLookup:
    """Return a lookup that asks the wallet once, and only for a code that may be an asset's."""

    @cache
    def defined() -> dict[str, str]:
        try:
            found = wallet.request(lambda client: client.assets())["assets"]
        except click.ClickException as error:
            click.echo(f"Custom assets could not be listed: {error.message}", err=True)
            return {}
        return {each["code"]: asset_currency(each["code"], each["decimals"]) for each in found}

    return lambda code: iso_currency(code) or (defined().get(code) if is_asset_code(code) else None)
