"""Clients without a key that try to use up a proxy's memory or time over TLS."""

import asyncio
import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA384
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from infra.runtime.process import raise_open_file_limit

_PIPELINED: Final = 10
_PADDING: Final = b"".join(b"X-Padding-%d: %b\r\n" % (number, b"x" * 7_500) for number in range(8))
_LARGE_REQUEST: Final = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n%b\r\n" % _PADDING
_SMALL_REQUEST: Final = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
_THREADS: Final = 4
_DEADLINE_S: Final = 120.0
"""Only there to end a hung test."""

CHANGE_CIPHER_SPEC: Final = 20
ALERT: Final = 21
HANDSHAKE: Final = 22
DATA: Final = 23
"""The content types of records (RFC 8446, section 5.1)."""

STATUS_REQUEST: Final = 5
PADDING: Final = 21
CERTIFICATE_AUTHORITIES: Final = 47
KEY_SHARE: Final = 51
"""The numbers of a ClientHello's extensions (RFC 8446, section 4.2)."""

KEY_UPDATE: Final = b"\x18\x00\x00\x01\x01"
"""A handshake message, which also asks the peer to update its own key."""


class Strangers:
    """Connections that each pipeline ten health checks with 60 KB of headers, and then idle.

    A small request follows the ten. A proxy keeps a connection's latest request, and would
    otherwise close most of the connections to stay within its limit on large headers.
    """

    def __init__(self, host: str, port: int, tls: ssl.SSLContext) -> None:
        self._address = host, port
        self._tls = tls
        self._clients: list[ssl.SSLSocket] = []

    def add(self, count: int) -> None:
        """Open more connections. Return when each has got its responses, or has been closed."""
        raise_open_file_limit(len(self._clients) + count)
        with ThreadPoolExecutor(_THREADS) as threads:
            for visit in [threads.submit(self._visit) for _ in range(count)]:
                visit.result()

    def count_open(self) -> int:
        """Return the number of connections that the proxy has not closed."""
        return sum(map(_is_open, self._clients))

    def leave(self) -> None:
        """Close all connections."""
        for client in self._clients:
            client.close()

    def _visit(self) -> None:
        plain = socket.create_connection(self._address, _DEADLINE_S)
        with suppress(ConnectionError, ssl.SSLEOFError):  # evicted
            client = self._tls.wrap_socket(plain, server_hostname="localhost")
            self._clients.append(client)
            client.sendall(_LARGE_REQUEST * _PIPELINED + _SMALL_REQUEST)
            received = b""
            while received.count(b"HTTP/1.1 200 OK\r\n") <= _PIPELINED:
                data = client.recv(4_096)
                if not data:
                    return
                received += data


def _is_open(client: ssl.SSLSocket) -> bool:
    client.settimeout(0)
    try:
        while client.recv(4_096):
            pass
    except ssl.SSLWantReadError:
        return True
    except OSError:
        return False
    return False


@contextmanager
def idle_strangers(host: str, port: int, tls: ssl.SSLContext, count: int) -> Iterator[Strangers]:
    """Keep `count` connections of `Strangers` open. The certificate must be for localhost.

    The proxy closes them after EWALLET_HTTP_IDLE_S, so raise that setting for a long test.
    """
    strangers = Strangers(host, port, tls)
    try:
        strangers.add(count)
        yield strangers
    finally:
        strangers.leave()


def vector(length_bytes: int, content: bytes) -> bytes:
    """Return content behind its length (RFC 8446, section 3.4)."""
    return len(content).to_bytes(length_bytes) + content


def plain_records(content_type: int, content: bytes, size: int = 16_384) -> bytes:
    """Return content in unencrypted records of at most `size` bytes."""
    parts = [content[start : start + size] for start in range(0, len(content), size)]
    return b"".join(bytes([content_type, 3, 3]) + vector(2, part) for part in parts)


