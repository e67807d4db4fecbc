"""Validate path, query and body fields against a request schema."""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any

from msgspec import UNSET, Struct
from msgspec.structs import fields

from contracts.limits import ID_LENGTH_MAX
from proxy.problems import FieldProblem
from proxy.requests.fields import JSON_RULES, RULES, InvalidValue, invalid

Values = Mapping[str, Any]
"""Validated field values by name. An omitted field without a default is None."""


class _Field(Struct, frozen=True):
    key: str
    """Its name in the schema, which may differ from that in the API."""
    rule: Callable[[Any], object]
    is_text: bool


class _Plan(Struct, frozen=True):
    """What `validate` needs of a schema, computed once."""

    fields: dict[str, _Field]
    """By API name."""
    defaults: dict[str, Any]
    required: tuple[str, ...]
    """API names."""


def validate(
    schema: type[Struct], pairs: Iterable[tuple[str, object]]
) -> tuple[dict[str, Any], list[FieldProblem]]:
    """Validate name-value pairs against a schema.

    Return the valid values, with defaults for omitted fields, and an error for each field that is
    invalid, unknown, missing, duplicated or of the wrong type.
    """
    plan = _plan_of(schema)
    values = plan.defaults.copy()
    problems: list[FieldProblem] = []
    seen: set[str] = set()
    for name, value in pairs:
        field = plan.fields.get(name)
        if field is None:
            problems.append(invalid("unknown_field").of(printable(name)))
            continue
        found: object
        if name in seen:
            found = invalid("duplicate_field")
        elif field.is_text and not isinstance(value, str):
            found = invalid("invalid_type")
        else:
            found = field.rule(value)
        seen.add(name)
        if type(found) is InvalidValue:
            values.pop(field.key, None)
            problems.append(found.of(name))
        else:
            values[field.key] = found
    if not seen.issuperset(plan.required):
        problems += [
            invalid("missing_field").of(name) for name in plan.required if name not in seen
        ]
    return values, problems


@cache
def _plan_of(schema: type[Struct]) -> _Plan:
    known, rules = fields(schema), {**RULES, **JSON_RULES}
    return _Plan(
        {
            each.encode_name: _Field(each.name, rules[each.name], each.name in RULES)
            for each in known
        },
        {
            each.name: None if each.default is UNSET else each.default
            for each in known
            if not each.required
        },
        tuple(each.encode_name for each in known if each.required),
    )


def printable(name: str) -> str:
    """Return a client-supplied field name as truncated ASCII, safe to echo in a response."""
    text = name.encode("ascii", "backslashreplace").decode("ascii")
    return text if len(text) <= ID_LENGTH_MAX else text[: ID_LENGTH_MAX - 1] + "~"
