"""The outcomes of decided transfers are found, wherever their records are."""

import pytest

from contracts.messages.events import TransferCompleted
from contracts.rejections import Rejection
from infra.storage.ids import by_name
from writer.core.fingerprints import FINGERPRINT_KEY_BYTES, TransferFingerprints
from writer.core.idempotency import Decided, IdempotencyStore

KEY = b"k" * FINGERPRINT_KEY_BYTES
FINGERPRINTS = TransferFingerprints(KEY)
OTHERS = TransferFingerprints(b"o" * FINGERPRINT_KEY_BYTES)


def completed(transaction_id: str, reference: str = "") -> TransferCompleted:
    return TransferCompleted("payer", "payee", 7, "USD", transaction_id, reference)


def test_an_outcome_is_found_before_while_and_after_its_record_leaves() -> None:
    outcomes = IdempotencyStore()
    outcomes.set_key(KEY)
    known = {
        "t1": Decided(5, outcomes.content(completed("t1")), None),
        "t2": Decided(2**48 - 1, outcomes.content(completed("t2")), Rejection.INSUFFICIENT_FUNDS),
    }

    def found() -> dict[str, Decided | None]:
        return {each: outcomes.find("payer", each) for each in known}

    for transaction_id, decided in known.items():
        outcomes.remember(completed(transaction_id), decided.first_sequence, decided.reason)
    assert found() == known
    records = by_name(outcomes.begin_writing())
    with pytest.raises(KeyError):
        found()  # the files were not asked yet
    unknown = dict.fromkeys(records, b"")
    outcomes.look_up(list(records), unknown)
    assert found() == known
    outcomes.fail_writing()
    outcomes.look_up(list(records), unknown)
    assert found() == known
    assert by_name(outcomes.begin_writing()) == records
    outcomes.remember(completed("t3"), 6, None)
    outcomes.end_writing()
    assert outcomes.find("payer", "t3") is not None
    outcomes.look_up(list(records), unknown)
    assert found() == dict.fromkeys(known)
    outcomes.look_up(list(records), records)
    assert found() == known


def test_names_and_contents_are_told_apart_whole() -> None:
    assert FINGERPRINTS.name("a", "b-c") != FINGERPRINTS.name("a-b", "c")
    assert FINGERPRINTS.content("a1", 1, "USD") != FINGERPRINTS.content("a", 11, "USD")
    assert FINGERPRINTS.content("a", 1, "USD") != FINGERPRINTS.content("a", 1, "USD", "rent")
    assert FINGERPRINTS.name("a", "b") != OTHERS.name("a", "b")
    assert FINGERPRINTS.content("a", 1, "USD") != OTHERS.content("a", 1, "USD")
