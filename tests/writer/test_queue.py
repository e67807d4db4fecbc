"""A writer drops invalid messages in its queue."""

import logging

import pytest
from msgspec import structs

from contracts.messages.commands import (
    Caller,
    CloseTimestamp,
    Command,
    LinkedTransfer,
    OpenAccount,
    PlaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.frames import COMMAND_FRAME, TRANSFER_BATCH, CommandFrame
from contracts.subjects import command_subject
from infra.broker.port import StoredMessage
from tests.support.chained_frames import expiring
from tests.support.memos import LARGEST_MEMO
from tests.support.transfer_batches import batch_frame_of
from writer.service.queue import OncePerSecond, is_buffer_full, queued_frames

ANN = Caller("ann", may_debit_any=False)


def queued_message(data: bytes) -> StoredMessage:
    return StoredMessage(1, 1, command_subject(0), expiring(data, 1))


def test_a_clients_command_without_a_deadline_is_dropped() -> None:
    transfer = Transfer("a", "b", 1, "USD", "t1")
    frame = CommandFrame("proxy", 1, [transfer])
    for data in (COMMAND_FRAME.encode(frame), TRANSFER_BATCH.encode(batch_frame_of([transfer]))):
        assert list(queued_frames(0, [queued_message(data)]))
        assert not list(queued_frames(0, [StoredMessage(1, 1, command_subject(0), data)]))


def test_messages_that_are_not_frames_are_dropped() -> None:
    subjects = ["wallet.cmd.0", "wallet.step.0", "wallet.evt.0"]
    messages = [StoredMessage(1, 1, subject, b"{}") for subject in subjects]
    assert list(queued_frames(0, messages)) == []


@pytest.mark.slow
def test_no_byte_of_a_frame_can_stop_a_writer() -> None:
    """An attacker with a proxy's password may send anything."""
    transfers = [Transfer("a", "b", 1, "USD", "t1", memo="é")]
    frames = (
        COMMAND_FRAME.encode(CommandFrame("proxy", 1, [*transfers])),
        TRANSFER_BATCH.encode(batch_frame_of(transfers)),
    )
    for data in frames:
        for at in range(len(data)):
            for byte in range(256):
                changed = data[:at] + bytes([byte]) + data[at + 1 :]
                list(queued_frames(0, [queued_message(changed)]))


@pytest.mark.parametrize(
    ("command", "counts"),
    [
        (Transfer("a", "b", 1, "USD", "t1"), 0),
        (Transfer("a", "b", 1, "USD", "t1", caller=ANN), 1),
        (OpenAccount("a", "USD", 0), 0),
        (OpenAccount("a", "USD", 0, caller=ANN), 1),
        (CloseTimestamp("a"), 1),
    ],
)
def test_with_authentication_only_clients_commands_with_a_caller_count(
    command: Command, counts: int
) -> None:
    frame = CommandFrame("proxy", 1, [command])
    message = queued_message(COMMAND_FRAME.encode(frame))
    assert len(list(queued_frames(0, [message], needs_callers=True))) == counts
    assert len(list(queued_frames(0, [message]))) == 1


def test_a_batch_counts_like_its_transfers() -> None:
    def counts(*transfers: Transfer, needs_callers: bool = False) -> bool:
        data = TRANSFER_BATCH.encode(batch_frame_of(transfers))
        message = queued_message(data)
        return bool(list(queued_frames(0, [message], needs_callers=needs_callers)))

    assert counts(Transfer("a", "b", 1, "USD", "t1"))
    assert not counts(Transfer("a", "b", 0, "USD", "t1"))
    assert not counts(Transfer("a", "b", 1, "USD", "t1"), needs_callers=True)
    assert counts(Transfer("a", "b", 1, "USD", "t1", caller=ANN), needs_callers=True)


@pytest.mark.parametrize("strange", ["t\0", "\0", "é" * 64, "t 1", "t\n"])
def test_commands_with_ids_that_no_client_can_choose_are_dropped(strange: str) -> None:
    """Two such ids may have the same fingerprint. Then one of two debits would have no credit."""
    alone: list[Command] = [OpenAccount(strange, "USD", 0), CloseTimestamp(strange)]
    first = LinkedTransfer("a", "b", 1, "USD")
    alone += [
        Transaction(strange, (first,)),
        Transaction("t", (first,), strange),
        Transaction("t", (first, LinkedTransfer(strange, "b", 1, "USD"))),
        Transaction("t", (first, LinkedTransfer("a", strange, 1, "USD"))),
        PlaceHold("a", strange, 1),
        VoidHold("a", strange),
    ]
    transfers = [
        Transfer(strange, "b", 1, "USD", "t"),
        Transfer("a", strange, 1, "USD", "t"),
        Transfer("a", "b", 1, "USD", strange),
    ]
    frames = [COMMAND_FRAME.encode(CommandFrame("p", 1, [each])) for each in (*alone, *transfers)]
    # In a batch, spaces separate the accounts.
    listed = [each for each in transfers if strange != "t 1" or each.transaction_id == strange]
    frames += [TRANSFER_BATCH.encode(batch_frame_of([each])) for each in listed]
    frames.append(COMMAND_FRAME.encode(CommandFrame(strange, 1, [CloseTimestamp("a")])))
    for data in frames:
        assert not list(queued_frames(0, [queued_message(data)]))


@pytest.mark.parametrize(("sender_id", "counts"), [("proxy-1", 1), ("proxy-1.x", 0), ("p.", 0)])
def test_a_senders_id_is_one_token_of_a_subject(sender_id: str, counts: int) -> None:
    """Readers publish their results to a subject that ends with it."""
    transfer = Transfer("users:1", "bank.USD", 1, "USD", "t.1")
    batch = structs.replace(batch_frame_of([transfer]), sender_id=sender_id)
    frame = CommandFrame(sender_id, 1, [transfer])
    for data in (COMMAND_FRAME.encode(frame), TRANSFER_BATCH.encode(batch)):
        message = queued_message(data)
        assert len(list(queued_frames(0, [message]))) == counts


def test_accounts_in_currencies_that_no_client_can_choose_are_not_opened() -> None:
    """A flood of them would slow down every opening, and 65,536 would stop the writer."""
    for currency, counts in (("USD", 1), ("usd", 0), ("XQZ", 0), ("€€€", 0)):
        frame = CommandFrame("proxy", 1, [OpenAccount("a", currency, 0)])
        message = queued_message(COMMAND_FRAME.encode(frame))
        assert len(list(queued_frames(0, [message]))) == counts


@pytest.mark.parametrize(("count", "counts"), [(128, 1), (129, 0)])
def test_a_frame_of_transactions_whose_events_may_not_fit_is_dropped(
    count: int, counts: int
) -> None:
    transaction = Transaction("t", (LinkedTransfer("a", "b", 1, "USD"),) * 3)
    data = COMMAND_FRAME.encode(CommandFrame("proxy", 1, [transaction] * count))
    assert len(list(queued_frames(0, [queued_message(data)]))) == counts


def test_a_flood_of_invalid_messages_is_logged_once_a_second() -> None:
    once_per_second = OncePerSecond()
    logged = []
    for at_s in (10.0, 10.0, 10.9, 11.0, 11.5, 12.0, 60.0):
        record = logging.LogRecord("queue", logging.ERROR, "", 1, "dropped", None, None)
        record.created = at_s
        if once_per_second.filter(record):
            logged.append(at_s)
    assert logged == [10.0, 11.0, 12.0, 60.0]


@pytest.mark.parametrize("memo", ["", LARGEST_MEMO], ids=["small", "large"])
def test_a_leader_buffers_fewer_frames_if_they_are_large(memo: str) -> None:
    frame = CommandFrame("proxy", 1, [Transfer("a", "b", 1, "USD", "t1", memo=memo)] * 200)
    [queued] = queued_frames(0, [queued_message(COMMAND_FRAME.encode(frame))])
    assert is_buffer_full([queued] * 20) == bool(memo)
