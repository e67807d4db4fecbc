"""The table of costs against history size."""

from collections.abc import Sequence


def history_cells(wallets: Sequence[dict[str, float]]) -> tuple[list[str], list[list[str]]]:
    """Return a head and rows, with a column for each wallet. The first one has every figure."""
    head, *rows = (
        [title, *(_rounded(each.get(title)) for each in wallets)] for title in wallets[0]
    )
    return head, rows


def _rounded(figure: float | None) -> str:
    if figure is None:
        return ""
    return f"{figure:,.0f}" if figure >= 10 else f"{figure:.2g}"
