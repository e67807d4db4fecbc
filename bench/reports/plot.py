"""Renders horizontal bar charts as SVG, in the colour-blind-safe Okabe-Ito palette."""

from collections.abc import Sequence
from dataclasses import dataclass
from xml.sax.saxutils import escape

COLOURS = ("#999999", "#0072b2", "#e69f00", "#009e73", "#d55e00")
WIDTH = 860
LEFT = 58
LEGEND_HEIGHT = 30
ROW_MARGIN, ROW_GAP, BAR_HEIGHT = 200, 14, 18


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
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {top}"'
        f' width="{WIDTH}" height="{top}" font-family="sans-serif" font-size="11">\n'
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
