"""Check a backup's hash chains and recompute its balances, without any code of the wallet.

    pip install blake3 msgspec
    python examples/audit_backup.py wallet.backup

It follows docs/reference/journal-format.md, and prints each account's balance in minor units.
"""

import json
import struct
import sys
from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import Any

from blake3 import blake3
from msgspec import msgpack

MAGIC = b"ewallet backup 1\n"
FRAME, END, COORDINATOR = 2, 3, 1_024
EVENTS, DECIDED, NARROW_DECIDED = 1, 2, 5
WITH_BLAKE3 = 16
COMPLETED, SENT = 0, 254
PARTITION_SPLIT = 70


def digest(data: bytes) -> bytes:
    """Return the BLAKE2b-256 hash."""
    return blake2b(data, digest_size=32).digest()


def frames(file: bytes) -> Iterator[tuple[int, list[Any]]]:
    """Yield the encoding and the fields of each frame. Exit if anything is not intact."""
    if file.startswith(b"ewallet backup 2\n"):
        sys.exit("This backup begins at a base, so it lacks the oldest events.")
    if not file.startswith(MAGIC) or digest(file[:-32]) != file[-32:]:
        sys.exit("This is not a complete backup.")
    tips: dict[str, bytes] = {}
    at, kind, body = len(MAGIC), 0, b""
    while kind != END:
        size, kind = struct.unpack_from(">IB", file, at)
        body, at = file[at + 5 : at + 5 + size], at + 5 + size
        if kind == FRAME:
            partition, data = int.from_bytes(body[:2]), body[2:]
            name = "c0" if partition == COORDINATOR else str(partition)
            fields = msgpack.decode(data[1:])
            if name not in tips:
                tips[name] = digest(f"ewallet journal {name}".encode())
                match fields[5]:
                    case [[tag, _, [*_, former_count, _]]] if tag == PARTITION_SPLIT:
                        tips[name] = tips.get(str(partition % former_count), b"")  # its parent's
            if fields[2] != tips[name]:
                sys.exit(f"The chain of partition {name} is broken before sequence {fields[1]}.")
            tips[name] = blake3(data).digest() if data[0] > WITH_BLAKE3 else digest(data)
            yield data[0] % WITH_BLAKE3, fields
    ends = json.loads(body)["journals"]
    if tips != {name: bytes.fromhex(end["hash"]) for name, end in ends.items() if end["frames"]}:
        sys.exit("The chains don't lead to the ends that the backup records.")


def integers(column: bytes, count: int) -> tuple[int, ...]:
    """Return a column's `count` integers, each of which has 1, 2, 4 or 8 bytes."""
    kind = {1: "B", 2: "H", 4: "I", 8: "Q"}[len(column) // count]
    return struct.unpack(f"<{count}{kind}", column)


def rows(
    batch: list[Any], outcomes: list[Any], *, is_narrow: bool = False
) -> Iterator[tuple[str, str, int, int]]:
    """Yield the payer, payee, amount and outcome code of each transfer of a batch."""
    ids = batch[4].split() if isinstance(batch[4], str) else batch[4]
    count = len(batch[9]) if is_narrow else len(batch[9]) // 4  # `id_lengths` or `id_ends`
    payers, payees, amounts = (integers(column, count) for column in batch[5:8])
    codes = (outcomes and outcomes[0]) or bytes(count)
    for payer, payee, amount, code in zip(payers, payees, amounts, codes, strict=True):
        yield ids[payer], ids[payee], amount, code


def postings(event: list[Any], started: dict[tuple[str, str], int]) -> Iterator[tuple[str, int]]:  # noqa: C901  # a case per kind
    """Yield the changes of posted balances. Holds and reservations change none."""
    match event:
        case [1, account, *_]:  # AccountOpened
            yield account, 0
        case [4, payer, payee, amount, *_]:  # TransferCompleted
            yield from ((payer, -amount), (payee, amount))
        case [16, payer, _, amount, *_] | [10, 1 | 13, payer, _, amount, *_]:  # a debit
            yield payer, -amount
        case [23, _, payee, amount, *_] | [10, 2 | 14 | 24, _, payee, amount, *_]:  # a credit
            yield payee, amount
        case [17, payer, _, amount, *_]:  # TransferReturned
            yield payer, amount
        case [7, payer, _, amount, _, key, *_]:  # TransferStarted
            started[payer, key] = amount
        case [9, payer, key, step, _]:  # TransferFinished
            amount = started.pop((payer, key))
            yield from {4: [(payer, amount)], 23: [(payer, -amount)]}.get(step, [])
        case [30, _, transfers, *_]:  # TransactionCompleted
            for payer, payee, amount, *_ in transfers:
                yield from ((payer, -amount), (payee, amount))
        case [34, _, transfers, reservations, *_]:  # SharePosted
            here = {each[0] for each in reservations}
            for payer, payee, amount, *_ in transfers:
                yield from (p for p in ((payer, -amount), (payee, amount)) if p[0] in here)
        case _:
            pass


def balances(file: bytes) -> Counter[str]:
    """Return the posted balance of every account."""
    found = Counter[str]()
    started: dict[tuple[str, str], int] = {}
    for encoding, fields in frames(file):
        changes: list[tuple[str, int]] = []
        if encoding == EVENTS:
            changes += (each for event in fields[5] for each in postings(event, started))
        elif encoding in {DECIDED, NARROW_DECIDED}:
            transfers = rows(*fields[5:7], is_narrow=encoding == NARROW_DECIDED)
            for payer, payee, amount, code in transfers:
                changes += [(payer, -amount)] if code in {COMPLETED, SENT} else []
                changes += [(payee, amount)] if code == COMPLETED else []
        else:  # credits from other partitions
            credits_ = (row for received in fields[5] for row in rows(*received[2:4]))
            changes += ((payee, amount) for _, payee, amount, code in credits_ if code == COMPLETED)
        for account, change in changes:
            found[account] += change
    return found


if __name__ == "__main__":
    for account_id, balance in sorted(balances(Path(sys.argv[1]).read_bytes()).items()):
        print(account_id, balance)
