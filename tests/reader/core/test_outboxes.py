"""Transfers through outboxes: when their results are pushed, and how their records are found."""

from pathlib import Path

import pytest

from contracts.coordination import Coordination
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.batches import COMPLETED, SENT
from contracts.messages.commands import OpenAccount
from contracts.messages.queries import TransferQuery, TransferResponse
from contracts.messages.results import Result
from contracts.rejections import Rejection
from reader.queries.transfers import TransferQueryHandler
from tests.reader.desk import Desk
from tests.reader.histories import opened_writer, transfer
from tests.reader.journal_writer import Settle, Writer

RETURNED = Rejection.BALANCE_LIMIT_EXCEEDED
SAGA = Coordination.CHOREOGRAPHY


def scene(folder: Path) -> tuple[Writer, Desk]:
    """Return a writer that has opened all accounts as sequences 2 to 5, and its reader."""
    writer, desk = opened_writer(), Desk(folder)
    desk.take_all(writer.frames)
    return writer, desk


def record(desk: Desk, transaction_id: str) -> TransferResponse:
    handler = TransferQueryHandler(0, desk.projection, desk.history)
    found = handler.transfer(TransferQuery("issuer", transaction_id))
    assert isinstance(found, TransferResponse)
    return found


def test_a_result_waits_for_the_settlement_and_describes_the_debit(tmp_path: Path) -> None:
    writer, desk = scene(tmp_path)
    sent = [transfer("issuer", "remote", 10, "paid"), transfer("issuer", "remote", 5, "back")]
    assert desk.take(writer.write([("p", 1, sent)])) == {}

    results = desk.take(writer.write([("", 7, [Settle(1, 2, returned=0b10)])]))

    at_ms = writer.at_ms
    assert results["p"] == [
        Result(1, None, -10, 6, at_ms, duplicate=False, coordination=SAGA, to_sequence=1_007),
        Result(2, RETURNED, -10, 8, at_ms, duplicate=False, coordination=SAGA),
    ]


def test_a_partition_that_does_not_respond_delays_only_its_own_rows(tmp_path: Path) -> None:
    writer, desk = scene(tmp_path)
    payees = ["remote", "anna", "remote-two", "remote", "remote"]
    rows = [transfer("issuer", payee, 1, f"t{n}") for n, payee in enumerate(payees)]
    frames = [
        writer.write_batch("p", 1, rows),
        writer.write([("", 1, [Settle(1, 2, returned=0b10)])]),
        writer.write([("", 1, [Settle(1, 1)])]),
    ]
    codes = []
    for frame in frames:
        assert desk.take(frame) == {}
        codes.append([*desk.batch_results["p", 1].codes])
    assert codes == [
        [SENT, COMPLETED, SENT, SENT, SENT],
        [COMPLETED, COMPLETED, SENT, RETURNED, SENT],
        [COMPLETED, COMPLETED, SENT, RETURNED, COMPLETED],
    ]


def test_a_transfer_is_settled_after_a_restart_between_debit_and_settlement(tmp_path: Path) -> None:
    writer, desk = scene(tmp_path)
    rows = [transfer("issuer", "remote", 1, f"t{n}") for n in range(4)]
    desk.take(writer.write_batch("p", 1, rows))
    desk.store_pending()
    desk = Desk(tmp_path)

    desk.take(writer.write([("", 1, [Settle(1, 2, returned=0b01)])]))

    found = [record(desk, f"t{n}") for n in range(3)]
    outcomes = [(each.is_finished, each.rejection) for each in found]
    assert outcomes == [(True, RETURNED), (True, None), (False, None)]


@pytest.mark.slow
def test_a_settlement_is_found_however_many_events_and_settlements_precede_it(
    tmp_path: Path,
) -> None:
    writer, desk = scene(tmp_path)
    rows = [transfer("issuer", "remote", 1, f"t{n}") for n in range(30)]
    desk.take(writer.write_batch("p", 1, rows))
    for number in range(30):
        idle = [OpenAccount("anna", "USD", 50)] * (number % 7 * 20)
        desk.take(writer.write([("p", 1, idle), ("", 1, [Settle(1, 1)])]))
        if number % 3 == 0:
            desk.store_pending()
            desk.files.merge()
    for each in rows:
        expected = writer.books.transfer("issuer", each.transaction_id, tip=writer.tip.sequence)
        assert record(desk, each.transaction_id) == expected


def test_the_largest_amount_can_be_sent_again_and_again(tmp_path: Path) -> None:
    writer, desk = scene(tmp_path)
    desk.take(writer.write([("p", 1, [OpenAccount("mint", "USD", AMOUNT_MINOR_MAX)])]))
    back = transfer("remote", "mint", AMOUNT_MINOR_MAX, "back")
    for number in range(3):
        sent = transfer("mint", "remote", AMOUNT_MINOR_MAX, f"t{number}")
        desk.take(writer.write([("p", 1, [sent]), ("", 1, [Settle(1, 1)])]))
        desk.take(writer.write_received(1, [[back]]))
    assert desk.projection.directory.posted_minor("mint") == 0
    desk.projection.accounts.check()
