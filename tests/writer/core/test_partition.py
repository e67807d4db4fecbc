"""The money rules as table tests: commands, their outcomes, and the resulting balances."""

import pytest

from contracts.limits import AMOUNT_MINOR_MAX
from contracts.slot_map import SlotMap
from tests.writer.stories import check
from writer.core.partition import PartitionRules


def test_a_transfer_moves_the_amount() -> None:
    check("""
        open bank  USD 1000                  accepted
        open alice USD 0                     accepted
        move t1 bank alice 300 USD           accepted
        show bank=-300 alice=300
    """)


def test_an_account_pays_down_to_its_overdraft_limit_and_no_further() -> None:
    check("""
        open bank  USD 1000                  accepted
        open alice USD 0                     accepted
        move t1 bank alice 1001 USD          insufficient_funds
        move t2 bank alice 1000 USD          accepted
        move t3 bank alice 1 USD             insufficient_funds
        move t4 alice bank 1001 USD          insufficient_funds
        move t5 alice bank 1000 USD          accepted
        show bank=0 alice=0
    """)


def test_a_retried_transfer_always_gets_its_original_outcome() -> None:
    check("""
        open bank  USD 1000                  accepted
        open alice USD 0                     accepted
        move t1 bank alice 300 USD           accepted
        move t1 bank alice 300 USD           repeated@3
        move t2 bank alice 900 USD           insufficient_funds
        move t3 alice bank 300 USD           accepted
        move t2 bank alice 900 USD           repeated@5      # would be possible by now
        move t1 bank alice 300 USD           repeated@3
        show bank=0 alice=0
    """)


def test_a_used_transaction_id_with_other_content_is_a_conflict() -> None:
    check("""
        open bank  USD 1000                  accepted
        open alice USD 0                     accepted
        open bob   USD 0                     accepted
        move t1 bank alice 300 USD           accepted
        move t1 bank alice 301 USD           idempotency_conflict
        move t1 bank bob   300 USD           idempotency_conflict
        move t1 bank alice 300 EUR           idempotency_conflict
        move t1 bank alice 300 USD           repeated@4
        show bank=-300 alice=300 bob=0
    """)


def test_a_transaction_id_belongs_to_its_payer() -> None:
    check("""
        open bank  USD 1000                  accepted
        open alice USD 1000                  accepted
        move t1 bank alice 300 USD           accepted
        move t1 alice bank 300 USD           accepted
        show bank=0 alice=0
    """)


def test_reasons_come_in_the_order_of_their_precedence() -> None:
    check("""
        move t1 ghost ghost 1 USD            same_account
        move t2 ghost phantom 1 USD          from_account_not_found
        open alice USD 0                     accepted
        move t3 alice phantom 1 EUR          to_account_not_found
        open bob EUR 0                       accepted
        move t4 alice bob 1 USD              currency_mismatch
        move t5 alice bob 1 EUR              currency_mismatch
        open carol USD 0                     accepted
        move t6 alice carol 1 EUR            currency_mismatch
        move t7 alice carol 1 USD            insufficient_funds
    """)


def test_reopening_is_a_duplicate_if_identical_and_a_conflict_otherwise() -> None:
    check("""
        open alice USD 10                    accepted
        open alice USD 10                    repeated@1
        open alice EUR 10                    account_exists
        open alice USD 11                    account_exists
        open alice USD 10                    repeated@1
    """)


def test_no_balance_overflows_64_bits() -> None:
    top = AMOUNT_MINOR_MAX
    check(f"""
        open a JPY {top}                     accepted
        open b JPY {top}                     accepted
        open c JPY 0                         accepted
        move t1 a c {top} JPY                accepted
        move t2 b c 1 JPY                    balance_limit_exceeded
        move t3 a c 1 JPY                    insufficient_funds
        show a=-{top} b=0 c={top}
        move t4 c a {top} JPY                accepted
        move t5 b a {top} JPY                accepted
        move t6 c a 1 JPY                    insufficient_funds
        show a={top} b=-{top} c=0
        move t7 a b {top} JPY                accepted
    """)


def test_commands_for_accounts_of_other_partitions_are_rejected() -> None:
    # Of 2 partitions foo (slot 12182) is in 1, bar (slot 5061) in 0.
    check(
        """
        open bar USD 5                       accepted
        open foo USD 5                       wrong_partition
        move t1 foo bar 1 USD                wrong_partition
        show bar=0
        """,
        PartitionRules(0, SlotMap(2)),
    )


@pytest.mark.parametrize("table", ["move t1 x y 1 USD from_account_not_found"])
def test_a_rejection_for_an_unknown_payer_also_consumes_the_idempotency_key(table: str) -> None:
    check(f"""
        {table}
        open x USD 5                         accepted
        open y USD 5                         accepted
        move t1 x y 1 USD                    repeated@1
        show x=0 y=0
    """)
