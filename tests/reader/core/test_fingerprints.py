"""Idempotency keys are looked up by fingerprint, so no two keys may share one."""

from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from reader.core.fingerprints import KeyFingerprints, fingerprints_of

ids = st.text("ab", min_size=1, max_size=64)


def fingerprints(key: bytes) -> KeyFingerprints:
    made = KeyFingerprints()
    made.use(key)
    return made


@given(st.lists(st.tuples(ids, ids), unique=True))
def test_a_key_has_one_fingerprint_whichever_keys_come_with_it(
    names: list[tuple[str, str]],
) -> None:
    keyed = fingerprints(b"key")
    found = fingerprints_of(keyed.of_keys(names))
    assert found == [each for name in names for each in fingerprints_of(keyed.of_keys([name]))]
    assert len({*found}) == len(names)


def test_similar_keys_have_different_fingerprints() -> None:
    """Including keys with payer and transaction id swapped, or split at another character."""
    words = ["a", "b", "aa", "ab", "ba", "aaaa", "aaaaa", "a" * 64, "a" * 63]
    names = [*product(words, words)]
    assert len({*fingerprints_of(fingerprints(b"key").of_keys(names))}) == len(names)


def test_another_secret_gives_other_fingerprints() -> None:
    one, other = (fingerprints_of(fingerprints(key).of_keys([("a", "b")])) for key in (b"1", b"2"))
    assert one != other
