"""`python -m bench.coordination`: measure the cost of the four commit protocols.

Each protocol gets its own wallet, in which every transfer is cross-partition. The ratio is relative
to transfers within one partition. Exits with 0 if every transfer returned 201.
"""

import sys
from functools import partial
from typing import Final

from bench.comparison import compare
from bench.rig.measurement import Subject
from bench.rig.wallet import wallet
from bench.settings import Settings

PARTITIONS: Final = 4
WITHIN: Final = "within one partition"
PROTOCOLS: Final = ("choreography", "orchestration", "tcc", "2pc")
DEFAULTS: Final = Settings(seconds=4, warmup_seconds=2, rounds=2)


def list_subjects(_: Settings) -> list[Subject]:
    """Return the single-partition baseline and one wallet per protocol."""
    start = partial(wallet, partitions=PARTITIONS)
    return [
        Subject(WITHIN, PARTITIONS, start, batches=(), crosses=False),
        *(
            Subject(
                protocol,
                PARTITIONS,
                partial(start, EWALLET_COORDINATION=protocol),
                batches=(),
                crosses=True,
            )
            for protocol in PROTOCOLS
        ),
    ]


if __name__ == "__main__":
    sys.exit(compare("coordination", __doc__, list_subjects, base=WITHIN, default=DEFAULTS))
