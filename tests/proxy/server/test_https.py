"""HTTPS, with a certificate that can be replaced at any time."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from cryptography import x509

from infra.runtime.process import FatalError
from proxy.server.certificate import Certificate, read_certificate
from proxy.server.port import HANDSHAKE_LIMITS, HandshakeLimits
from tests.support.certificates import Pair, make_certificate
from tests.support.failing_statements import each_statement_failing

if TYPE_CHECKING:
    from tests.proxy.conftest import HttpWallet

pytestmark = pytest.mark.server

HEALTH = b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"


@pytest.fixture
def pair(tmp_path: Path) -> Pair:
    return make_certificate(tmp_path)


@pytest.fixture
async def secure(
    open_wallet: Any, pair: Pair, request: pytest.FixtureRequest
) -> AsyncIterator[HttpWallet]:
    """A wallet that serves HTTPS, with the limits of `with_limits`."""
    certificate = Certificate(str(pair.certificate), str(pair.key))
    limits = getattr(request, "param", HANDSHAKE_LIMITS)
    async with open_wallet(certificate=certificate, handshake_limits=limits) as wallet:
        yield wallet


def with_limits(limits: HandshakeLimits) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("secure", [limits], indirect=True, ids=["limited"])


async def respond(wallet: HttpWallet, trusted: Pair, client: socket.socket | None = None) -> bytes:
    """Send a request on a connection. Raise SSLError if the proxy has a different certificate."""
    client = client or socket.create_connection((wallet.host, wallet.port))
    reader, writer = await asyncio.open_connection(
        sock=client, ssl=trusted.trusting(), server_hostname="localhost"
    )
    writer.write(HEALTH)
    received = await reader.read()
    writer.close()
    return received


async def test_a_new_certificate_is_used_for_new_connections(
    secure: HttpWallet, pair: Pair, tmp_path: Path
) -> None:
    """Even if its key is of a different type."""
    old = Pair(tmp_path / "old.pem", tmp_path / "old.key")
    old.replace_by(pair)
    reader, writer = await asyncio.open_connection(secure.host, secure.port, ssl=pair.trusting())
    new = make_certificate(tmp_path, "new", is_rsa=True)
    pair.replace_by(new)
    assert b"200 OK" in await respond(secure, new)
    with pytest.raises(ssl.SSLCertVerificationError):
        await respond(secure, old)
    writer.write(HEALTH)
    assert b"200 OK" in await reader.read(), "open connections go on"
    writer.close()


async def test_a_broken_new_certificate_leaves_the_old_one_and_is_logged(
    secure: HttpWallet, pair: Pair, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    old = Pair(tmp_path / "old.pem", tmp_path / "old.key")
    old.replace_by(pair)
    new = make_certificate(tmp_path, "new")
    pair.key.write_bytes(new.key.read_bytes())  # the certificate hasn't been replaced yet
    for _ in range(2):
        assert b"200 OK" in await respond(secure, old)
    pair.key.unlink()
    assert b"200 OK" in await respond(secure, old)
    assert [record.message.count("EWALLET_TLS_KEY") for record in caplog.records] == [1, 1]
    pair.replace_by(new)
    assert b"200 OK" in await respond(secure, new)


def test_a_certificate_that_could_not_be_read_is_loaded_once_it_can_be(
    pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """`chmod` changes neither a file's size nor its modification time."""
    now_s = 0.0
    certificate = Certificate(str(pair.certificate), str(pair.key), clock=lambda: now_s)
    old = certificate.context()
    pair.replace_by(make_certificate(tmp_path, "new"))
    attempts_s = []

    def deny(*_: object, **__: object) -> None:  # root could read a file of any mode
        attempts_s.append(now_s)
        raise PermissionError(13, "Permission denied")

    with monkeypatch.context() as patch:
        patch.setattr(ssl.SSLContext, "load_cert_chain", deny)
        for now_s in (0, 0.5, 1, 1.5):  # noqa: B007  # the clock reads it
            assert certificate.context() is old
    assert attempts_s == [0, 1], "a flood of connections must not cause a flood of loads"
    assert caplog.text.count("Permission denied") == 1

    now_s = 2
    renewed = certificate.context()
    assert renewed is not old
    now_s = 60
    assert certificate.context() is renewed


