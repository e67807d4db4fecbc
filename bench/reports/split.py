"""The table of a split's pause and disk use, with their extrapolation to a long history."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

SPLIT_HEAD: Final = (
    *("transfers", "partitions", "pause"),
    *("disk before", "at the peak", "without the old wallet"),
)
CALIBRATION_HEAD: Final = (
    *("transfers", "partitions", "journal MB", "frames"),
    *("estimate", "command s", "pause s"),
)
EXTRAPOLATED_TRANSFERS: Final = 100_000_000


@dataclass(frozen=True)
class Split:
    """One split of a wallet."""

    workload: str
    """How the transfers were sent, as the table says it. Empty for a wallet without any."""
    transfers: int
    old_partitions: int
    new_partitions: int
    journal_bytes: int
    frames: int
    """Both count all journals before the split."""
    estimate: str
    """The pause that `ewallet split` announced."""
    command_s: float
    pause_s: float
    disk_bytes: Sequence[int]
    """Before the split, at the peak, and once the old wallet is deleted."""

    @property
    def title(self) -> str:
        return f"{self.transfers:,} {self.workload}" if self.transfers else "none"

    @property
    def partitions(self) -> str:
        return f"{self.old_partitions} to {self.new_partitions}"

    @property
    def figures(self) -> tuple[float, ...]:
        return self.pause_s, *self.disk_bytes


def split_rows(splits: Sequence[Split]) -> list[tuple[str, ...]]:
    """Return the texts under SPLIT_HEAD: each measurement, and each workload's extrapolation.

    That follows the line through the wallet without transfers and the workload's largest one.
    """
    rows = []
    for empty in (each for each in splits if not each.transfers):
        alike = [each for each in splits if each.partitions == empty.partitions]
        rows += [(each.title, each.partitions, *_texts(*each.figures)) for each in alike]
        for workload in dict.fromkeys(each.workload for each in alike if each.transfers):
            loaded = (each for each in alike if each.workload == workload)
            largest = max(loaded, key=lambda each: each.transfers)
            if largest.pause_s <= empty.pause_s:
                continue  # too small a load to tell from noise
            factor = EXTRAPOLATED_TRANSFERS / largest.transfers
            pairs = zip(empty.figures, largest.figures, strict=True)
            figures = (fixed + (measured - fixed) * factor for fixed, measured in pairs)
            title = f"computed: {EXTRAPOLATED_TRANSFERS:,} {workload}"
            rows.append(tuple(f"*{each}*" for each in (title, empty.partitions, *_texts(*figures))))
    return rows


def calibration_row(split: Split) -> tuple[str, ...]:
    """Return the texts under CALIBRATION_HEAD."""
    return (
        split.title,
        split.partitions,
        f"{split.journal_bytes / 1e6:,.1f}",
        f"{split.frames:,}",
        split.estimate,
        f"{split.command_s:.1f}",
        f"{split.pause_s:.1f}",
    )


def _texts(pause_s: float, *disk_bytes: float) -> tuple[str, ...]:
    sizes = (
        f"{each / 1e6:.0f} MB" if each < 1e9 else f"{each / 1e9:.1f} GB" for each in disk_bytes
    )
    return _duration(pause_s), *sizes


def _duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7_200 else f"{seconds / 3_600:.0f} h"
