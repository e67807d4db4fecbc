"""The transfers in the body of a bulk request: a JSON array, or a line of JSON for each.

Nearly all bodies have only valid transfers, so a quick way reads these at once. All other bodies go
the exact way, which reads each transfer alone and finds its errors.
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec import Struct

from contracts.coordination import Coordination
from contracts.identifiers import are_identifiers, is_identifier
from contracts.limits import JSON_BATCH_TRANSFERS_MAX
from contracts.messages.commands import Caller
from contracts.messages.frames import UNREADABLE
from contracts.money import parse_amounts
from contracts.references import is_reference
from proxy.problems import BODY_TOO_LARGE, INVALID_JSON, Problem
from proxy.requests.columns import Transfers, columns_of
from proxy.requests.schemas import REQUIRED_MEMBERS, TransferRequest

_ARRAYS: Final = msgspec.json.Decoder(list[msgspec.Raw])
_FORMS: Final = msgspec.json.Decoder(list[TransferRequest])


class _Named(Struct):
    transaction_id: str


_NAMES: Final = msgspec.json.Decoder(_Named)


def parse_transfers(
    body: bytes, coordination: Coordination, caller: Caller | None, *, is_lines: bool
) -> Transfers | None:
    """Return the transfers of a body if all are certainly valid, else None."""
    forms = _forms(body, is_lines=is_lines)
    if forms is None or len(forms) > JSON_BATCH_TRANSFERS_MAX:
        return None
    amounts_minor = parse_amounts(
        [form.amount for form in forms], [form.currency for form in forms]
    )
    if amounts_minor is None or 0 in amounts_minor:
        return None
    references = [form.reference for form in forms]
    is_valid = (
        not _may_repeat_keys(body, references)
        and are_identifiers([form.transaction_id for form in forms])
        and all(map(is_reference, set(references)))
    )
    if not is_valid:
        return None
    transfers = columns_of(forms, amounts_minor, coordination, caller)
    return transfers if are_identifiers(transfers.account_ids) else None


def _forms(body: bytes, *, is_lines: bool) -> list[TransferRequest] | None:
    count = None
    if is_lines:
        lines = [line for line in map(bytes.strip, body.split(b"\n")) if line]
        # No string of JSON has a line end, so each line has one whole object if the numbers match.
        if not all(line[0] == ord("{") and line[-1] == ord("}") for line in lines):
            return None
        body, count = b"[%b]" % b",".join(lines), len(lines)
    try:
        forms = _FORMS.decode(body)
    except UNREADABLE:
        return None
    return forms if count in {None, len(forms)} else None


def _may_repeat_keys(body: bytes, references: Sequence[str]) -> bool:
    """Return whether a transfer may have a key twice, which msgspec accepts.

    A colon follows each key, and only references have further ones. An escaped colon would hide a
    key, so a body with colons in references must not escape anything.
    """
    colons = "".join(references).count(":")
    expected = REQUIRED_MEMBERS * len(references) + sum(map(bool, references)) + colons
    return body.count(b":") != expected or (colons > 0 and b"\\" in body)


def split_transfers(body: bytes, *, is_lines: bool) -> list[bytes]:
    """Return the JSON text of each transfer. Raise Problem if the body is no list.

    Whether each transfer is valid is checked later, one by one.
    """
    items: Sequence[bytes | msgspec.Raw]
    if is_lines:
        items = [line for line in body.split(b"\n") if line.strip()]
    else:
        try:
            items = _ARRAYS.decode(body)
        except UNREADABLE as error:
            raise Problem(
                INVALID_JSON, f"The body is not a JSON array of transfers: {error}."
            ) from None
    if len(items) > JSON_BATCH_TRANSFERS_MAX:
        raise Problem(BODY_TOO_LARGE)
    return list(map(bytes, items))


def transaction_id_in(item: bytes) -> str | None:
    """Return the id of a transfer that has errors, None if it has no valid id."""
    try:
        name = _NAMES.decode(item).transaction_id
    except UNREADABLE:
        return None
    return name if is_identifier(name) else None
