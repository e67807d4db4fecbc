"""Make account data safe for terminals and spreadsheets. Pure.

Payers choose the references that operators and payees later print or open.
"""

import re
from typing import Final

import msgspec

from contracts.references import UNSAFE_CHARACTERS

_UNSAFE: Final = re.compile(f"[{UNSAFE_CHARACTERS}]")
_UNSAFE_IN_TEXT: Final = re.compile(rf"(?![\n\t])[{UNSAFE_CHARACTERS}]")

# Spreadsheets in many locales split a line at semicolons or tabs, even inside our quotes.
_FORMULA_START: Final = re.compile(r'(^|[;\t\n])(?=[\s"]{0,255}[-=+@\uff0d\uff1d\uff0b\uff20])')


def escape_line(text: str) -> str:
    r"""Replace control characters, line breaks and bidirectional overrides with `\uXXXX`."""
    return _UNSAFE.sub(_escaped, text)


def escape_text(text: str) -> str:
    """Escape like `escape_line`, but keep newlines and tabs."""
    return _UNSAFE_IN_TEXT.sub(_escaped, text)


def escape_json(lines: bytes) -> bytes:
    """Escape the unsafe characters that JSON permits in strings. The values stay the same."""
    if lines.isascii() and b"\x7f" not in lines:
        return lines
    return escape_text(lines.decode()).encode()


def json_line(document: object) -> bytes:
    """Return a document as JSON that is safe to print, without a newline."""
    return escape_json(msgspec.json.encode(document))


def csv_cell(text: str) -> str:
    """Put an apostrophe before anything that a spreadsheet would evaluate as a formula.

    See https://owasp.org/www-community/attacks/CSV_Injection.
    """
    return _FORMULA_START.sub(r"\1'", escape_text(text))


def _escaped(found: re.Match[str]) -> str:
    return f"\\u{ord(found[0]):04x}"
