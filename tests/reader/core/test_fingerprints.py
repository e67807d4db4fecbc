"""Names are found by fingerprints, so no two names may share one."""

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
def test_a_name_has_one_fingerprint_whichever_names_come_with_it(
    names: list[tuple[str, str]],
) -> None:
    keyed = fingerprints(b"key")
    found = fingerprints_of(keyed.names(names))
    assert found == [each for name in names for each in fingerprints_of(keyed.names([name]))]
    assert len({*found}) == len(names)


def test_similar_names_have_different_fingerprints() -> None:
    """Also with payer and transaction id in each other's place, or cut at another letter."""
    words = ["a", "b", "aa", "ab", "ba", "aaaa", "aaaaa", "a" * 64, "a" * 63]
    names = [*product(words, words)]
    assert len({*fingerprints_of(fingerprints(b"key").names(names))}) == len(names)


def test_another_key_gives_other_fingerprints() -> None:
    one, other = (fingerprints_of(fingerprints(key).names([("a", "b")])) for key in (b"1", b"2"))
    assert one != other
