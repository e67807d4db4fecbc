"""`python -m bench.coordination`: measure the cost of the four commit protocols.

Each protocol gets its own wallet, in which every transfer is cross-partition. The ratio is relative
to transfers within one partition. Exits with 0 if every transfer returned 201.
"""

import sys
from functools import partial
from typing import Final

from bench.comparison import compare
from bench.loads.workloads import Workload
from bench.rig.measurement import Subject
from bench.rig.wallet import wallet
from bench.settings import Settings, take_no_arguments

PARTITIONS: Final = 4
WITHIN: Final = "within one partition"
PROTOCOLS: Final = ("choreography", "orchestration", "tcc", "2pc")
DEFAULTS: Final = Settings(seconds=4, warmup_seconds=2, rounds=2)


def list_subjects(settings: Settings) -> list[Subject]:
    """Return the single-partition baseline and one wallet per protocol."""
    start = partial(wallet, partitions=PARTITIONS)
    titles = {each: f"{each} connection{'s' if each > 1 else ''}" for each in settings.connections}
    loads = [Workload(title, title, ("transfer",), each) for each, title in titles.items()]
    return [
        Subject(WITHIN, start, loads, PARTITIONS),
        *(
            Subject(
                name, partial(start, EWALLET_COORDINATION=name), loads, PARTITIONS, crosses=True
            )
            for name in PROTOCOLS
        ),
    ]


if __name__ == "__main__":
    take_no_arguments(__doc__)
    sys.exit(compare("coordination", list_subjects, base=WITHIN, default=DEFAULTS))
