"""The certificate of the HTTPS port. Its files may be replaced while the proxy runs."""

import logging
import ssl
from pathlib import Path
from typing import Final

from infra.runtime.process import FatalError

_log = logging.getLogger(__name__)


class Certificate:
    """A certificate chain and its key, from PEM files. Raise Unfit if they can't be used."""

    def __init__(self, certificate: str, key: str) -> None:
        self._paths: Final = certificate, key
        self._state = self._files_state()
        try:
            self._context = self._load()
        except OSError as fault:
            raise FatalError(self._sentence(fault)) from fault

    def context(self) -> ssl.SSLContext:
        """Return the context for the next connection, with the newest valid pair.

        Looking at the files takes microseconds.
        """
        state = self._files_state()
        if state != self._state:
            self._state = state
            try:
                self._context = self._load()
            except OSError as fault:
                _log.error("%s Until then the old certificate stays.", self._sentence(fault))
            else:
                _log.info("The certificate in %s is used from now on.", self._paths[0])
        return self._context

    def _load(self) -> ssl.SSLContext:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        # Without a password, OpenSSL would ask for one on the terminal.
        context.load_cert_chain(*self._paths, password="")
        return context

    def _files_state(self) -> object:
        """Return what changes when a file is replaced. None: a file is missing."""
        try:
            found = [Path(path).stat() for path in self._paths]
        except OSError:
            return None
        return [(each.st_ino, each.st_mtime_ns, each.st_size) for each in found]

    def _sentence(self, fault: OSError) -> str:
        certificate, key = self._paths
        return (
            f"The certificate in {certificate} with the key in {key} can't be used: {fault}. Let "
            "EWALLET_TLS_CERT name a PEM file with the certificate and its chain, and "
            "EWALLET_TLS_KEY one with its key, which has no password."
        )


def read_certificate(certificate: str | None, key: str | None) -> Certificate | None:
    """Return the certificate that settings name, or None for plain HTTP. Raise Unfit."""
    if certificate and key:
        return Certificate(certificate, key)
    if certificate or key:
        raise FatalError(
            "EWALLET_TLS_CERT and EWALLET_TLS_KEY belong together: set both, or neither."
        )
    return None
