"""An S3 store in memory, which can be slow, hang an upload or be down, and counts its requests.

It has what the wallet uses: conditional and multipart uploads, ranged and conditional downloads,
ListObjectsV2 and deletions. Every bucket exists, and signatures are not checked.

    with mock_bucket(delay_s=0.025) as bucket:
        wallet.configure(EWALLET_BACKUP="s3://wallet/backup", **bucket.variables)
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import UTC, datetime
from email.utils import format_datetime
from enum import StrEnum
from itertools import count
from threading import Thread
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from aiohttp import web

_PAGE_KEYS: Final = 1_000
_BODY_BYTES_MAX: Final = 2**30


class RequestKind(StrEnum):
    """The kinds of request that a store's price list distinguishes."""

    PUT = "PUT"
    """Includes each step of a multipart upload."""
    GET = "GET"
    LIST = "LIST"
    DELETE = "DELETE"


class StoredObject(NamedTuple):
    """One version of an object."""

    content: bytes
    etag: str
    modified: datetime


class MockBucket:
    """The store's content and faults. Any thread may read and set the public attributes."""

    def __init__(self, url: str, delay_s: float) -> None:
        self.variables = {
            "AWS_ENDPOINT_URL": url,
            "AWS_ENDPOINT_URL_S3": url,  # takes precedence, so a developer's own must not remain
            "AWS_METADATA_ENDPOINT": url,  # a client without keys must not ask the real service
            "AWS_ACCESS_KEY_ID": "mock",
            "AWS_SECRET_ACCESS_KEY": "mock",
        }
        """The environment with which a process uses this store."""
        self.delay_s = delay_s
        """Each request takes effect, and gets its response, this long after it has arrived."""
        self.is_down = False
        """While set, every request gets 503 and has no effect."""
        self.objects: dict[str, StoredObject] = {}
        """By `bucket/key`. Iterate over a copy, because the server's thread changes it."""
        self._counts: Counter[RequestKind] = Counter(dict.fromkeys(RequestKind, 0))
        self._hangs: list[Future[None]] = []
        self._parts: dict[str, dict[int, bytes]] = {}
        """By the id of the multipart upload, and then by the part's number."""
        self._serials = count(1)

    def counts(self) -> Counter[RequestKind]:
        """Return how many requests have arrived so far, including those that failed."""
        return self._counts.copy()

    def hang_next_upload(self) -> Future[None]:
        """Make the next upload hang, without effect or response, and return its release.

        After `set_result(None)` on the release, the upload goes on, even if its client has left.
        """
        release: Future[None] = Future()
        self._hangs.append(release)
        return release

    async def respond(self, request: web.Request) -> web.Response:
        """Handle any request."""
        kind = _kind_of(request)
        self._counts[kind] += 1
        try:
            body = await request.read()
        except ConnectionError:  # the client was killed in the middle of its upload
            return _error(400, "IncompleteBody")
        if kind is RequestKind.PUT and self._hangs:
            await asyncio.wrap_future(self._hangs.pop(0))
        await asyncio.sleep(self.delay_s)
        if self.is_down:
            return _error(503, "ServiceUnavailable")
        return self._execute(kind, request, body)

    def _execute(self, kind: RequestKind, request: web.Request, body: bytes) -> web.Response:
        path = request.path.removeprefix("/")
        if "uploads" in request.query or "uploadId" in request.query:
            return self._multipart_step(path, request, body)
        match kind:
            case RequestKind.PUT:
                return self._put(path, request, body)
            case RequestKind.GET:
                return self._get(path, request)
            case RequestKind.LIST:
                return self._list(path.removesuffix("/"), request)
            case RequestKind.DELETE:
                self.objects.pop(path, None)
                return web.Response(status=204)

    def _new_etag(self) -> str:
        return f'"{next(self._serials)}"'

    def _store(self, path: str, content: bytes) -> StoredObject:
        self.objects[path] = StoredObject(content, self._new_etag(), datetime.now(UTC))
        return self.objects[path]

    def _put(self, path: str, request: web.Request, body: bytes) -> web.Response:
        if request.headers.get("If-None-Match") == "*" and path in self.objects:
            return _error(412, "PreconditionFailed")
        stored = self._store(path, body)
        return web.Response(headers={"ETag": stored.etag})

    def _get(self, path: str, request: web.Request) -> web.Response:
        stored = self.objects.get(path)
        if stored is None:
            return _error(404, "NoSuchKey")
        if request.headers.get("If-Match", stored.etag) != stored.etag:
            return _error(412, "PreconditionFailed")
        modified = format_datetime(stored.modified, usegmt=True)
        headers = {"ETag": stored.etag, "Last-Modified": modified}
        if "Range" not in request.headers:
            return web.Response(body=stored.content, headers=headers)
        size = len(stored.content)
        start, end, _ = request.http_range.indices(size)
        if start >= end:
            return _error(416, "InvalidRange")
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{size}"
        return web.Response(status=206, body=stored.content[start:end], headers=headers)

    def _list(self, bucket: str, request: web.Request) -> web.Response:
        prefix = request.query.get("prefix", "")
        delimiter = request.query.get("delimiter")
        after = request.query.get("continuation-token") or request.query.get("start-after", "")
        entries: dict[str, StoredObject | None] = {}  # None stands for a folder
        for path, stored in self.objects.copy().items():
            if not path.startswith(f"{bucket}/{prefix}"):
                continue
            key = path.removeprefix(f"{bucket}/")
            if delimiter and (at := key.find(delimiter, len(prefix))) >= 0:
                entries[key[: at + len(delimiter)]] = None
            else:
                entries[key] = stored
        names = sorted(name for name in entries if name > after)
        page = names[:_PAGE_KEYS]
        elements = [_listed(name, entries[name]) for name in page]
        if len(names) > len(page):
            elements.append(_element("NextContinuationToken", escape(page[-1])))
        return _xml("ListBucketResult", *elements)

    def _multipart_step(self, path: str, request: web.Request, body: bytes) -> web.Response:
        if "uploads" in request.query:
            upload_id = str(next(self._serials))
            self._parts[upload_id] = {}
            return _xml("InitiateMultipartUploadResult", _element("UploadId", upload_id))
        upload_id = request.query["uploadId"]
        if upload_id not in self._parts:
            return _error(404, "NoSuchUpload")
        if request.method == "PUT":
            self._parts[upload_id][int(request.query["partNumber"])] = body
            return web.Response(headers={"ETag": self._new_etag()})
        parts = self._parts.pop(upload_id)
        if request.method == "DELETE":
            return web.Response(status=204)
        content = b"".join(parts[number] for number in sorted(parts))
        stored = self._store(path, content)
        return _xml("CompleteMultipartUploadResult", _element("ETag", stored.etag))


