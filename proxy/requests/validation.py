"""Validate path, query and body fields against a request schema."""

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any

from msgspec import UNSET, Struct
from msgspec.structs import FieldInfo, fields

from contracts.limits import ID_LENGTH_MAX
from proxy.problems import FieldProblem
from proxy.requests.fields import JSON_RULES, RULES, InvalidValue, invalid

Values = Mapping[str, Any]
"""Validated field values by name. An omitted field without a default is None."""


class Members(list[tuple[str, object]]):
    """A JSON object's members, as a type distinct from a JSON array."""


def validate(
    schema: type[Struct], pairs: Iterable[tuple[str, object]]
) -> tuple[dict[str, Any], list[FieldProblem]]:
    """Validate name-value pairs against a schema.

    Return the valid values, with defaults for omitted fields, and an error for each field that is
    invalid, unknown, missing, duplicated or of the wrong type.
    """
    known = _fields_of(schema)
    values = {
        field.name: None if field.default is UNSET else field.default
        for field in known.values()
        if not field.required
    }
    problems: list[FieldProblem] = []
    seen: set[str] = set()
    for name, value in pairs:
        key = known[name].name if name in known else ""
        found = _validate_one(key, value, is_duplicate=name in seen)
        seen.add(name)
        if isinstance(found, InvalidValue):
            values.pop(key, None)
            problems.append(found.of(printable(name)))
        else:
            values[key] = found
    missing = (name for name, field in known.items() if field.required and name not in seen)
    problems += [invalid("missing_field").of(name) for name in missing]
    return values, problems


@cache
def _fields_of(schema: type[Struct]) -> dict[str, FieldInfo]:
    """Return a schema's fields by API name."""
    return {field.encode_name: field for field in fields(schema)}


def _validate_one(key: str, value: object, *, is_duplicate: bool) -> object:
    if not key:
        return invalid("unknown_field")
    if is_duplicate:
        return invalid("duplicate_field")
    if key in JSON_RULES:
        return JSON_RULES[key](value)
    if not isinstance(value, str):
        return invalid("invalid_type")
    return RULES[key](value)


def printable(name: str) -> str:
    """Return a client-supplied field name as truncated ASCII, safe to echo in a response."""
    text = name.encode("ascii", "backslashreplace").decode("ascii")
    return text if len(text) <= ID_LENGTH_MAX else text[: ID_LENGTH_MAX - 1] + "~"
