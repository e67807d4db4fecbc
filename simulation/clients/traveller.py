"""A traveller whose spending limit keeps changing its UTC offset, while she pays and holds funds.

Runs begin near midday or midnight UTC, so these offsets move her date both forward and back.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

from contracts.messages.commands import (
    ChangeAccount,
    ClientCommand,
    Limits,
    OpenAccount,
    Period,
    PlaceHold,
    SpendingLimit,
    Transfer,
    VoidHold,
)

_OFFSETS_MINUTES: Final = (-480, 0, 345, 840)


def traveller_rounds(rng: Random) -> Iterator[list[ClientCommand]]:
    """Yield commands to send together, round by round. They need journal format 13."""
    names = "traveller", "hotel", "missing"
    traveller, hotel, missing = (f"{name}-{rng.randrange(100)}" for name in names)
    per = rng.choice([*Period])
    home, *stops = (
        Limits(spending=SpendingLimit.of(30, per, offset_minutes))
        for offset_minutes in rng.sample(_OFFSETS_MINUTES, 3)
    )
    yield [OpenAccount(traveller, "USD", 1_000, limits=home), OpenAccount(hotel, "USD", 0)]
    yield [PlaceHold(traveller, "deposit", 10), Transfer(traveller, hotel, 10, "USD", "booking")]
    for number, limits in enumerate((*stops, home)):
        yield [
            ChangeAccount(traveller, 0, None, None, None, limits=limits),
            Transfer(traveller, missing, 10, "USD", f"lost-{number}"),
            Transfer(traveller, hotel, 20, "USD", f"night-{number}"),
        ]
    yield [VoidHold(traveller, "deposit"), Transfer(traveller, hotel, 20, "USD", "checkout")]
