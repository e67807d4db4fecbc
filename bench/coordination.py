"""`python -m bench.coordination`: measure the cost of the four ways between partitions.

Each way has a wallet of its own, in which every transfer goes to another partition. The ratio
compares with transfers inside one partition. The exit status is 0 if every transfer was answered
with 201.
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
    """Return a wallet for each way."""
    start = partial(wallet, partitions=PARTITIONS)
    return [
        Subject(WITHIN, PARTITIONS, start, batches=()),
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
