"""The cache of accounts' currencies is bounded."""

from proxy.gateway.account_currencies import AccountCurrencies


def test_a_full_cache_forgets_the_account_that_was_used_least_recently() -> None:
    cache = AccountCurrencies(entries_max=2)
    cache.put(("ann", "a"), "USD")
    cache.put(("ann", "b"), "EUR")
    assert cache.get(("ann", "a")) == "USD"
    cache.put(("ann", "c"), "JPY")
    assert [cache.get(("ann", each)) for each in "abc"] == ["USD", None, "JPY"]
