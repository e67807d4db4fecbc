"""The limits of an Arrow batch, which all grow with `EWALLET_ARROW_TRANSFERS`."""

from typing import Final

from msgspec import Struct

from contracts.limits import (
    ARROW_BYTES_DEFAULT,
    ARROW_TRANSFERS_DEFAULT,
    WAIT_MS_DEFAULT,
    WAIT_MS_MAX,
)
from proxy.problems import BODY_TOO_LARGE, Problem

ARROW_TRANSFERS_MAX: Final = ARROW_TRANSFERS_DEFAULT * WAIT_MS_MAX // WAIT_MS_DEFAULT
"""The setting's maximum. A larger batch's default wait would outlast a load balancer's timeout."""


class ArrowLimits(Struct, frozen=True):
    """How large an Arrow batch may be in one proxy process."""

    transfers_max: int = ARROW_TRANSFERS_DEFAULT

    @property
    def scale(self) -> float:
        """The limit as a multiple of the default."""
        return self.transfers_max / ARROW_TRANSFERS_DEFAULT

    @property
    def bytes_max(self) -> int:
        """The size of the largest body."""
        return int(self.scale * ARROW_BYTES_DEFAULT)

    @property
    def description(self) -> str:
        """A sentence that tells clients the limits."""
        return (
            f"An Arrow batch may have up to {self.transfers_max:,} transfers and"
            f" {self.bytes_max:,} bytes."
        )

    def too_large(self) -> Problem:
        """Return the error for a batch that exceeds either limit."""
        return Problem(
            BODY_TOO_LARGE,
            f"The body is too large, and nothing was done. {self.description} Use smaller batches.",
        )


DEFAULT_ARROW_LIMITS: Final = ArrowLimits()