def _kind_of(request: web.Request) -> RequestKind:
    if request.method in {"PUT", "POST"}:
        return RequestKind.PUT
    if request.method == "DELETE":
        return RequestKind.DELETE
    return RequestKind.LIST if "list-type" in request.query else RequestKind.GET


def _listed(name: str, stored: StoredObject | None) -> str:
    if stored is None:
        return _element("CommonPrefixes", _element("Prefix", escape(name)))
    return _element(
        "Contents",
        _element("Key", escape(name)),
        _element("Size", str(len(stored.content))),
        _element("ETag", stored.etag),
        _element("LastModified", stored.modified.isoformat()),
    )


def _element(name: str, *children: str) -> str:
    return f"<{name}>{''.join(children)}</{name}>"


def _xml(root: str, *children: str, status: int = 200) -> web.Response:
    return web.Response(status=status, text=_element(root, *children), content_type="text/xml")


def _error(status: int, code: str) -> web.Response:
    return _xml("Error", _element("Code", code), status=status)


@contextmanager
def mock_bucket(delay_s: float = 0.0) -> Iterator[MockBucket]:
    """Serve an empty store on a loopback port, from a thread of its own."""
    stop: Future[None] = Future()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        bucket = MockBucket(f"http://127.0.0.1:{listener.getsockname()[1]}", delay_s)
        thread = Thread(target=asyncio.run, args=(_serve(bucket, listener, stop),), daemon=True)
        thread.start()
        try:
            yield bucket
        finally:
            stop.set_result(None)
            thread.join()


async def _serve(bucket: MockBucket, listener: socket.socket, stop: Future[None]) -> None:
    application = web.Application(client_max_size=_BODY_BYTES_MAX)
    application.router.add_route("*", "/{path:.*}", bucket.respond)
    # The short timeout cancels the uploads that still hang at the end.
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=0.01)
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        await asyncio.wrap_future(stop)
    finally:
        await runner.cleanup()
