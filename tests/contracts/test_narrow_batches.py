"""A batch means the same in narrow columns as in wide ones."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.limits import AMOUNT_MINOR_MAX, LARGE_BATCH_TRANSFERS_MAX
from contracts.messages.batches import InvalidBatchError, TransferBatch, columns_of
from contracts.messages.commands import Transfer
from contracts.messages.frames import NARROW_BATCH, FrameDecodeError, decode_commands
from contracts.messages.narrow_batches import narrowed
from tests.support.transfer_batches import batch_frame_of

_BOUNDARIES = [1, *(256**width + offset for width in (1, 2, 4) for offset in (-1, 0))]
_transfers = st.builds(
    Transfer,
    st.sampled_from("abc"),
    st.sampled_from("bcd"),
    st.sampled_from([*_BOUNDARIES, AMOUNT_MINOR_MAX]),
    st.just("USD"),
    st.text("xyz", min_size=1, max_size=64),
    memo=st.sampled_from(["", "Miete für Mai"]),
)
_PAIR = narrowed(batch_frame_of([Transfer("a", "b", 1, "USD", name) for name in ("x", "y")]))


@given(st.lists(_transfers, min_size=1, max_size=6))
def test_a_narrow_batch_decodes_to_the_batch_that_was_encoded(transfers: list[Transfer]) -> None:
    batch = batch_frame_of(transfers)
    assert decode_commands(NARROW_BATCH.encode(narrowed(batch))) == batch


@pytest.mark.parametrize(("account_count", "width"), [(256, 1), (257, 2)])
def test_an_index_is_as_wide_as_the_accounts_require(account_count: int, width: int) -> None:
    payees = [f"payee-{number}" for number in range(1, account_count)]
    batch = batch_frame_of([Transfer("payer", payee, 1, "USD", payee) for payee in payees])
    narrow = narrowed(batch)
    assert (len(narrow.payers), len(narrow.payees)) == (batch.count, width * batch.count)
    assert decode_commands(NARROW_BATCH.encode(narrow)) == batch


@pytest.mark.parametrize(
    "change",
    [
        {"payers": b""},
        {"payers": bytes(3)},
        {"payees": bytes(6)},
        {"payees": bytes(16)},
        {"amounts_minor": bytes(32)},
        {"id_lengths": b""},
        dict.fromkeys(
            ("payers", "payees", "amounts_minor", "id_lengths"),
            bytes(LARGE_BATCH_TRANSFERS_MAX + 1),
        ),
    ],
    ids=["empty", "ragged", "3 bytes", "index of 8 bytes", "16 bytes", "no transfers", "too many"],
)
def test_a_column_of_an_impossible_size_is_not_decoded(change: dict[str, bytes]) -> None:
    with pytest.raises(FrameDecodeError):
        decode_commands(NARROW_BATCH.encode(replace(_PAIR, **change)))


def test_an_unsigned_amount_above_the_largest_one_is_invalid() -> None:
    forged = replace(_PAIR, amounts_minor=2 * (AMOUNT_MINOR_MAX + 1).to_bytes(8, "little"))
    batch = decode_commands(NARROW_BATCH.encode(forged))
    assert isinstance(batch, TransferBatch)
    with pytest.raises(InvalidBatchError, match="amount"):
        columns_of(batch)
