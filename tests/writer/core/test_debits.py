"""Tables of who may debit which account. In them, `bank:` may debit every account."""

from collections import defaultdict

import pytest
from msgspec.structs import replace

from contracts.chain import Chained
from contracts.messages.commands import Caller, ChangeAccount, Command, OpenAccount, Transfer
from contracts.messages.frames import EVENT_FRAME, CommandFrame
from contracts.slot_map import SlotMap
from simulation.checks.states import replay
from tests.writer.stories import check
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES
from writer.core.machine import Machine, QueuedFrame
from writer.core.partition import PartitionRules

ANN = Caller("ann", may_debit_any=False)
BEN = Caller("ben", may_debit_any=False)


def test_an_account_is_debited_by_its_owner_and_by_callers_for_every_account() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open cash  USD 100                           accepted      # has no owner
        ann:  move t1 alice cash 10 USD              accepted
        ben:  move t2 alice cash 10 USD              account_not_owned
        bank: move t3 alice cash 10 USD              accepted
        ann:  move t4 cash alice 1 USD               account_not_owned
        bank: move t5 cash alice 1 USD               accepted
        show alice=-19 cash=19
    """)


def test_without_authentication_every_client_debits_every_account() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open cash  USD 100                           accepted
        move t1 alice cash 10 USD                    accepted
        move t2 cash alice 1 USD                     accepted
    """)


def test_everyone_may_pay_to_the_accounts_of_others() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 0 ben                         accepted
        open cash  USD 0                             accepted
        ann: move t1 alice bob 10 USD                accepted
        ann: move t2 alice cash 10 USD               accepted
    """)


def test_an_unauthorised_caller_cannot_enumerate_accounts() -> None:
    check("""
        open alice USD 100 ann                       accepted
        ben:  move t1 alice alice 1 USD              account_not_owned
        ben:  move t1 ghost ghost 1 USD              account_not_owned
        bank: move t1 ghost alice 1 USD              from_account_not_found
    """)


def test_a_forbidden_transfer_neither_consumes_nor_reveals_an_idempotency_key() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 0 ben                         accepted
        ben: move t1 alice bob 10 USD                account_not_owned
        ann: move t1 alice bob 30 USD                accepted
        ben: move t1 alice bob 30 USD                account_not_owned
        ben: move t1 alice bob 10 USD                account_not_owned
        ann: move t1 alice bob 30 USD                repeated@4
        ben: move t2 late bob 5 USD                  account_not_owned
        open late  USD 5 ben                         accepted
        ben: move t2 late bob 5 USD                  accepted
    """)


def test_a_new_owner_replaces_the_old_one() -> None:
    check("""
        open alice USD 100 ann                       accepted
        open bob   USD 0                             accepted
        ann: move t1 alice bob 10 USD                accepted
        change alice@1 ben 100 open                  accepted
        ann: move t2 alice bob 10 USD                account_not_owned
        ben: move t1 alice bob 10 USD                repeated@3
        ben: move t2 alice bob 10 USD                accepted
    """)


def test_a_former_owner_can_retry_its_own_transfers_and_learns_nothing_of_others() -> None:
    check(
        """
        open bar USD 100 ann                         accepted
        open baz USD 0                               accepted
        ann: move t1 bar baz 10 USD                  accepted
        ann: move t2 bar baz 999 USD                 insufficient_funds
        ann: move t3 bar foo 10 USD                  sent
        change bar@1 ben 100 open                    accepted
        ben: move t4 bar baz 10 USD                  accepted
        ben: move t5 bar foo 10 USD                  sent
        ann: move t1 bar baz 10 USD                  repeated@3
        ann: move t1 bar baz 11 USD                  idempotency_conflict
        ann: move t2 bar baz 999 USD                 repeated@4
        ann: move t3 bar foo 10 USD                  awaited
        ann: move t4 bar baz 10 USD                  account_not_owned
        ann: move t5 bar foo 10 USD                  account_not_owned
        ann: move t6 bar baz 10 USD                  account_not_owned
        change bar@6 eve 100 open                    accepted
        ann: move t3 bar foo 10 USD                  awaited
        ann: move t4 bar baz 10 USD                  account_not_owned
        ben: move t1 bar baz 10 USD                  account_not_owned
        ben: move t3 bar foo 10 USD                  account_not_owned
        ben: move t4 bar baz 10 USD                  repeated@7
        ben: move t5 bar foo 10 USD                  awaited
        eve: move t6 bar baz 10 USD                  accepted
        """,
        PartitionRules(0, SlotMap(2)),
    )


def test_the_payers_partition_checks_who_debits_it_for_another_partition() -> None:
    # Of 2 partitions foo (slot 12182) is in 1, bar (slot 5061) in 0.
    check(
        """
        open bar USD 100 ann                         accepted
        ben: move t1 bar foo 10 USD                  account_not_owned
        ann: move t1 bar foo 10 USD                  sent
        ben: move t1 bar foo 10 USD                  account_not_owned
        ann: move t1 bar foo 10 USD                  awaited
        ann: move t1 foo bar 10 USD                  wrong_partition
        """,
        PartitionRules(0, SlotMap(2)),
    )


def test_a_retry_must_have_the_same_reference() -> None:
    check(
        """
        open bar USD 100                             accepted
        open baz USD 0                               accepted
        move t1 bar baz 10 USD "rent for May"        accepted
        move t1 bar baz 10 USD "rent for May"        repeated@3
        move t1 bar baz 10 USD "rent for June"       idempotency_conflict
        move t1 bar baz 10 USD                       idempotency_conflict
        move t2 bar baz 10 USD                       accepted
        move t2 bar baz 10 USD "rent for May"        idempotency_conflict
        move t3 bar foo 10 USD "rent for May"        sent
        move t3 bar foo 10 USD "rent for May"        awaited
        move t3 bar foo 10 USD "rent for June"       idempotency_conflict
        move t4 bar baz 999 USD "too much"           insufficient_funds
        move t4 bar baz 999 USD "too much"           repeated@11
        move t4 bar baz 999 USD                      idempotency_conflict
        """,
        PartitionRules(0, SlotMap(2)),
    )


@pytest.mark.parametrize(
    "debit",
    [
        Transfer("alice", "bob", 10, "USD", "t1", caller=ANN),
        ChangeAccount("alice", 2, BEN.name, None, None, ANN),
    ],
    ids=["transfer", "change of owner"],
)
def test_a_journal_with_a_forbidden_debit_is_not_replayed(debit: Command) -> None:
    def machine() -> Machine:
        return Machine(0, SlotMap(1))

    leader, follower = machine(), machine()
    commands: list[Command] = [
        OpenAccount("alice", "USD", 100, ANN.name),
        OpenAccount("bob", "USD", 0, BEN.name),
        debit,
    ]
    opened = leader.open_epoch("writer", b"k" * FINGERPRINT_KEY_BYTES, 1_000)
    decided = [
        leader.decide(
            [QueuedFrame(number, CommandFrame("proxy", number, [command]))],
            1_000,
            defaultdict(bytes),
        )
        for number, command in enumerate(commands, 1)
    ]
    *before, paid = [each.data for each in (opened, *decided) if each.data is not None]
    for data in before:
        replay(follower, data)
    forged = EVENT_FRAME.encode(replace(EVENT_FRAME.decode(paid), callers=(BEN,)))
    with pytest.raises(AssertionError, match="event 4 was forbidden"):
        replay(follower, forged)
    assert isinstance(replay(follower, paid), Chained)
