"""Authorisation rules that depend on the content of a request, not only on its endpoint.

An overdraft creates money, so only the scope `issue` grants one. There are three ways to grant one:
opening an account with a limit, raising a limit, and giving an account with a limit a new owner.
"""

from contracts.messages.commands import (
    ChangeAccount,
    OpenAccount,
    Refund,
    Transaction,
    Transfer,
    is_forced,
)
from contracts.messages.queries import AccountResponse
from proxy.access.identity import Identity, Scope
from proxy.problems import INSUFFICIENT_SCOPE, Problem


def check_opening(command: OpenAccount, identity: Identity) -> None:
    """Raise Problem if the client may not open an account with this owner or overdraft limit."""
    _check_owner(command.owner, identity)
    if command.overdraft_limit_minor:
        _check_issues(identity, "Opening an account with an overdraft limit")


def check_change(command: ChangeAccount, known: AccountResponse, identity: Identity) -> None:
    """Raise Problem if the client may not make this change to the account `known`.

    A stale `known` is safe: the writer rejects the command if the account has changed since.
    """
    assert command.known_sequence == known.settings_sequence
    owner, limit_minor, _ = command.applied_to(
        known.owner, known.overdraft_limit_minor, known.status
    )
    _check_owner(owner, identity)
    if limit_minor > known.overdraft_limit_minor:
        _check_issues(identity, "Raising an overdraft limit")
    if limit_minor and owner != known.owner:
        _check_issues(identity, "Changing the owner of an account with an overdraft limit")


def check_payment(command: Transfer | Transaction, identity: Identity) -> None:
    """Raise Problem if a client with the scope `transfer` or `refund` may not make this payment."""
    terms = command.terms if type(command) is Transaction else None
    if Scope.TRANSFER not in identity.scopes and not isinstance(terms, Refund):
        raise Problem(
            INSUFFICIENT_SCOPE,
            "The scope `refund` only allows payments with `refund_of`. Use an API key or token that"
            " has the scope `transfer`.",
        )
    if is_forced(terms) and not {Scope.TRANSFER, Scope.FORCE}.issubset(identity.scopes):
        raise Problem(
            INSUFFICIENT_SCOPE,
            "A forced debit needs the scope `force`, as well as `transfer`. Use an API key or"
            " token that has both.",
        )


def check_reads_all(identity: Identity) -> None:
    """Raise Problem if the client may only read its own accounts."""
    if identity.owner is not None:
        raise Problem(
            INSUFFICIENT_SCOPE,
            "This needs the scope `every-account`. Use another API key or token.",
        )


def _check_owner(owner: str, identity: Identity) -> None:
    if identity.owner not in {None, owner}:
        raise Problem(
            INSUFFICIENT_SCOPE,
            "Without the scope `every-account`, your accounts can only have you as `owner`. Leave"
            " it out.",
        )


def _check_issues(identity: Identity, action: str) -> None:
    if Scope.ISSUE not in identity.scopes:
        raise Problem(
            INSUFFICIENT_SCOPE,
            f"{action} needs the scope `issue`. Use an API key or token that has it.",
        )
