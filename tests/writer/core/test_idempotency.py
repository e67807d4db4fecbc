"""The idempotency store finds outcomes wherever their records are."""

import pytest

from contracts.messages.events import TransferCompleted
from contracts.rejections import Rejection
from infra.storage.sorted_runs import by_fingerprint
from writer.core.accounts.fingerprints import FINGERPRINT_KEY_BYTES, TransferFingerprints
from writer.core.accounts.idempotency import IdempotencyRecord, IdempotencyStore

KEY = b"k" * FINGERPRINT_KEY_BYTES
FINGERPRINTS = TransferFingerprints(KEY)
OTHERS = TransferFingerprints(b"o" * FINGERPRINT_KEY_BYTES)


def completed(transaction_id: str, reference: str = "") -> TransferCompleted:
    return TransferCompleted("payer", "payee", 7, "USD", transaction_id, reference)


def test_an_outcome_is_found_before_during_and_after_a_flush() -> None:
    outcomes = IdempotencyStore()
    outcomes.set_key(KEY)
    known = {
        "t1": IdempotencyRecord(5, outcomes.content(completed("t1")), None),
        "t2": IdempotencyRecord(
            2**48 - 1, outcomes.content(completed("t2")), Rejection.INSUFFICIENT_FUNDS
        ),
    }

    def found() -> dict[str, IdempotencyRecord | None]:
        return {each: outcomes.find("payer", each) for each in known}

    for transaction_id, decided in known.items():
        outcomes.insert(completed(transaction_id), decided.first_sequence, decided.reason)
    assert found() == known
    records = by_fingerprint(outcomes.begin_flush())
    with pytest.raises(KeyError):
        found()  # the keys were not prefetched yet
    unknown = dict.fromkeys(records, b"")
    outcomes.prefetch(list(records), unknown)
    assert found() == known
    outcomes.abort_flush()
    outcomes.prefetch(list(records), unknown)
    assert found() == known
    assert by_fingerprint(outcomes.begin_flush()) == records
    outcomes.insert(completed("t3"), 6, None)
    outcomes.finish_flush()
    assert outcomes.find("payer", "t3") is not None
    outcomes.prefetch(list(records), unknown)
    assert found() == dict.fromkeys(known)
    outcomes.prefetch(list(records), records)
    assert found() == known


def test_distinct_keys_and_contents_have_distinct_fingerprints() -> None:
    assert FINGERPRINTS.of_key("a", "b-c") != FINGERPRINTS.of_key("a-b", "c")
    assert FINGERPRINTS.of_transfer_content("a1", 1, "USD") != FINGERPRINTS.of_transfer_content(
        "a", 11, "USD"
    )
    assert FINGERPRINTS.of_transfer_content("a", 1, "USD") != FINGERPRINTS.of_transfer_content(
        "a", 1, "USD", "rent"
    )
    assert FINGERPRINTS.of_key("a", "b") != OTHERS.of_key("a", "b")
    assert FINGERPRINTS.of_transfer_content("a", 1, "USD") != OTHERS.of_transfer_content(
        "a", 1, "USD"
    )
