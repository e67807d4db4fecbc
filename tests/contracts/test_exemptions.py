"""The guide shows the table of exemptions that the wallet decides by."""

from pathlib import Path
from typing import Final

import pytest

from contracts.exemptions import NeedsRoom, Spends, exemptions_of
from contracts.messages.commands import CountedForce, CountedRefund, ForcedRefund, Terms, UpTo

GUIDE: Final = Path(__file__).parents[2] / "docs/guide/accounts.md"
SPENDS: Final = {
    Spends.NET_DEBIT: "its net debit",
    Spends.BEYOND_EXEMPT_PART: "its net debit less its exempt part",
    Spends.NOTHING: "nothing",
}

NEEDS_ROOM: Final = {
    NeedsRoom.NET_CREDIT: "its net credit",
    NeedsRoom.RECEIVED_PART: "at most what the payee received in the original",
    NeedsRoom.NOTHING: "nothing",
}


@pytest.mark.parametrize(
    ("name", "terms"),
    [
        ("plain", None),
        ("`up_to`", UpTo(1)),
        ("`refund_of`", CountedRefund("a", "t", ())),
        ("`force`", CountedForce()),
        ("`force` and `refund_of`", ForcedRefund("a", "t", ())),
    ],
)
def test_the_guide_states_the_exemptions_of_each_payment(name: str, terms: Terms | None) -> None:
    found = exemptions_of(terms)
    checks = found.funds, found.freeze
    cells = [name, *("exempt" if each else "checked" for each in checks)]
    cells += NEEDS_ROOM[found.needs_room], SPENDS[found.spends]
    assert f"| {' | '.join(cells)} |" in GUIDE.read_text().splitlines()
