"""Changes of an account's owner, overdraft limit and status, as tables."""

from contracts.slot_map import SlotMap
from tests.writer.stories import check
from writer.core.partition import PartitionRules


def test_a_frozen_account_receives_but_does_not_pay() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 100 ben                       accepted
        change alice@1 ann 100 frozen                accepted
        move t1 alice bob 10 USD                     from_account_not_open
        move t2 bob alice 10 USD                     accepted
        change alice@3 ann 100 open                  accepted
        move t3 alice bob 10 USD                     accepted
        move t1 alice bob 10 USD                     repeated@4      # would be possible by now
        show alice=0 bob=0
    """)


def test_a_closed_account_neither_pays_nor_receives() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 100 ben                       accepted
        change alice@1 ann 100 closed                accepted
        move t1 alice bob 10 USD                     from_account_not_open
        move t2 bob alice 10 USD                     to_account_closed
        open alice USD 100 ann                       repeated@1
    """)


def test_only_an_account_with_a_balance_of_0_can_be_closed() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 0 ben                         accepted
        move t1 alice bob 10 USD                     accepted
        change alice@1 ann 100 closed                account_in_use
        change bob@2 ben 0 closed                    account_in_use
        move t2 bob alice 10 USD                     accepted
        change alice@1 ann 100 closed                accepted
        change bob@2 ben 0 closed                    accepted
    """)


def test_an_overdraft_limit_cannot_be_lowered_below_the_amount_in_use() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 0 ben                         accepted
        move t1 alice bob 60 USD                     accepted
        change alice@1 ann 59 open                   account_in_use
        change alice@1 ann 60 open                   accepted
        move t2 alice bob 1 USD                      insufficient_funds
        change alice@5 ann 61 open                   accepted
        move t3 alice bob 1 USD                      accepted
        show alice=-61
    """)


def test_a_change_based_on_stale_settings_is_rejected() -> None:
    check("""
        open alice USD 0 ann                         accepted
        change alice@1 ann 0 frozen                  accepted
        change alice@1 ben 0 open                    account_changed
        change alice@2 ben 0 open                    accepted
        change ghost@1 ben 0 open                    account_changed
    """)


def test_a_duplicate_or_late_change_has_no_further_effect() -> None:
    check("""
        open alice USD 9 ann                         accepted
        open bob   USD 0 ben                         accepted
        change alice@1 ann 9 frozen                  accepted
        change alice@1 ann 9 frozen                  accepted        # again
        change alice@4 ann 9 open                    accepted
        change alice@1 ann 9 frozen                  account_changed # late
        ann: move t1 alice bob 9 USD                 accepted
    """)


def test_an_opening_retried_after_a_change_is_still_a_duplicate() -> None:
    check("""
        open alice USD 9 ann                         accepted
        change alice@1 ben 5 frozen                  accepted
        open alice USD 9 ann                         repeated@1
        open alice USD 5 ben                         account_exists
    """)


def test_accounts_of_other_partitions_cannot_be_changed() -> None:
    # Of 2 partitions foo (slot 12182) is in 1.
    check("change foo@1 ann 0 frozen wrong_partition", PartitionRules(0, SlotMap(2)))


def test_a_change_keeps_the_settings_it_omits() -> None:
    check("""
        open alice USD 9 ann                         accepted
        open bob   USD 0 ben                         accepted
        change alice@1 * * frozen                    accepted
        change alice@3 * * open                      accepted
        ann: move t1 alice bob 9 USD                 accepted
    """)


def test_accounts_of_other_owners_cannot_be_changed() -> None:
    check("""
        open alice USD 9 ann                         accepted
        ben:  change alice@1 ben 9 open              account_not_owned
        ben:  change ghost@1 ben 9 open              account_not_owned
        ann:  change alice@1 * 5 open                accepted
        bank: change alice@4 ben * open              accepted
        ann:  change alice@5 ann * open              account_not_owned
    """)
