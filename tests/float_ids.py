"""Transaction ids that payment files and the Python client's tables must judge alike."""

from typing import Final

FLOAT_IDS: Final = ("1001.0", "1001.000", "1001.", "-7.0", "1.001e3", "1.001E03", "1.e3", "1.5e-7")
OTHER_IDS: Final = ("1001", "1001.5", "1001.01", "1.0.0", "v1.0", "1001.0-a", "12e45678", "1.5e")
