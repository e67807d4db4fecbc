"""Subcommands that ask a wallet: their common options, and how they print answers and faults."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from functools import update_wrapper
from http import HTTPStatus
from typing import Any, Final, TypeVar

import aiohttp
import click
from msgspec import Struct

from ewallet.cli.escaping import escape_text, json_line
from ewallet.cli.options import Function, setting
from ewallet_client import AsyncWalletClient, UnknownOutcomeError, WalletError

Response = TypeVar("Response")

EXIT_UNKNOWN_OUTCOME: Final = os.EX_TEMPFAIL
"""75: the change may have happened or not. Run the same command again to find out."""


class UnknownOutcome(click.ClickException):
    """Ends a command whose change may have happened or not."""

    exit_code = EXIT_UNKNOWN_OUTCOME


class Wallet(Struct, frozen=True):
    """The wallet that a command asks."""

    as_json: bool
    options: Mapping[str, Any]
    """Arguments of AsyncWalletClient."""

    def ask(self, query: Callable[[AsyncWalletClient], Awaitable[Response]]) -> Response:
        """Return the answer. A fault ends the command with a sentence.

        The exit code is 1, or EXIT_UNKNOWN_OUTCOME when a change may have happened.
        """

        async def session() -> Response:
            async with AsyncWalletClient(**self.options) as client:
                return await query(client)

        try:
            return asyncio.run(session())
        except WalletError as fault:
            is_open = isinstance(fault, UnknownOutcomeError)
            kind = UnknownOutcome if is_open else click.ClickException
            raise kind(escape_text(f"{fault}{_hint(fault)}")) from fault

    def show(
        self,
        query: Callable[[AsyncWalletClient], Awaitable[Response]],
        text_of: Callable[[Response], str],
    ) -> None:
        """Ask, and print the answer: its text, or the JSON document with --json."""
        response = self.ask(query)
        click.echo(json_line(response) if self.as_json else text_of(response))


def _hint(error: BaseException | None) -> str:
    """Return which option may help with an error of the client, or with its cause."""
    if isinstance(error, WalletError) and error.status == HTTPStatus.UNAUTHORIZED:
        return "\nName a valid API key with --key or EWALLET_KEY."
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return "\nName that file with --ca-file or EWALLET_CA_FILE."
    if isinstance(error, aiohttp.ClientError):
        return "\nStart a wallet with `ewallet up`, or name another with --url or EWALLET_URL."
    return "" if error is None else _hint(error.__cause__)


def asks_wallet(command: Function) -> Function:
    """Add the options that name a wallet to a command, and pass the command a `Wallet`."""

    def run(
        *, as_json: bool, url: str, timeout: float, key: Any, ca_file: Any, **options: Any
    ) -> None:
        named = {"url": url, "timeout_s": timeout, "key": key, "ca_file": ca_file}
        command(Wallet(as_json, named), **options)

    add_options: tuple[Callable[[Function], Function], ...] = (
        click.option("--json", "as_json", is_flag=True, help="Print the API's JSON document."),
        setting(
            "--timeout",
            type=click.FloatRange(min=0.1),
            default=30.0,
            help="Seconds until the command gives up.",
        ),
        setting("--key", help="API key or token. The variable keeps it out of lists of processes."),
        setting(
            "--ca-file",
            help="PEM file of the authority of an https:// wallet, if the system lacks it.",
        ),
        setting("--url", default="http://127.0.0.1:8080", help="Where the wallet listens."),
    )
    with_options: Function = update_wrapper(run, command)
    for add in add_options:
        with_options = add(with_options)
    return with_options
