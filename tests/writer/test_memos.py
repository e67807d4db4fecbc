"""Writers recognise a repeated memo without keeping it, and bound frames that have long ones."""

from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.limits import COMMAND_BYTES_MAX, COMMAND_FRAME_COMMANDS_MAX, EVENT_BYTES_MAX
from contracts.memos import memo_of
from contracts.messages.commands import (
    Caller,
    ChangeAccount,
    Command,
    OpenAccount,
    PlaceHold,
    Transfer,
)
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
)
from contracts.messages.frames import COMMAND_FRAME, STEP_FRAME, CommandFrame, StepFrame
from tests.support.memos import LARGEST_MEMO, LARGEST_METADATA
from tests.support.transfer_batches import queued
from tests.writer.world import Cores
from writer.core.rules import weight_of
from writer.service.queue import parts_of

GOLD, SILVER = (memo_of("", {"tier": tier}) for tier in ("gold", "silver"))


def test_an_opening_is_a_duplicate_only_with_the_same_memo() -> None:
    world = Cores(1)
    for account_id, memo in (("labelled", GOLD), ("plain", "")):
        first = OpenAccount(account_id, "USD", 0, memo=memo)
        retries = (first, replace(first, memo=SILVER), replace(first, memo="" if memo else GOLD))
        expected = [AccountOpenDeduplicated, AccountOpenRejected, AccountOpenRejected]
        assert [*map(type, world.command(first, *retries))] == [AccountOpened, *expected]
        world.restart(0)
        assert [*map(type, world.command(*retries))] == expected


def test_a_copy_of_a_change_of_memo_is_not_rejected_and_undoes_no_later_one() -> None:
    world = Cores(1)
    world.command(OpenAccount("ann", "USD", 0))
    known = world.partitions()[0].accounts.settings(0).sequence
    first = ChangeAccount("ann", known, None, None, None, memo=GOLD)
    later = replace(first, known_sequence=known + 1, memo=SILVER)
    *changes, stale = world.command(first, later, first, first, replace(first, memo=""))
    memos = [each.memo for each in changes if isinstance(each, AccountChanged)]
    assert memos == [GOLD, SILVER, None, None]
    assert isinstance(stale, AccountChangeRejected)


def test_messages_with_the_largest_memo_and_their_events_are_no_larger_than_their_weight() -> None:
    world, caller = Cores(2), Caller("c" * 256, may_debit_any=True)
    names = [f"{number:064}" for number in range(99)]
    (payer, *_), (payee, nobody, *_) = (
        [each for each in names if world.slots.partition_of(each) == home] for home in (0, 1)
    )
    world.command(OpenAccount(payee, "USD", 0))
    memo = memo_of("", LARGEST_METADATA)
    commands: tuple[Command, ...] = (
        OpenAccount(payer, "USD", 2**62, caller.name, caller, memo=memo),
        PlaceHold(payer, payer, 2**40, 0, LARGEST_MEMO, caller),
        *(
            Transfer(
                payer, to, 2**40, "USD", f"{protocol:d}{to[1:]}", protocol, LARGEST_MEMO, caller
            )
            for protocol in Coordination
            if protocol
            for to in (payee, nobody)
        ),
    )
    for command in commands:
        size = len(COMMAND_FRAME.encode(CommandFrame("proxy", 1, [command])))
        assert size <= weight_of(command) * COMMAND_BYTES_MAX
        assert world.command(command)
        assert len(world.journals[0][-1]) <= weight_of(command) * EVENT_BYTES_MAX
        while world.bag:
            sent = world.bag[0]
            weight = weight_of(sent.message)
            assert (
                len(STEP_FRAME.encode(StepFrame("w", 1, [sent.message])))
                <= weight * COMMAND_BYTES_MAX
            )
            if world.deliver():
                assert len(world.journals[sent.partition][-1]) <= weight * EVENT_BYTES_MAX


def test_a_batch_with_long_memos_is_split_into_frames_of_a_valid_weight() -> None:
    batch = queued([Transfer("a", "b", 1, "USD", f"t{n}", memo=LARGEST_MEMO) for n in range(600)])
    weights = [part.weight for part in parts_of(batch)]
    assert (max(weights), sum(weights)) == (COMMAND_FRAME_COMMANDS_MAX, 1_200)
