"""The tables of a wallet that waits for its backup have only what is stored, and say so."""

from pathlib import Path

import pytest

from audit.export.database import DatabaseError, catch_up, complete_ms, run_query
from backup.history.bound import StoredBound
from contracts.partitions import all_partitions
from contracts.subjects import journal_stream
from contracts.timestamps import parse_timestamp
from infra.broker.port import Broker
from tests.audit.export.office import Office
from tests.backup.stored_responder import Responder

pytestmark = [pytest.mark.slow, pytest.mark.virtual_time]

PARTITIONS = 2
PAID_AT = "2025-11-20T12:00:00Z"
CLOSING = "FROM trial_balance('2025-11-01', '{}') SELECT closing WHERE account = 'card'"


async def ends_of(broker: Broker) -> dict[int, int]:
    partitions = all_partitions(PARTITIONS)
    return {each: await broker.last_sequence(journal_stream(each)) for each in partitions}


async def test_no_report_covers_the_day_of_a_payment_until_it_is_stored(tmp_path: Path) -> None:
    office = Office(PARTITIONS)
    office.set_clock("2025-11-10T12:00:00Z")
    office.pay("bank", "card", 10_000)
    stored_ends = await ends_of(await office.broker())
    office.set_clock(PAID_AT)
    office.pay("bank", "card", 500)
    broker = await office.broker()
    responder = Responder(stored_ends)
    await responder.serve(broker)
    file = tmp_path / "copy"

    for _ in range(2):  # a new database, and one that has the whole cut already
        bound = StoredBound(broker, None, None)
        await catch_up(file, broker, PARTITIONS, bound=bound)
        assert bound.is_behind
        assert complete_ms(file) == parse_timestamp(PAID_AT) - 1
        assert list(run_query(file, CLOSING.format("2025-11-19")))[1:] == [(100,)]
        with pytest.raises(DatabaseError, match="The tables end at"):
            list(run_query(file, CLOSING.format("2025-11-20")))

    responder.stored = Responder(await ends_of(broker)).stored
    bound = StoredBound(broker, None, None)
    await catch_up(file, broker, PARTITIONS, bound=bound)
    assert not bound.is_behind
    assert list(run_query(file, CLOSING.format("2025-11-30")))[1:] == [(105,)]
