"""Who may give an account which owner and overdraft limit."""

from contextlib import nullcontext, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.messages.commands import AccountStatus, ChangeAccount, OpenAccount
from contracts.messages.queries import AccountResponse
from proxy.access.authorization import check_change, check_opening
from proxy.access.identity import UNRESTRICTED, Identity, Scope, identify
from proxy.problems import Problem

OPERATOR = identify("ann", [Scope.OPEN, Scope.OPERATE])
ISSUER = identify("ann", [*OPERATOR.scopes, Scope.ISSUE])
BACK_OFFICE = identify("ann", set(Scope) - {Scope.ISSUE})
BANK = identify("ann", set(Scope))


def account(owner: str, limit_minor: int) -> AccountResponse:
    return AccountResponse(0, 1, 0, "USD", limit_minor, 0, 0, owner, settings_sequence=1)


@pytest.mark.parametrize(
    ("identity", "owner", "limit_minor", "is_allowed"),
    [
        (OPERATOR, "ann", 0, True),
        (OPERATOR, "bob", 0, False),
        (OPERATOR, "", 0, False),
        (OPERATOR, "ann", 1, False),
        (ISSUER, "ann", 1, True),
        (ISSUER, "bob", 1, False),
        (BACK_OFFICE, "bob", 0, True),
        (BACK_OFFICE, "", 0, True),
        (BACK_OFFICE, "bob", 1, False),
        (UNRESTRICTED, "", 1, True),
    ],
)
def test_another_owner_needs_every_account_and_an_overdraft_needs_issue(
    identity: Identity, owner: str, limit_minor: int, *, is_allowed: bool
) -> None:
    with nullcontext() if is_allowed else pytest.raises(Problem):
        check_opening(OpenAccount("a", "USD", limit_minor, owner), identity)
    with nullcontext() if is_allowed else pytest.raises(Problem):
        check_change(ChangeAccount("a", 1, owner, limit_minor, None), account("ann", 0), identity)


@pytest.mark.parametrize(
    ("identity", "owner", "limit_minor", "is_allowed"),
    [
        (BACK_OFFICE, None, None, True),
        (BACK_OFFICE, "bob", 5, True),
        (BACK_OFFICE, None, 4, True),
        (BACK_OFFICE, None, 6, False),
        (BACK_OFFICE, "ann", None, False),
        (BACK_OFFICE, "eve", 4, False),
        (BACK_OFFICE, "ann", 0, True),
        (BANK, "ann", 6, True),
    ],
)
def test_an_overdraft_is_kept_or_lowered_without_issue_but_not_raised_or_handed_over(
    identity: Identity, owner: str | None, limit_minor: int | None, *, is_allowed: bool
) -> None:
    command = ChangeAccount("a", 1, owner, limit_minor, AccountStatus.FROZEN)
    with nullcontext() if is_allowed else pytest.raises(Problem):
        check_change(command, account("bob", 5), identity)


OWNERS, LIMITS = st.sampled_from(["", "ann", "bob"]), st.integers(0, 3)


@given(OWNERS, LIMITS, st.lists(st.tuples(st.none() | OWNERS, st.none() | LIMITS)))
def test_no_series_of_changes_without_issue_increases_anyones_overdraft(
    first_owner: str, granted_minor: int, changes: list[tuple[str | None, int | None]]
) -> None:
    known = account(first_owner, granted_minor)
    for owner, limit_minor in changes:
        command = ChangeAccount("a", 1, owner, limit_minor, None)
        with suppress(Problem):
            check_change(command, known, BACK_OFFICE)
            after = command.applied_to(known.owner, known.overdraft_limit_minor, known.status)
            known = account(*after[:2])
        assert known.overdraft_limit_minor <= (granted_minor if known.owner == first_owner else 0)
