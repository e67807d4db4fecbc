"""Constants that shape a writer's snapshot, although no event records them.

`ewallet verify` compares a stored snapshot byte for byte with a replay. So changing one of them
would fail the audit of an honest wallet whose snapshots an earlier release wrote. The recorded
wallets are too small and too quiet to notice, except that 2.2's has an expired fence.
"""

from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("module", "name", "released"),
    [
        # Which fences are kept.
        ("writer.core.fencing", "FENCES_MIN", 4_096),
        ("contracts.limits", "FENCE_MS", 240_000),
        # Which rejected credits an inbox keeps.
        ("contracts.limits", "INBOX_OFFSETS_MAX", 98_304),
        # The stored end of a TCC reservation.
        ("contracts.limits", "RESERVATION_MS", 30_000),
        # Where the snapshot's chunks end.
        ("contracts.accounts", "_CHUNK_ACCOUNTS", 1_024),
        ("writer.core.accounts.open_holds", "_CHUNK_HOLDS", 1_024),
        ("writer.core.outbox.outbox", "_CHUNK_ENTRIES", 1_024),
    ],
)
def test_a_constant_that_shapes_snapshots_keeps_its_released_value(
    module: str, name: str, released: int
) -> None:
    assert getattr(import_module(module), name) == released
