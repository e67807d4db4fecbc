"""The OpenAPI 3.1 document, made from the table of calls and the types of requests and answers."""

from collections.abc import Iterable, Sequence
from importlib.metadata import version
from inspect import getdoc
from itertools import groupby
from typing import Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import fields

from contracts.limits import JSON_BATCH_TRANSFERS_MAX
from proxy.access.authentication import COOKIE
from proxy.http.endpoints.endpoint import Endpoint, EndpointGroup, Reply
from proxy.http.responses import ARROW, JSON, JSON_LINES, PROBLEM_JSON
from proxy.problems import ProblemDocument, ProblemKind
from proxy.requests.fields import COORDINATION_HEADER, COORDINATIONS

_REF: Final = "#/components/schemas/{name}"

_ABOUT: Final = (
    "Moves money between accounts. Amounts are decimal strings. Times are in UTC, as in RFC 3339."
    " Errors are problem documents (RFC 9457) with a stable [code](/docs/errors). The wallet's"
    " [console](/console) shows accounts and transfers to people."
)

_HEADERS: Final = {
    "Location": "The address at which to ask for the outcome.",
    "Idempotent-Replayed": "`true` if the request is a repeat, which gets the first answer again.",
    "Server-Timing": (
        "Milliseconds of each stage, if `Prefer` asked for them: `batch` until the command left,"
        " `wallet` until its result came, `answer` until this was written, and `total`. `wallet`"
        " consists of `journal` (until the broker stored the event), `project` (until a reader had"
        " applied it) and `push` (until the proxy had the result). These three are left out if the"
        " clocks of the machines disagree."
    ),
    "Set-Cookie": "The cookie `ewallet_session`.",
    COORDINATION_HEADER: (
        "The way in which the partitions were coordinated; `none` if one partition was enough."
    ),
}

_ALWAYS: Final = frozenset({"Location", COORDINATION_HEADER})

_SECURITY_SCHEMES: Final = {
    "api-key": {
        "type": "http",
        "scheme": "bearer",
        "description": (
            "An API key (`ewallet keys create`), or a token (JWT) of the issuer that the wallet"
            " trusts. A token's claim `scope` has its scopes, separated by spaces. A wallet without"
            " authentication needs neither."
        ),
    },
    "session-cookie": {
        "type": "apiKey",
        "in": "cookie",
        "name": COOKIE,
        "description": "The cookie of a browser that has signed in by `POST /session`.",
    },
}

_REQUEST_HEADERS: Final = {
    "Prefer": {
        "description": (
            "`wait=n` waits up to n seconds (at most 60) for the outcome. `server-timing` asks"
            " for the header of that name. Anything else is ignored"
            " (RFC 7240)."
        ),
        "schema": {"type": "string"},
    },
    COORDINATION_HEADER: {
        "description": (
            "The way to coordinate partitions, if the accounts live in different ones. The setting"
            " `EWALLET_COORDINATION_CHOICES` names those that clients may choose. By default these"
            " are all except `2pc`."
        ),
        "schema": {"type": "string", "enum": list(COORDINATIONS)},
    },
}


def describe(groups: Sequence[EndpointGroup]) -> dict[str, Any]:
    """Return the whole document."""
    calls = [call for group in groups for call in group.calls]
    kinds: list[type] = [ProblemDocument]
    for call in calls:
        kinds += [kind for reply in call.replies for kind in reply.kinds]
        kinds += [call.body] if call.body else []
    _, components = msgspec.json.schema_components(dict.fromkeys(kinds), ref_template=_REF)
    paths: dict[str, dict[str, Any]] = {}
    for group in groups:
        for call in group.calls:
            operation = {"tags": [group.name]} | _operation(call)
            paths.setdefault(call.path, {})[call.method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "E-wallet", "version": version("ewallet"), "description": _ABOUT},
        "tags": [{"name": each.name, "description": each.introduction} for each in groups],
        "paths": paths,
        "components": {"schemas": components, "securitySchemes": _SECURITY_SCHEMES},
    }


