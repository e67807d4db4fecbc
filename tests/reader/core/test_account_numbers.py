"""The cache of account numbers always agrees with the accounts themselves."""

import pytest

from contracts.accounts import Accounts
from contracts.messages.batches import NO_ACCOUNT
from contracts.messages.events import AccountOpened, PartitionSplit
from reader.core.account_numbers import AccountNumbers
from reader.core.fingerprints import KeyFingerprints

IDS = [f"customer-{number}-" + "x" * 40 for number in range(400)]


def open_all(accounts: Accounts, ids: list[str]) -> None:
    for account_id in ids:
        accounts.open(AccountOpened(account_id, "USD", 0), len(accounts) + 1, 0)


def check(cache: AccountNumbers, accounts: Accounts, ids: list[str]) -> None:
    expected = [accounts.numbers.get(each, NO_ACCOUNT) for each in ids]
    for _ in ("the first query", "from the cache"):
        assert cache.of(" ".join(ids)).tolist() == expected


def test_the_numbers_follow_openings_and_splits() -> None:
    accounts = Accounts(checks_limits=False)
    cache = AccountNumbers(accounts, KeyFingerprints(), accounts_min=0)
    check(cache, accounts, IDS)
    open_all(accounts, IDS[::2])
    check(cache, accounts, [*IDS, *IDS[:9]])
    open_all(accounts, IDS[1::2])
    check(cache, accounts, IDS[::-1])
    accounts.split(PartitionSplit(0, (1, 2)))
    assert accounts.departed
    check(cache, accounts, IDS)


@pytest.mark.parametrize("invalid_id", ["", IDS[0] + "\0", "ä", "x" * 65])
def test_an_invalid_id_names_no_account(invalid_id: str) -> None:
    accounts = Accounts(checks_limits=False)
    open_all(accounts, IDS)
    cache = AccountNumbers(accounts, KeyFingerprints(), accounts_min=0)
    check(cache, accounts, IDS)
    check(cache, accounts, [invalid_id, *IDS])