def client_hello(extensions: Mapping[int, bytes], cipher_count: int = 1) -> bytes:
    """Return a valid ClientHello of TLS 1.3, with additional or replaced extensions by number."""
    x25519 = b"\x00\x1d"
    required = {
        10: vector(2, x25519),  # supported_groups
        13: vector(2, b"\x04\x03\x08\x04"),  # signature_algorithms
        43: vector(1, b"\x03\x04"),  # supported_versions
        KEY_SHARE: vector(2, x25519 + vector(2, os.urandom(32))),
    }
    encoded = [
        kind.to_bytes(2) + vector(2, each) for kind, each in {**required, **extensions}.items()
    ]
    fields = [
        b"\x03\x03" + bytes(32),  # version and random
        vector(1, bytes(32)),  # session id
        vector(2, b"\x13\x02" * cipher_count),
        vector(1, b"\x00"),  # no compression
        vector(2, b"".join(encoded)),
    ]
    return b"\x01" + vector(3, b"".join(fields))


class RecordForger:
    """A TLS 1.3 client that encrypts its own records, because `ssl` sends only well-behaved ones.

    Call `shake_hands`, and then write the results of the other methods to the socket, in order.
    """

    def __init__(self, tls: ssl.SSLContext) -> None:
        """The context's key log is replaced, so don't share the context with other clients."""
        self._context = tls
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = tls.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")

    async def shake_hands(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Perform the handshake on a plain connection."""
        with TemporaryDirectory() as folder:
            key_log = Path(folder, "keys")
            self._context.keylog_filename = str(key_log)
            while not self._continue_handshake():
                writer.write(self._outgoing.read())
                await self._receive(reader)
            writer.write(self._outgoing.read())
            lines = [line.split() for line in key_log.read_text().splitlines()]  # noqa: ASYNC240
        assert self._tls.cipher() == ("TLS_AES_256_GCM_SHA384", "TLSv1.3", 256)
        (secret,) = (line[2] for line in lines if line[0] == "CLIENT_TRAFFIC_SECRET_0")
        self._use_secret(bytes.fromhex(secret))

    def record(self, content_type: int, content: bytes) -> bytes:
        """Return an encrypted record (RFC 8446, section 5.2)."""
        tag_bytes = 16
        inner = content + bytes([content_type])
        header = b"\x17\x03\x03" + (len(inner) + tag_bytes).to_bytes(2)
        nonce = (self._iv ^ self._sequence).to_bytes(12)
        self._sequence += 1
        return header + self._cipher.encrypt(nonce, inner, header)

    def key_updates(self, count: int) -> bytes:
        """Return that many key updates, of 27 bytes each."""
        records = []
        for _ in range(count):
            records.append(self.record(HANDSHAKE, KEY_UPDATE))
            self._use_secret(_expand(self._secret, b"traffic upd", 48))
        return b"".join(records)

    async def read(self, reader: asyncio.StreamReader) -> bytes:
        """Return the data of the server's next record, or b"" after its close_notify."""
        while True:
            with suppress(ssl.SSLWantReadError):
                return self._tls.read(16_384)
            await self._receive(reader)

    def _continue_handshake(self) -> bool:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    async def _receive(self, reader: asyncio.StreamReader) -> None:
        received = await reader.read(65_536)
        if not received:
            raise ConnectionResetError("the server has closed the connection")
        self._incoming.write(received)

    def _use_secret(self, secret: bytes) -> None:
        self._secret = secret
        self._cipher = AESGCM(_expand(secret, b"key", 32))
        self._iv = int.from_bytes(_expand(secret, b"iv", 12))
        self._sequence = 0


def _expand(secret: bytes, label: bytes, length: int) -> bytes:
    """HKDF-Expand-Label with an empty context (RFC 8446, section 7.1)."""
    label = b"tls13 " + label
    info = length.to_bytes(2) + bytes([len(label)]) + label + b"\x00"
    return HKDFExpand(SHA384(), length, info).derive(secret)
