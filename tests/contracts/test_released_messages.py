"""The previous release runs beside this one, so all that it can say keeps its encoding.

`released_messages.txt` was recorded from that release. Edit it only to follow a renaming that
changes no bytes. CONTRIBUTING.md says how to change a message.
"""

from pathlib import Path
from typing import Annotated, Any, Final

import pytest
from msgspec import Meta, defstruct

from tests.contracts.wire_format import type_facts, wire_format

RELEASED: Final = set(Path(__file__).with_name("released_messages.txt").read_text().splitlines())

ADDED: Final[dict[str, str]] = {
    "EntryTerms": "It occurs only in the next two.",
    "Entry.08.terms": "1.1 ignores further fields of a response.",
    "Change.13.terms": "Likewise.",
    "Header.cluster_version": "1.1 ignores unknown fields of a backup's header.",
    "stored slot map": "1.1 ignores its new member, the cluster version.",
    "Version ": "It occurs only in those two.",
    "Version.": "Likewise.",
    "NatsServer.round_trips_us": "1.1 ignores unknown members of a status report.",
}
"""The beginning of each new fact → why the previous release ignores it, or never meets it."""

GATED: Final = ("CountedRefund", "ForcedRefund", "ReplaceHold", "HoldReplaced", "FormatRaised")
"""New structs, which are neither sent nor journaled before finalization."""


def test_nothing_that_was_released_has_changed() -> None:
    assert sorted(RELEASED - wire_format()) == []


def test_every_addition_says_why_it_is_safe_during_an_upgrade() -> None:
    added = sorted(wire_format() - RELEASED)
    added = [fact for fact in added if not fact.startswith(GATED) and not fact.endswith(GATED)]
    assert [fact for fact in added if not fact.startswith(tuple(ADDED))] == []
    assert [start for start in ADDED if not any(fact.startswith(start) for fact in added)] == []


def _facts(fields: list[Any], *, tag: int = 1, is_strict: bool = False) -> set[str]:
    kind = defstruct("Message", fields, array_like=True, tag=tag, forbid_unknown_fields=is_strict)
    return type_facts("message", kind)


_FIELDS: Final[list[Any]] = [("amount", int), ("sequence", int)]


@pytest.mark.parametrize(
    "changed",
    [
        _facts(_FIELDS[::-1]),
        _facts(_FIELDS[:1]),
        _facts([*_FIELDS, ("memo", str)]),
        _facts([("amount", str), _FIELDS[1]]),
        _facts([("amount", Annotated[int, Meta(le=9)]), _FIELDS[1]]),
        _facts(_FIELDS, tag=2),
    ],
    ids=["order", "removal", "required field", "type", "bound", "tag"],
)
def test_an_incompatible_change_cannot_pass_as_an_addition(changed: set[str]) -> None:
    assert _facts(_FIELDS) - changed


def test_an_optional_field_is_an_addition_unless_the_struct_is_strict() -> None:
    longer = [*_FIELDS, ("memo", str, "")]
    assert _facts(_FIELDS) < _facts(longer)
    assert _facts(_FIELDS, is_strict=True) - _facts(longer, is_strict=True)
