"""Fingerprints of idempotency keys and transfer contents, used to detect duplicates.

A fingerprint is an AES-CMAC (RFC 4493) under a secret key. Batches compute thousands at once,
because one call per message would take ten times as long.

The secret key is stored in the journal and unknown to clients, so they can't construct two contents
with the same fingerprint. With the key, a birthday attack would find such a pair in 2^24 attempts,
and the second transfer would receive the first one's response. Without it, each attempt costs a
request and succeeds with probability 2^-48.
"""

import struct
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import numpy as np
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.cmac import CMAC
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import Columns, Texts, TransferBatch, memos_of

_KEY_BYTES: Final = 16
FINGERPRINT_KEY_BYTES: Final = 2 * _KEY_BYTES
_FINGERPRINT_BYTES: Final = 16
CONTENT_BYTES: Final = 6

_IDEMPOTENCY_KEY: Final = struct.Struct(f"{ID_LENGTH_MAX}s{ID_LENGTH_MAX}s")
"""MAC input for an idempotency key. Fixed-width fields keep the encoding unambiguous."""
_CONTENT: Final = struct.Struct(f"<{ID_LENGTH_MAX}s8sq{_FINGERPRINT_BYTES}s")
"""MAC input for a transfer's content. A memo can be long, so its fingerprint stands in.
The currency is cut to 8 bytes, which hold the whole code of any asset.
"""
_CACHE_SIZE: Final = 2_048
"""Size of the fingerprint caches. Most keys are looked up and then inserted."""

_TWO_WORDS: Final = f"V{_FINGERPRINT_BYTES}"

Words = NDArray[np.uint64]
"""Messages in block-major order: every first 16-byte block as two uint64s, then every second, etc.
"""


