"""The characters that a reference may contain."""

import re
import sys

from contracts.references import REFERENCE_PATTERN, are_references, is_reference, reference_problem

SURROGATES = {*range(0xD800, 0xE000)}
FORBIDDEN = {*range(0x20), *range(0x7F, 0xA0), *range(0x2028, 0x202F), *range(0x2066, 0x206A)}


def test_only_a_fixed_list_of_characters_is_forbidden() -> None:
    rejected = {point for point in range(sys.maxunicode + 1) if not is_reference(chr(point))}
    assert rejected == FORBIDDEN | SURROGATES


def test_references_checked_together_follow_the_same_rule() -> None:
    for text in [*map(chr, range(0x2100)), "\ud800", "x" * 140, "x" * 141]:
        assert are_references(["", "rent", text]) == is_reference(text), ascii(text)


def test_the_published_pattern_forbids_the_same_characters() -> None:
    pattern = re.compile(REFERENCE_PATTERN)
    assert {point for point in range(0x10000) if not pattern.fullmatch(chr(point))} == FORBIDDEN


def test_a_problem_says_what_was_found() -> None:
    assert reference_problem("\U0001f600" * 140) is None
    assert str(reference_problem("\U0001f600" * 141)).endswith("but has 141")
    assert str(reference_problem("ab\x1b[2J")).endswith("U+001B at position 3")
