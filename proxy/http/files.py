"""Files that are served as they are: the console, and the descriptions of the API.

They are read or made once, when the process starts.
"""

import gzip
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path
from typing import Final

import orjson
from aiohttp import hdrs
from msgspec import Struct

from proxy.http.app import App, Request
from proxy.http.endpoints.table import GROUPS
from proxy.http.errors_page import errors_page
from proxy.http.openapi import describe
from proxy.http.responses import JSON, WholeResponse

CONSOLE: Final = Path(__file__).parent.parent / "console"

_HTML: Final = "text/html; charset=utf-8"
_CONTENT_TYPES: Final = {
    ".html": _HTML,
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    "": "text/plain; charset=utf-8",
}
_PACKED: Final = ".gz"

PAGE_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
    " base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
"""Pages may load files of this host only, and run no inline code."""

_STYLED_PAGE_POLICY: Final = PAGE_POLICY.replace("style-src", "style-src 'unsafe-inline'")
"""The same for a page whose scripts also write styles."""

_FOR_EVER: Final = "public, max-age=31536000, immutable"
"""`Cache-Control` of files whose address changes with their content."""


class File(Struct, frozen=True):
    """A file's content, and its type."""

    content_type: str
    body: bytes
    packed: bytes
    """The content as gzip. It saves three quarters of the time on a slow line."""
    cache_control: str = "no-store"
    policy: str = PAGE_POLICY


@cache
def read_files() -> dict[str, File]:
    """Return every file by its address."""
    contents = {
        path.relative_to(CONSOLE).as_posix(): path.read_bytes()
        for path in sorted(CONSOLE.rglob("*"))
        if path.is_file()
    }
    folder = f"/console/{_version(contents)}/"
    console, reference = contents.pop("index.html"), contents.pop("docs/index.html")
    # Otherwise a slow line would cost a round trip for each module that names the next.
    modules = [name for name in contents if name.endswith(".js") and not name.startswith("docs/")]
    links = "".join(f'<link rel="modulepreload" href="/console/{name}">\n' for name in modules)
    return {
        **{folder + name.removesuffix(_PACKED): _kept(name, contents[name]) for name in contents},
        "/console": _page(console.replace(b"<!-- modules -->\n", links.encode()), folder),
        "/docs": _page(reference, folder, _STYLED_PAGE_POLICY),
        "/docs/errors": _page(errors_page(), folder),
        "/openapi.json": _file(JSON, orjson.dumps(describe(GROUPS), option=orjson.OPT_INDENT_2)),
    }


def _version(contents: Mapping[str, bytes]) -> str:
    """Return a text that changes with any of these files, so browsers can keep them for ever."""
    return sha256(b"".join(contents.values())).hexdigest()[:12]


def _kept(name: str, content: bytes) -> File:
    """Return a file that browsers keep. Large ones are stored as gzip, which saves time here."""
    content_type = _CONTENT_TYPES[Path(name.removesuffix(_PACKED)).suffix]
    if name.endswith(_PACKED):
        return File(content_type, gzip.decompress(content), content, _FOR_EVER)
    return _file(content_type, content, cache_control=_FOR_EVER)


def _page(html: bytes, folder: str, policy: str = PAGE_POLICY) -> File:
    """Return a page that takes its scripts and styles from this folder."""
    return _file(_HTML, html.replace(b'"/console/', f'"{folder}'.encode()), policy=policy)


def _file(content_type: str, body: bytes, **options: str) -> File:
    return File(content_type, body, gzip.compress(body, mtime=0), **options)


async def serve_file(file: File, _: App, request: Request) -> WholeResponse:
    """Answer with a file, packed if the client can unpack it."""
    headers = [
        ("Content-Security-Policy", file.policy),
        ("Referrer-Policy", "no-referrer"),
        ("Vary", "Accept-Encoding"),
    ]
    body = file.body
    if "gzip" in request.http.headers.get(hdrs.ACCEPT_ENCODING, ""):
        headers.append(("Content-Encoding", "gzip"))
        body = file.packed
    return WholeResponse(200, file.content_type, body, headers, file.cache_control)


async def serve_root(_: App, request: Request) -> WholeResponse:
    """Lead a browser to the console, and any other program to the documentation."""
    is_browser = "text/html" in request.http.headers.get(hdrs.ACCEPT, "")
    path = "/console" if is_browser else "/docs"
    headers = [("Location", path), ("Vary", "Accept")]
    return WholeResponse(302, "text/plain", f"See {path}\n".encode(), headers)
