"""The page `/docs/errors`, which explains all error codes.

The `type` of a problem document leads to the line of its code.
"""

from collections.abc import Iterable
from html import escape
from typing import Final

from proxy.problems import ALL_KINDS
from proxy.requests.fields import FIELD_FAULTS

_BEGINNING: Final = """\
<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width,initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Error codes · Wallet API</title>
<link rel="icon" href="/console/icon.svg" type="image/svg+xml">
<link rel="stylesheet" href="/console/docs/docs.css">
</head>
<body class="page">
<p><a href="/docs">Wallet API</a></p>
<h1>Error codes</h1>
<p>A request that does not succeed gets a problem document (RFC 9457) with one of these codes.</p>
"""


def errors_page() -> bytes:
    """Return the page in UTF-8."""
    kinds = sorted(ALL_KINDS, key=lambda kind: kind.status)
    parts = [
        _BEGINNING,
        _definitions((kind.code, f"{kind.status}. {kind.detail}") for kind in kinds),
        "<h2>Codes of fields</h2>\n",
        "<p>With <code>invalid_request</code>, <code>errors</code> names each wrong field.</p>\n",
        _definitions(FIELD_FAULTS.items()),
        "</body>\n</html>\n",
    ]
    return "".join(parts).encode("utf-8")


def _definitions(pairs: Iterable[tuple[str, str]]) -> str:
    """Return a list of codes and their meanings. Each code is an anchor."""
    lines = [
        f'<dt id="{code}"><code>{code}</code></dt><dd>{_prose(meaning)}</dd>\n'
        for code, meaning in pairs
    ]
    return f"<dl>\n{''.join(lines)}</dl>\n"


def _prose(text: str) -> str:
    """Return escaped text in which `backquotes` mark code."""
    parts = escape(text).split("`")
    return "".join(f"<code>{part}</code>" if i % 2 else part for i, part in enumerate(parts))
