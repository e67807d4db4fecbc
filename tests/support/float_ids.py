"""Ids that payment files and the Python client's tables must judge alike."""

from typing import Final

FLOAT_IDS: Final = (
    *("1001.0", "1001.000", "1001.", "-7.0", "1.001e3", "1.001E03", "1.e3", "1.5e-7"),
    *("1001.10", "1001.1", "007.5", ".5"),
)
FRAGILE_IDS: Final = ("007", "-01", "-0", "1234567890123456", "12e45678", "1E-3")
OTHER_IDS: Final = ("1001", "0", "123456789012345", "1.0.0", "v1.0", "1001.0-a", "007a", "1.5e")