def _operation(call: Endpoint) -> dict[str, Any]:
    summary, _, description = (getdoc(call.handler) or "").partition("\n\n")
    described: dict[str, Any] = {"operationId": call.name, "summary": summary.removesuffix(".")}
    if description:
        described["description"] = description
    headers = [
        {"name": name, "in": "header", "required": False} | _REQUEST_HEADERS[name]
        for name in call.headers
    ]
    if parameters := _parameters(call) + headers:
        described["parameters"] = parameters
    if call.body:
        described["requestBody"] = {"required": True, "content": _request_content(call)}
    replies = {str(reply.status): _reply(reply) for reply in call.replies}
    if call.is_batch:
        replies["200"]["content"] = _batches_of(*call.replies[0].kinds)
    if call.scope is not None:
        # A wallet without authentication needs neither.
        described["security"] = [{}, *({name: [call.scope]} for name in _SECURITY_SCHEMES)]
    described["responses"] = replies | _problems(call.problems) | {"default": _ANY_PROBLEM}
    return described


def _request_content(call: Endpoint) -> dict[str, Any]:
    """Describe the body of a request. The example of a list has all single examples in it."""
    assert call.body is not None
    examples: dict[str, Any] = {name: {"value": body} for name, body in call.examples.items()}
    content = {JSON: {"schema": _reference(call.body)}}
    if call.is_batch:
        examples = {"list": {"value": list(call.examples.values())}}
        content = _batches_of(call.body)
    if examples:
        content[JSON]["examples"] = examples
    return content


def _batches_of(kind: type) -> dict[str, Any]:
    """Describe the forms of a list: a JSON array, a line for each item, and an Arrow stream."""
    items = _reference(kind)
    array = {"type": "array", "items": items, "maxItems": JSON_BATCH_TRANSFERS_MAX}
    return {JSON: {"schema": array}, JSON_LINES: {"schema": items}, ARROW: {}}


def _parameters(call: Endpoint) -> list[dict[str, Any]]:
    schemas = _properties(call.parameters)
    described = []
    for field in fields(call.parameters):
        name = field.encode_name
        schema = schemas[name]
        is_in_path = f"{{{name}}}" in call.path
        parameter: dict[str, Any] = {
            "name": name,
            "in": "path" if is_in_path else "query",
            "required": field.required,
        }
        if not schema.get("default"):
            schema.pop("default", None)  # it says nothing, and pages that try calls would send it
        if "description" in schema:
            parameter["description"] = schema.pop("description")
        if is_in_path and call.examples:
            parameter["examples"] = {each: {"value": each} for each in call.examples}
        described.append(parameter | {"schema": schema})
    return described


def _properties(form: type[Struct]) -> dict[str, Any]:
    _, components = msgspec.json.schema_components([form], ref_template=_REF)
    properties: dict[str, Any] = components[form.__name__]["properties"]
    return properties


def _reply(reply: Reply) -> dict[str, Any]:
    references = [_reference(kind) for kind in reply.kinds]
    media: dict[str, Any] = {}
    if references:
        media["schema"] = references[0] if len(references) == 1 else {"oneOf": references}
    described: dict[str, Any] = {"description": reply.description, "content": {JSON: media}}
    if reply.headers:
        described["headers"] = _headers(reply.headers)
    return described


def _problems(kinds: Iterable[ProblemKind]) -> dict[str, Any]:
    """Return a response for each status.

    The error codes are examples, because general errors may have the same status.
    """
    ordered = sorted(kinds, key=lambda kind: kind.status)
    return {
        str(status): _problem_response(list(group))
        for status, group in groupby(ordered, key=lambda kind: kind.status)
    }


def _problem_response(kinds: list[ProblemKind]) -> dict[str, Any]:
    codes = {"properties": {"code": {"examples": [kind.code for kind in kinds]}}}
    return {
        "description": " ".join(f"`{kind.code}`: {kind.detail}" for kind in kinds),
        "content": {PROBLEM_JSON: {"schema": {"allOf": [_reference(ProblemDocument), codes]}}},
    }


def _headers(names: Iterable[str]) -> dict[str, Any]:
    return {
        name: {
            "description": _HEADERS[name],
            "required": name in _ALWAYS,
            "schema": {"type": "string"},
        }
        for name in names
    }


def _reference(kind: type) -> dict[str, Any]:
    return {"$ref": _REF.format(name=kind.__name__)}


_ANY_PROBLEM: Final = {
    "description": (
        "Any other [error](/docs/errors). With `429` or `503`, the header `Retry-After` has the"
        " seconds to wait."
    ),
    "content": {PROBLEM_JSON: {"schema": _reference(ProblemDocument)}},
}
