"""A following finds a complete copy among damaged ones, or ends."""

import pytest

from infra.broker.nats import buffer as nats_buffer
from infra.broker.nats import ordered_consumer as nats_following
from infra.broker.nats.ordered_consumer import NatsConsumer
from infra.broker.nats.push_consumer import HEARTBEAT_S
from infra.broker.port import FatalBrokerError
from tests.infra.broker.nats.copies_of_journal import WHOLE, Copies, read

pytestmark = pytest.mark.server


async def test_a_copy_with_a_gap_is_replaced_by_another(copies: Copies) -> None:
    await copies.make("GAP", 3)
    consumer = await copies.follow("GAP", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert copies.read == ["GAP", WHOLE]
    await consumer.close()


async def test_late_messages_of_a_copy_that_was_left_do_not_matter(
    copies: Copies, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The old consumer delivers messages after the gap, and a heartbeat, until it is dropped."""
    monkeypatch.setattr(nats_following, "_RETRY_S", 1.5 * HEARTBEAT_S)
    await copies.make("GAP", 3)
    consumer = await copies.follow("GAP", WHOLE, "GAP")
    assert await read(consumer, 2) == [1, 2]
    await copies.append(5)
    await copies.until_copied("GAP")
    assert await read(consumer, 6) == [3, 4, 5, 6]
    assert copies.read == ["GAP", WHOLE]
    assert "were lost" not in caplog.text, "then another consumer would be made at once"
    await consumer.close()


async def test_a_copy_without_its_first_messages_is_replaced(copies: Copies) -> None:
    await copies.make("LATE", 1, 2)
    consumer = await copies.follow("LATE", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert copies.read == ["LATE", WHOLE]
    await consumer.close()


async def test_copies_with_gaps_in_different_places_give_all_messages(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The number of tries starts again for each gap."""
    monkeypatch.setattr(nats_buffer, "_COPIES_TRIED_MAX", 2)
    for lost in (2, 3, 4):
        await copies.make(f"WITHOUT_{lost}", lost)
    consumer = await copies.follow("WITHOUT_2", "WITHOUT_3", "WITHOUT_4", "WITHOUT_2")
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_message_that_no_copy_has_ends_the_following(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nats_buffer, "_COPIES_TRIED_MAX", 3)
    await copies.make("GAP", 3, 4)
    consumer = await copies.follow("GAP")
    assert await read(consumer, 2) == [1, 2]
    with pytest.raises(
        FatalBrokerError,
        match=r"EVT_0: messages 3 to 4 .* tried 3 times.* Stop it and check its files",
    ):
        await read(consumer, 5)
    assert copies.read == 3 * ["GAP"]
    await consumer.close()


async def test_a_gap_before_the_answer_about_copies_is_not_final(
    copies: Copies,
) -> None:
    """Only the answer to its creation says that the stream has other copies."""
    await copies.make("GAP", 3)
    copies.responses_after = 2
    consumer = await copies.follow("GAP", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


LACKING = {"it ends before": (4, 5), "it lacks it": (4,), "it has another": ()}
"""Messages that a copy lacks, after the first four were read from another copy."""


async def follow_to_the_fourth(copies: Copies, *names: str) -> NatsConsumer:
    """Read four messages from a copy that has only these. The next consumers get other copies."""
    await copies.make("FOUR", 5)
    consumer = await copies.follow("FOUR")
    assert await read(consumer, 4) == [1, 2, 3, 4]
    copies.next = list(names)
    consumer.reset()
    return consumer


async def make_lacking(copies: Copies, lost: tuple[int, ...]) -> None:
    if lost:
        await copies.make("LACKING", *lost)
    else:
        await copies.make_other("LACKING", 6)


@pytest.mark.parametrize("lost", LACKING.values(), ids=LACKING)
async def test_a_copy_without_the_last_read_message_is_replaced(
    copies: Copies, lost: tuple[int, ...], caplog: pytest.LogCaptureFixture
) -> None:
    await make_lacking(copies, lost)
    consumer = await follow_to_the_fourth(copies, "LACKING", "LACKING", WHOLE)
    assert await read(consumer, 5) == [5]
    assert copies.read == ["FOUR", "LACKING", "LACKING", WHOLE]
    assert caplog.text.count("can't be read from this server's copy") == 1
    await consumer.close()


@pytest.mark.parametrize("lost", LACKING.values(), ids=LACKING)
async def test_a_read_message_that_no_copy_has_any_longer_ends_the_following(
    copies: Copies, monkeypatch: pytest.MonkeyPatch, lost: tuple[int, ...]
) -> None:
    """Otherwise messages of another history would be read as the same journal."""
    monkeypatch.setattr(nats_buffer, "_COPIES_TRIED_MAX", 3)
    await make_lacking(copies, lost)
    consumer = await follow_to_the_fourth(copies, "LACKING")
    with pytest.raises(
        FatalBrokerError, match=r"EVT_0: message 4, which was read before, .* tried 3 times"
    ):
        await read(consumer, 5)
    assert copies.read == ["FOUR", *3 * ["LACKING"]]
    await consumer.close()
