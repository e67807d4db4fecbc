"""The previous release runs beside this one, so all that it can say keeps its encoding.

`released_messages.txt` was recorded from that release. Edit it only to follow a renaming that
changes no bytes, or to drop what that release used only beside its own predecessor.
docs/contributing/recipes.md says how to change a message.
"""

from typing import Annotated, Any, Final

import pytest
from msgspec import Meta, defstruct

from contracts.versions import OLDEST_COMPATIBLE, RELEASE
from tests.contracts.wire_format import RECORDING, type_facts, wire_format

RECORDED_RELEASE, *RELEASED = RECORDING.read_text().splitlines()

ADDED: Final[dict[str, str]] = {
    "Rejection.CAPPED_PAYEE_NOT_FIRST": "only a restricted transaction gets it",
    "RestoreRecord.is_rehearsal": "only a restore sets it, and a restore finalizes the upgrade",
    **dict.fromkeys(
        ("Cut.api_keys", "Cut.closure", "Cut.complete_in", "Cut.fences"),
        "a cut omits it unless its wallet has waited, which follows the finalization",
    ),
    "ReaderStatus.gate": "a status is a map, whose unknown fields are ignored",
    "reader may publish to wallet.backup.stored": "only under `ewallet up`, which never rolls",
    "subjects.STORED_SUBJECT": "only under `ewallet up`, which never rolls",
}
"""The beginning of each new fact → why the previous release ignores it, or never meets it."""

GATED: Final[tuple[str, ...]] = ("Closure", "ReserveEarlyShare", "RestrictedTransactionBegun")
"""New structs, which are neither sent nor journaled before finalization."""

RAISED: Final[dict[str, str]] = {"journal format = 15": "journal format = 16"}
"""The end of each fact that changed → its new end. Only finalization allows the new values."""


def _raised(fact: str) -> str:
    for old, new in RAISED.items():
        if fact.endswith(old):
            return fact.removesuffix(old) + new
    return fact


def test_the_recording_is_of_this_release_or_the_one_from_which_it_rolls() -> None:
    assert RECORDED_RELEASE in {str(OLDEST_COMPATIBLE), str(RELEASE)}


def test_nothing_that_was_released_has_changed() -> None:
    assert sorted({*map(_raised, RELEASED)} - wire_format()) == []


def test_every_addition_says_why_it_is_safe_during_an_upgrade() -> None:
    added = sorted(wire_format() - {*map(_raised, RELEASED)})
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
