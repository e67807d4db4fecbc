"""Fingerprints are the same whether they are made together or one by one."""

from string import ascii_letters

from hypothesis import example, given
from hypothesis import strategies as st

from contracts.limits import AMOUNT_MINOR_MAX, ID_LENGTH_MAX
from contracts.messages.batches import columns_of
from contracts.messages.commands import Transfer
from tests.support.transfer_batches import batch_frame_of
from writer.core.accounts.fingerprints import CONTENT_BYTES, Fingerprints, TransferFingerprints

KEY = bytes.fromhex("2b7e151628aed2a6abf7158809cf4f3c")


def test_a_fingerprint_is_the_aes_cmac_of_its_text() -> None:
    """An example of NIST SP 800-38B. A change would make all stored ones useless."""
    text = bytes.fromhex("6bc1bee22e409f96e93d7e117393172a")
    assert Fingerprints(KEY).of(text).hex() == "070a16b46b4d4144f79bdd9dd04a287c"


def test_stored_fingerprints_never_change() -> None:
    """Never update these values: a retry would miss its stored record, and pay twice."""
    fingerprints = TransferFingerprints(bytes(range(32)))
    assert fingerprints.of_key("alice", "t1").hex() == "5afd1e9bdc5fc745248c857717749830"
    assert fingerprints.of_hold("alice", "t1").hex() == "56048bba33905ddf879f345c86d508a1"
    assert fingerprints.of_account_memo("alice", 7).hex() == "e4af56e2802a66d429792e543eef7c85"
    of_refunds = fingerprints.of_refunds(("alice", "t1"), ("bob", "alice"))
    assert of_refunds.hex() == "533373e89ec9f679e92cb54bf2bba260"
    assert fingerprints.of_transfer_content("bob", 150, "USD").hex() == "e957c5224725"
    assert fingerprints.of_transfer_content("bob", 150, "USD", "rent").hex() == "90ac03ce8149"
    assert fingerprints.of_encoded_content(b"\x92\xa3bob\x07").hex() == "db789b3ee355"


IDS = st.text(ascii_letters + "-", min_size=1, max_size=ID_LENGTH_MAX)


@example([Transfer("a" * 16, "b" * 15, 1, "USD", "t" * 32)])  # ids that end with a block
@example([Transfer("a" * 17, "b", 1, "USD", "t" * 49), Transfer("b", "c", 1, "USD", "t")])
@example([Transfer("a" * 64, "b" * 64, 1, "USD", "t" * 64)])
@given(
    st.lists(
        st.builds(
            Transfer,
            IDS,
            IDS,
            st.integers(1, AMOUNT_MINOR_MAX),
            st.just("USD"),
            IDS,
            memo=st.sampled_from(["", "rent", "x" * 16, "ü" * 16, "\0"]) | st.text(max_size=140),
        ),
        min_size=1,
        max_size=5,
    )
)
def test_batch_fingerprints_equal_those_of_single_transfers(transfers: list[Transfer]) -> None:
    fingerprints, batched = TransferFingerprints(2 * KEY), batch_frame_of(transfers)
    columns = columns_of(batched)
    accounts, keys, contents = fingerprints.of_batch(batched, columns)
    account_ids = [*map(bytes.decode, columns.account_ids)]
    assert (fingerprints.of_unvalidated_account_ids(account_ids) == accounts).all()
    assert [number.tobytes() for number in keys] == [
        fingerprints.of_key(each.from_account_id, each.transaction_id) for each in transfers
    ]
    assert [number.tobytes()[:CONTENT_BYTES] for number in contents] == [
        fingerprints.of_transfer_content(
            each.to_account_id, each.amount_minor, each.currency, each.memo
        )
        for each in transfers
    ]