class Fingerprints:
    """AES-CMAC under one key, for single messages or vectorised."""

    def __init__(self, key: bytes) -> None:
        """Take a key of _KEY_BYTES."""
        aes = algorithms.AES128(key)
        self._empty = CMAC(aes)
        self._encrypt = Cipher(aes, modes.ECB()).encryptor().update  # noqa: S305  # a part of CMAC
        self._subkey = _doubled(self._encrypt(bytes(_FINGERPRINT_BYTES)))
        self._padding_subkey = _doubled(self._subkey)
        """Takes the place of `_subkey` for a message whose last block is padded."""

    def of(self, text: bytes) -> bytes:
        """Return the fingerprint of one message."""
        mac = self._empty.copy()  # cheaper than a new one
        mac.update(text)
        return mac.finalize()

    def prefix_states(self, starts: Words) -> Words:
        """Return the CBC-MAC states after these message prefixes, for `of_all`."""
        return self._after(np.zeros_like(starts[0]), starts)

    def of_all(self, prefix_states: Words, indexes: Numbers, ends: Words) -> Words:
        """Return the fingerprints of the prefixes at `indexes`, each followed by its `ends`."""
        *others, last = ends
        chosen = prefix_states.view(_TWO_WORDS)[indexes].view(np.uint64)
        subkeys = np.frombuffer(self._subkey * len(last), np.uint64).reshape(last.shape)
        return self._after(chosen, (*others, last ^ subkeys))

    def of_texts(self, texts: Texts, lengths: Numbers) -> Words:
        """Return the fingerprints of messages of any lengths, and zeros for an empty one."""
        size = _FINGERPRINT_BYTES
        block_counts = -(-lengths // size)
        found = np.zeros((len(texts), 2), np.uint64)
        subkeys = np.frombuffer(self._subkey + self._padding_subkey, np.uint64).reshape(2, 2)
        for count in (np.flatnonzero(np.bincount(block_counts)[1:]) + 1).tolist():
            rows = np.flatnonzero(block_counts == count)
            padded, ends = texts.take(rows).astype(f"S{count * size}"), lengths.take(rows)
            is_short = ends < count * size
            short = np.flatnonzero(is_short)
            padded.view(np.uint8)[short * count * size + ends.take(short)] = 0x80
            *others, last = _blocks(padded)
            last = last ^ subkeys.take(is_short.view(np.int8), axis=0)
            states = self._after(np.zeros_like(last), (*others, last))
            found.view(_TWO_WORDS)[rows] = states.view(_TWO_WORDS)
        return found

    def _after(self, states: Words, words: Iterable[Words]) -> Words:
        for block in words:
            encrypted = self._encrypt((states ^ block).tobytes())
            states = np.frombuffer(encrypted, np.uint64).reshape(states.shape)
        return states


class TransferFingerprints:
    """Fingerprints idempotency keys and contents, for one transfer or a batch."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self._keys = Fingerprints(key[:_KEY_BYTES])
        self._contents = Fingerprints(key[_KEY_BYTES:])
        self.of_key = lru_cache(_CACHE_SIZE)(self._of_key)
        """Returns the fingerprint of a payer's account id and a transaction id."""
        self._memo = lru_cache(_CACHE_SIZE)(self._memo_of)

    def content(
        self, to_account_id: str, amount_minor: int, currency: str, memo: str = ""
    ) -> bytes:
        """Return the content fingerprint, which a duplicate must match."""
        short = self._memo(memo) if memo else b""
        text = _CONTENT.pack(to_account_id.encode(), currency.encode(), amount_minor, short)
        return self._contents.of(text)[:CONTENT_BYTES]

    def content_of(self, encoded: bytes) -> bytes:
        """Return the content fingerprint of a MessagePack array. No id begins like one."""
        return self._contents.of(encoded)[:CONTENT_BYTES]

    def of_hold(self, account_id: str, hold_id: str) -> bytes:
        """Return the fingerprint of a hold's key. Its input is longer than any transfer key's."""
        return self._keys.of(_IDEMPOTENCY_KEY.pack(account_id.encode(), hold_id.encode()) + b"hold")

    def of_account_memo(self, account_id: str, after_sequence: int) -> bytes:
        """Return the fingerprint of the key of an account's memo. No hold has the same input."""
        key = _IDEMPOTENCY_KEY.pack(account_id.encode(), b"%d" % after_sequence)
        return self._keys.of(key + b"memo")

    def of_refunds(self, original: tuple[str, str], accounts: tuple[str, str]) -> bytes:
        """Return the fingerprint of a payment's key and two account ids: the longest input."""
        pairs = (_IDEMPOTENCY_KEY.pack(a.encode(), b.encode()) for a, b in (original, accounts))
        return self._keys.of(b"".join(pairs))

    def accounts(self, ids: list[str]) -> Words:
        r"""Return fingerprints of account ids, whose characters only a proxy has checked.

        In a NumPy byte string, "a\0" equals "a", so one account could receive the other's money.
        Ids that it can't represent therefore count as "", which no batch can name.
        """
        valid_ids = [each if each.isascii() and "\0" not in each else "" for each in ids]
        return self.of_accounts(np.array(valid_ids, np.bytes_))

    def of_accounts(self, ids: Texts) -> Words:
        """Return fingerprints of validated account ids."""
        return self._keys.prefix_states(_words(ids))

    def of_keys(self, account_ids: Texts, transaction_ids: Texts) -> NDArray[np.void]:
        """Return `of_key` for each pair of validated ids."""
        payers = self.of_accounts(account_ids)
        keys = self._keys.of_all(payers, np.arange(len(payers)), _words(transaction_ids))
        return keys.view(_TWO_WORDS).ravel()

    def of_batch(self, transfers: TransferBatch, columns: Columns) -> tuple[Words, Words, Words]:
        """Return the fingerprints of a batch's accounts, idempotency keys and contents.

        Only the first CONTENT_BYTES of a content fingerprint are used.
        """
        ids = _words(columns.account_ids)
        accounts = self._keys.prefix_states(ids)
        amounts = np.empty((2, len(columns.payees), 2), np.uint64)
        amounts[0, :, 0] = int.from_bytes(transfers.currency.encode()[:8], "little")
        amounts[0, :, 1] = columns.amounts_minor
        amounts[1] = self._contents.of_texts(*memos_of(transfers)) if transfers.memos else 0
        return (
            accounts,
            self._keys.of_all(accounts, columns.payers, _words(columns.transaction_ids)),
            self._contents.of_all(self._contents.prefix_states(ids), columns.payees, amounts),
        )

    def _of_key(self, from_account_id: str, transaction_id: str) -> bytes:
        return self._keys.of(
            _IDEMPOTENCY_KEY.pack(from_account_id.encode(), transaction_id.encode())
        )

    def _memo_of(self, memo: str) -> bytes:
        return self._contents.of(memo.encode())


def _doubled(block: bytes) -> bytes:
    """Multiply by x in GF(2^128), which is how CMAC derives its subkeys."""
    number = int.from_bytes(block, "big") << 1
    if number >> 128:
        number ^= 1 << 128 | 0x87
    return number.to_bytes(_FINGERPRINT_BYTES, "big")


def _words(ids: Texts) -> Words:
    """Return ids as blocks, each id zero-padded to ID_LENGTH_MAX."""
    return _blocks(ids.astype(f"S{ID_LENGTH_MAX}"))


def _blocks(texts: Texts) -> Words:
    """Return texts as blocks. Their width is a multiple of the block size."""
    pairs = np.ascontiguousarray(texts.view(_TWO_WORDS).reshape(len(texts), -1).T)
    return pairs.view(np.uint64).reshape(*pairs.shape, 2)
