"""When a foreign message is appended to a journal, its writer replays the journal."""

import pytest

from contracts.messages.events import EpochOpened, TransferCompleted
from contracts.subjects import journal_subject
from ewallet.nats.permissions import Role
from ewallet_client import AsyncWalletClient
from tests.support.connections import connected
from tests.system.bank import STALL_S_MAX, some_transfers
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.faults]


async def test_a_writer_survives_a_rejected_append_and_moves_no_money_twice(stack: Stack) -> None:
    stack.start()
    await some_transfers(stack.url, 3)
    (pid,) = stack.pids("writer")
    async with (
        connected(stack.nats_url(Role.WRITER)) as intruder,
        AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client,
    ):
        for garbage in (b"", b"garbage", b"\x01\x96"):
            await intruder.publish(journal_subject(0), garbage)
            await intruder.last_sequence("EVT_0")
            await client.transfer("a", "b", "1.00", "USD", f"after-{garbage.hex()}")
    assert stack.pids("writer") == [pid], "it rebuilt in place"
    stack.stop()
    events = stack.events()
    assert sum(isinstance(event, TransferCompleted) for event in events) == 6
    assert sum(isinstance(event, EpochOpened) for event in events) == 4
