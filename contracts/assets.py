"""The definitions of custom assets, which writers and readers derive from one journal."""

from typing import Final

from msgspec import Struct

ASSET_PARTITION: Final = 0
"""The partition whose journal defines all assets."""


class Asset(Struct, frozen=True, array_like=True):
    """The definition of a custom asset. It never changes."""

    decimals: int
    sequence: int
    """Sequence of its `AssetDefined`."""
    at_ms: int
    """Time of that event, Unix ms."""


Assets = dict[str, Asset]
"""Definitions by code, oldest first. There are at most ASSETS_MAX."""
