"""Fingerprints of names and contents, by which repeated transfers are recognised.

They are AES-CMAC (RFC 4493) under a secret key. Thousands of them are made at once, because a call
for each text would take ten times as long.

The journal holds their key, which clients don't know. So clients can't choose two contents with the
same fingerprint. With the key, 2^24 tries would find such a pair, and the second transfer would be
answered like the first. Without it each try costs a request and succeeds with a probability of
2^-48.
"""

import struct
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import numpy as np
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.cmac import CMAC
from numpy.typing import NDArray

from contracts import legacy_formats
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import Columns, Numbers, Texts, TransferBatch

_KEY_BYTES: Final = 16
FINGERPRINT_KEY_BYTES: Final = 2 * _KEY_BYTES
_FINGERPRINT_BYTES: Final = 16
CONTENT_BYTES: Final = 6

_NAME: Final = struct.Struct(f"{ID_LENGTH_MAX}s{ID_LENGTH_MAX}s")
"""The text of a name. Each part has a fixed size, so different names have different texts."""
_CONTENT: Final = struct.Struct(f"<{ID_LENGTH_MAX}s8sq{_FINGERPRINT_BYTES}s")
"""The text of a content. A reference may be long, so only its fingerprint is there."""
_KEPT: Final = 2_048
"""Fingerprints that are kept, because most names are looked up and then added."""

_TWO_WORDS: Final = f"V{_FINGERPRINT_BYTES}"

Words = NDArray[np.uint64]
"""The first 16 bytes of all texts as two words each, then the next 16 bytes, and so on."""


class Fingerprints:
    """Makes fingerprints of texts under one key."""

    def __init__(self, key: bytes) -> None:
        """Take a key of _KEY_BYTES."""
        aes = algorithms.AES128(key)
        self._empty = CMAC(aes)
        self._encrypt = Cipher(aes, modes.ECB()).encryptor().update  # noqa: S305  # a part of CMAC
        subkey = int.from_bytes(self._encrypt(bytes(_FINGERPRINT_BYTES)), "big") << 1
        if subkey >> 128:
            subkey ^= 1 << 128 | 0x87
        self._subkey = subkey.to_bytes(_FINGERPRINT_BYTES, "big")

    def of(self, text: bytes) -> bytes:
        """Return the fingerprint of a text."""
        mac = self._empty.copy()  # cheaper than a new one
        mac.update(text)
        return mac.finalize()

    def begun(self, starts: Words) -> Words:
        """Return what `of_all` needs of texts that begin with these words."""
        return self._after(np.zeros_like(starts[0]), starts)

    def of_all(self, begun: Words, places: Numbers, ends: Words) -> Words:
        """Return the fingerprints of texts that were begun at these places."""
        *others, last = ends
        chosen = begun.view(_TWO_WORDS)[places].view(np.uint64)
        subkeys = np.frombuffer(self._subkey * len(last), np.uint64).reshape(last.shape)
        return self._after(chosen, (*others, last ^ subkeys))

    def _after(self, states: Words, words: Iterable[Words]) -> Words:
        for each in words:
            encrypted = self._encrypt((states ^ each).tobytes())
            states = np.frombuffer(encrypted, np.uint64).reshape(states.shape)
        return states


class TransferFingerprints:
    """Makes fingerprints of names and contents, for one transfer or for a list of them."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self._names = Fingerprints(key[:_KEY_BYTES])
        self._contents = Fingerprints(key[_KEY_BYTES:])
        self.name = lru_cache(_KEPT)(self._name)
        """Returns the fingerprint of a payer's account id and a transaction id."""
        self._reference = lru_cache(_KEPT)(self._reference_of)

    def content(
        self, to_account_id: str, amount_minor: int, currency: str, reference: str = ""
    ) -> bytes:
        """Return the fingerprint that must be the same in a repeat of a transfer."""
        short = self._reference(reference) if reference else b""
        text = _CONTENT.pack(to_account_id.encode(), currency.encode(), amount_minor, short)
        return self._contents.of(text)[:CONTENT_BYTES]

    def accounts(self, ids: list[str]) -> Words:
        """Return fingerprints of account ids."""
        named = legacy_formats.blank_unchecked_ids(ids)
        return self._names.begun(_words(np.array(named, np.bytes_)))

    def of_batch(self, transfers: TransferBatch, columns: Columns) -> tuple[Words, Words, Words]:
        """Return the fingerprints of accounts, names and contents.

        Only the beginning of a content's fingerprint counts.
        """
        ids = _words(columns.account_ids)
        accounts = self._names.begun(ids)
        amounts = np.empty((2, len(columns.payees), 2), np.uint64)
        amounts[0, :, 0] = int.from_bytes(transfers.currency.encode(), "little")
        amounts[0, :, 1] = columns.amounts_minor
        references = b"".join(map(self._reference, transfers.references or [""]))
        amounts[1] = np.frombuffer(references, np.uint64).reshape(-1, 2)
        return (
            accounts,
            self._names.of_all(accounts, columns.payers, _words(columns.transaction_ids)),
            self._contents.of_all(self._contents.begun(ids), columns.payees, amounts),
        )

    def _name(self, from_account_id: str, transaction_id: str) -> bytes:
        return self._names.of(_NAME.pack(from_account_id.encode(), transaction_id.encode()))

    def _reference_of(self, reference: str) -> bytes:
        return self._contents.of(reference.encode()) if reference else bytes(_FINGERPRINT_BYTES)


def _words(ids: Texts) -> Words:
    """Return ids, each filled with zeros to ID_LENGTH_MAX."""
    texts = ids.astype(f"S{ID_LENGTH_MAX}").view(_TWO_WORDS)
    pairs = np.ascontiguousarray(texts.reshape(len(ids), -1).T)
    return pairs.view(np.uint64).reshape(*pairs.shape, 2)