def test_a_renewed_certificate_is_loaded_after_an_exception(pair: Pair, tmp_path: Path) -> None:
    certificate = Certificate(str(pair.certificate), str(pair.key), clock=count().__next__)
    old = certificate.context()
    for _ in each_statement_failing(Certificate.context):
        pair.replace_by(make_certificate(tmp_path, "new"))
        with suppress(MemoryError):
            certificate.context()
        assert certificate.context() is not old
        old = certificate.context()


def test_the_old_certificate_is_used_until_a_failed_reload_is_retried(
    pair: Pair, tmp_path: Path
) -> None:
    certificate = Certificate(str(pair.certificate), str(pair.key), clock=lambda: 0)
    old = certificate.context()
    for _ in each_statement_failing(Certificate._load):  # noqa: SLF001
        pair.replace_by(make_certificate(tmp_path, "new"))
        with pytest.raises(MemoryError):
            certificate.context()
        assert certificate.context() is old


def test_a_certificate_that_only_openssl_accepts_has_no_known_expiry(pair: Pair) -> None:
    version_3, version_2 = b"\xa0\x03\x02\x01\x02", b"\xa0\x03\x02\x01\x01"
    der = ssl.PEM_cert_to_DER_cert(pair.certificate.read_text())
    pair.certificate.write_text(ssl.DER_cert_to_PEM_cert(der.replace(version_3, version_2, 1)))
    assert Certificate(str(pair.certificate), str(pair.key)).expiry_s() is None


def test_old_versions_of_tls_are_rejected(pair: Pair) -> None:
    certificate = Certificate(str(pair.certificate), str(pair.key))
    assert certificate.context().minimum_version is ssl.TLSVersion.TLSv1_2


def test_unusable_certificate_files_are_rejected(pair: Pair, tmp_path: Path) -> None:
    locked = make_certificate(tmp_path, "locked", password=b"x")
    other = make_certificate(tmp_path, "other").key
    for key in (tmp_path / "none", pair.certificate, other):
        with pytest.raises(FatalError, match="EWALLET_TLS_KEY"):
            read_certificate(str(pair.certificate), str(key))
    with pytest.raises(FatalError, match="unencrypted private key"):
        read_certificate(str(locked.certificate), str(locked.key))
    with pytest.raises(FatalError, match="belong together"):
        read_certificate(str(pair.certificate), None)
    assert read_certificate("", "") is None


@with_limits(HandshakeLimits(pending_max=3))
async def test_clients_that_stall_in_the_handshake_are_evicted(
    secure: HttpWallet, pair: Pair
) -> None:
    silent = [await asyncio.open_connection(secure.host, secure.port) for _ in range(10)]
    assert b"200 OK" in await respond(secure, pair)
    async with asyncio.timeout(60):
        for reader, _ in silent[:7]:
            assert await reader.read() == b""
    for _, writer in silent:
        writer.close()


@with_limits(HandshakeLimits(timeout_s=0.1))
async def test_a_slow_handshake_times_out(secure: HttpWallet) -> None:
    async with asyncio.timeout(60):
        assert await secure.exchange(b"") == b""
        assert await secure.exchange(b"\x16\x03\x01") == b""


@with_limits(HandshakeLimits(drain_s=5.0))
async def test_connections_that_the_kernel_had_accepted_are_served(
    secure: HttpWallet, pair: Pair
) -> None:
    """Their handshakes happen during shutdown."""
    clients = [socket.create_connection((secure.host, secure.port)) for _ in range(20)]
    ending = asyncio.create_task(secure.open_port.close())
    responses = await asyncio.gather(*(respond(secure, pair, client) for client in clients))
    assert all(b"200 OK" in each for each in responses)
    await ending


def test_the_expiry_is_that_of_the_certificate_in_use(pair: Pair, tmp_path: Path) -> None:
    certificate = Certificate(str(pair.certificate), str(pair.key))
    first_s, later = certificate.expiry_s(), make_certificate(tmp_path, "later", days=31)
    pair.certificate.write_bytes(later.certificate.read_bytes())
    assert certificate.expiry_s() == first_s, "its key is still missing"
    pair.replace_by(later)
    expiry = x509.load_pem_x509_certificate(later.certificate.read_bytes()).not_valid_after_utc
    assert first_s != certificate.expiry_s() == expiry.timestamp()
