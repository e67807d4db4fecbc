"""The table of `bench.backup_wait`: each figure with and without waiting, and its aim."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from statistics import fmean, geometric_mean
from typing import Final

from bench.reports.estimates import ratio_text
from rig.mock_bucket import RequestKind

HEAD: Final = ("", "without waiting", "waiting", "uploads per payment", "result", "aim", "met")
DOLLARS_PER_REQUEST: Final = {
    RequestKind.PUT: 0.005 / 1_000,
    RequestKind.LIST: 0.005 / 1_000,
    RequestKind.GET: 0.0004 / 1_000,
    RequestKind.DELETE: 0.0,
}
"""The prices of Amazon S3 Standard."""
MONTH_S: Final = 365.25 / 12 * 24 * 3_600


class Measure(StrEnum):
    """How a row's figures are compared with its aim."""

    BEYOND_UPLOAD = "the latency beyond one upload, in ms"
    UPLOADS_WAITED = "the added latency, in uploads"
    LATENCY_RATIO = "the ratio of the latencies"
    RATE_RATIO = "the ratio of the rates"
    LATENCY = "the latency, in ms"
    BILL = "dollars a month"


@dataclass(frozen=True)
class Row:
    """One figure of two wallets, round by round: ms, payments a second, or dollars a month."""

    title: str
    measure: Measure
    aim: float
    """The least ratio of rates, or the most of any other measure."""
    upload_ms: float
    without: list[float]
    waiting: list[float]
    uploads_per_payment: float | None = None
    """Of the wallet that waits. None if the row doesn't count them."""
    requests_per_s: Mapping[str, float] | None = None
    """What the wallet that waits sends to its bucket, by kind. Only a bill has this."""


def monthly_dollars(requests_per_s: Mapping[RequestKind, float]) -> float:
    """Return the price of a month's requests, without that of the stored bytes.

    >>> round(monthly_dollars({RequestKind.PUT: 40, RequestKind.DELETE: 40}))
    526
    """
    return MONTH_S * sum(DOLLARS_PER_REQUEST[kind] * rate for kind, rate in requests_per_s.items())


def cells(row: Row) -> tuple[str, ...]:
    """Return the texts under HEAD."""
    # A short slice without waiting may have no request to the bucket, and so a bill of 0.
    mean = fmean if row.measure == Measure.BILL else geometric_mean
    without = mean(row.without)
    waiting = mean(row.waiting)
    result, aim, is_met = _verdict(row, without, waiting)
    uploads = "" if row.uploads_per_payment is None else f"{row.uploads_per_payment:.3g}"
    figures = (_figure(row.measure, each) for each in (without, waiting))
    return row.title, *figures, uploads, result, aim, "yes" if is_met else "no"


def _figure(measure: Measure, value: float) -> str:
    if measure == Measure.RATE_RATIO:
        return f"{value:,.0f}/s"
    return f"${value:,.0f}" if measure == Measure.BILL else f"{value:,.1f} ms"


def _verdict(row: Row, without: float, waiting: float) -> tuple[str, str, bool]:
    """Return the result, the aim, and whether that is met."""
    match row.measure:
        case Measure.BEYOND_UPLOAD:
            beyond_ms = waiting - row.upload_ms
            return f"1 upload + {beyond_ms:.1f} ms", f"≤ {row.aim:g} ms", beyond_ms <= row.aim
        case Measure.UPLOADS_WAITED:
            uploads = (waiting - without) / row.upload_ms
            return f"{uploads:+.2f} uploads", f"≤ {row.aim:g}", uploads <= row.aim
        case Measure.LATENCY_RATIO:
            ratio = ratio_text(row.without, row.waiting)
            return f"{ratio} times", f"≤ {row.aim:g}", waiting / without <= row.aim
        case Measure.RATE_RATIO:
            ratio = ratio_text(row.without, row.waiting)
            return f"{ratio} times", f"≥ {row.aim:g}", waiting / without >= row.aim
        case Measure.LATENCY:
            worst_ms = max(row.waiting)
            return f"at worst {worst_ms:,.0f} ms", f"≤ {row.aim:,g} ms", worst_ms <= row.aim
        case Measure.BILL:
            rates = row.requests_per_s or {}
            requests = ", ".join(f"{rate:.3g} {kind}" for kind, rate in rates.items() if rate)
            return f"{requests} a second", f"≤ ${row.aim:g}", waiting <= row.aim
