"""Renders bar charts and latency curves as SVG, in the colour-blind-safe Okabe-Ito palette."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

COLOURS = ("#999999", "#0072b2", "#e69f00", "#009e73", "#d55e00")
WIDTH = 860
LEFT = 58
LEGEND_HEIGHT = 30
ROW_MARGIN, ROW_GAP, BAR_HEIGHT = 200, 14, 18
DECADES = 3
"""Latency curves span 1 ms to 1 s."""
DECADE_HEIGHT = 100
RATE_TICK = 500


@dataclass(frozen=True)
class Row:
    """A label, and for each series the length of its bar and the text at its end."""

    label: str
    bars: Sequence[tuple[float, str]]


def row_plot(rows: Sequence[Row], names: Sequence[str]) -> str:
    """Draw the bars of each row below each other, to one scale."""
    scale = (WIDTH - 2 * ROW_MARGIN) / max(length for row in rows for length, _ in row.bars)
    drawn, top = [_legend(names)], LEGEND_HEIGHT + ROW_GAP
    for row in rows:
        middle = top + BAR_HEIGHT * len(row.bars) / 2
        drawn.append(_text(ROW_MARGIN - 8, middle + 3, row.label, anchor="end"))
        for colour, (length, text) in zip(COLOURS, row.bars, strict=False):
            drawn.append(
                f'<rect x="{ROW_MARGIN}" y="{top}" width="{length * scale:.1f}"'
                f' height="{BAR_HEIGHT - 2}" fill="{colour}"/>'
            )
            drawn.append(_text(ROW_MARGIN + length * scale + 6, top + 12, text))
            top += BAR_HEIGHT
        top += ROW_GAP
    return _svg(drawn, top)


@dataclass(frozen=True)
class Curve:
    """A system's latencies, by requests per second."""

    name: str
    p50_ms: Mapping[int, float]
    p99_ms: Mapping[int, float]


def curve_plot(curves: Sequence[Curve]) -> str:
    """Draw latency against the rate, on a logarithmic scale. Values beyond it are clamped."""
    rate_max = max(rate for curve in curves for rate in curve.p99_ms)
    bottom = LEGEND_HEIGHT + ROW_GAP + DECADES * DECADE_HEIGHT

    def x(rate: int) -> float:
        return LEFT + (WIDTH - 2 * LEFT) * rate / rate_max

    def y(ms: float) -> float:
        return bottom - DECADE_HEIGHT * min(math.log10(max(ms, 1)), DECADES)

    drawn = [_legend([curve.name for curve in curves])]
    drawn.append(_text(WIDTH - LEFT, 20, "solid: p99, dashed: median", anchor="end"))
    for ms in (10**decade for decade in range(DECADES + 1)):
        drawn.append(f'<path d="M{LEFT} {y(ms):.1f}H{WIDTH - LEFT}" stroke="#dddddd"/>')
        drawn.append(_text(LEFT - 4, y(ms) + 3, f"{ms:,} ms", anchor="end"))
    ticks = range(0, rate_max + 1, RATE_TICK)
    drawn += (_text(x(rate), bottom + 16, f"{rate:,}", anchor="middle") for rate in ticks)
    drawn.append(_text(WIDTH / 2, bottom + 34, "requests per second", anchor="middle"))
    for colour, curve in zip(COLOURS, curves, strict=False):
        for latencies, dashes in ((curve.p50_ms, "5"), (curve.p99_ms, "none")):
            points = " ".join(f"{x(rate):.1f},{y(ms):.1f}" for rate, ms in latencies.items())
            drawn.append(
                f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"'
                f' stroke-dasharray="{dashes}"/>\n'
            )
    return _svg(drawn, bottom + 44)


def _svg(drawn: Sequence[str], height: int) -> str:
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}"'
        f' width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="11">\n'
        f'<rect width="100%" height="100%" fill="white"/>\n{"".join(drawn)}</svg>\n'
    )


def _legend(names: Sequence[str]) -> str:
    drawn, left = [], float(LEFT)
    for colour, name in zip(COLOURS, names, strict=False):
        drawn.append(f'<rect x="{left:.0f}" y="10" width="12" height="12" fill="{colour}"/>')
        drawn.append(_text(left + 17, 20, name))
        left += 34 + 7 * len(name)
    return "".join(drawn) + "\n"


def _text(x: float, y: float, text: str, *, anchor: str = "start") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}">{escape(text)}</text>'
