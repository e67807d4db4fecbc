"""The TLS certificate, which is reloaded when its files change."""

import logging
import math
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from infra.runtime.process import FatalError
from infra.storage.paths import is_transient

_log = logging.getLogger(__name__)

_RETRY_S: Final = 1.0
"""Files that can't be loaded may become usable without changing, as after a `chmod`."""


class Certificate:
    """A certificate chain and private key from PEM files. Raises FatalError if unusable."""

    def __init__(
        self, certificate: str, key: str, *, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._paths: Final = certificate, key
        self._clock = clock
        self._retry_at_s = math.inf
        self._state = self._files_state()
        self._expiry_s: int | None = None
        try:
            self._context = self._load()
        except OSError as error:
            if is_transient(error) and not isinstance(error, ssl.SSLError):
                raise
            raise FatalError(self._error_message(error)) from error

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection, using the latest valid certificate and key.

        Checking the files for changes takes microseconds.
        """
        state = self._files_state()
        has_changed = state != self._state
        if not has_changed and self._clock() < self._retry_at_s:
            return self._context
        # Set before the load, so that any exception fails at most one handshake a second.
        self._retry_at_s = self._clock() + _RETRY_S
        self._state = state
        try:
            self._context = self._load()
        except OSError as error:
            if has_changed:  # a retry that fails would only repeat this line
                _log.error(
                    "%s The previous certificate remains in use until these files can be loaded.",
                    self._error_message(error),
                )
        else:
            self._retry_at_s = math.inf
            _log.info("Reloaded the TLS certificate from %s.", self._paths[0])
        return self._context

    def expiry_s(self) -> int | None:
        """Return the Unix time at which the certificate in use expires, or None if unknown."""
        self.context()
        return self._expiry_s

    def _load(self) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # A renegotiation costs as much as a handshake. Only OpenSSL 3 rejects it by default.
        context.options |= ssl.OP_NO_RENEGOTIATION
        # Without a password, OpenSSL would prompt for one on the terminal.
        context.load_cert_chain(*self._paths, password="")
        self._expiry_s = _expiry_s(Path(self._paths[0]).read_bytes())
        return context

    def _files_state(self) -> object:
        """Return a value that changes when either file is replaced, or None if one is missing."""
        try:
            found = [Path(path).stat() for path in self._paths]
        except OSError:
            return None
        return [(stat.st_ino, stat.st_mtime_ns, stat.st_size) for stat in found]

    def _error_message(self, error: OSError) -> str:
        certificate, key = self._paths
        return (
            f"The certificate in {certificate} with the key in {key} can't be used: {error}. Set "
            "EWALLET_TLS_CERT to a PEM file with the certificate and its chain, and "
            "EWALLET_TLS_KEY to a PEM file with its unencrypted private key."
        )


def _expiry_s(pem: bytes) -> int | None:
    from cryptography import x509  # noqa: PLC0415  # slow to import, and only TLS needs it

    try:
        return int(x509.load_pem_x509_certificate(pem).not_valid_after_utc.timestamp())
    except ValueError, x509.InvalidVersion:  # OpenSSL is more lenient
        return None


def read_certificate(certificate: str | None, key: str | None) -> Certificate | None:
    """Return the configured certificate, or None for plain HTTP. Raise FatalError if invalid."""
    if certificate and key:
        return Certificate(certificate, key)
    if certificate or key:
        raise FatalError(
            "EWALLET_TLS_CERT and EWALLET_TLS_KEY belong together: set both, or neither."
        )
    return None
