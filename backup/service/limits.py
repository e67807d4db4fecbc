"""When a backup service stores what, for each kind of location and wallet."""

from typing import Final, NamedTuple

from backup.history.stored_cuts import IDLE_CUT_MS
from infra.backup.archive import PART_BYTES


class CutLimits(NamedTuple):
    """When a service stores what."""

    part_bytes: int = PART_BYTES
    increments: int = 300
    """A full cut follows this many incremental ones, which bounds a restore's requests."""
    increment_bytes: int = 4 * PART_BYTES
    """Or it follows this many bytes of them per journal, which bounds a restore's download."""
    tails: int = 900
    """Or it follows this many of the copiers' tails, so that one request can list them."""
    superseded_ms: int = 120_000
    """How long superseded cuts stay. A busy wallet stores a full one every few seconds.

    A new service doesn't wait for the cuts that it finds, so a crash loop can't fill the disk.
    """
    bookmark_step: int = 100
    """See `prune_cuts`."""
    idle_ms: int = IDLE_CUT_MS
    listing_ms: int = 0
    """How long the stored cuts and tails go unlisted, and so how long a loss may go unnoticed."""
    idle_listing_ms: int = 0
    """The same, if the journals have stood still since the last listing."""
    stall_s: float = 120.0
    """A cut in a folder, or a copier's step, fails after this long without progress."""
    concurrent_parts: int = 1
    """Parts that are stored at a time. With more than one, the journals are read meanwhile."""
    reads_in_bulk: bool = False
    """Whether to stop consuming between cuts. That saves a wake-up per frame, but takes a new
    consumer per cut, which in a cluster is a write to the Raft log.
    """
    resend_s: float | None = None
    """If payments wait for a cut, its upload is sent again after this long."""


BUCKET_LIMITS: Final = CutLimits(listing_ms=10_000, idle_listing_ms=300_000)
"""A bucket charges for each listing, and for its bytes."""

_NEVER_MS: Final = 10**12

AWAITED_LIMITS: Final = CutLimits(
    increments=600,
    increment_bytes=8 * PART_BYTES,
    idle_ms=5_000,
    listing_ms=_NEVER_MS,
    idle_listing_ms=_NEVER_MS,
    resend_s=0.4,
)
"""For a wallet that waits for a bucket. Its routine listings happen in the background.

An idle wallet's cuts renew the readers' lease (`infra.broker.stored_ends`).
"""

AWAITED_FOLDER_LIMITS: Final = AWAITED_LIMITS._replace(
    increments=4_000, superseded_ms=20_000, resend_s=None
)
"""A folder takes many more cuts a second, and a restore reads them much faster."""
