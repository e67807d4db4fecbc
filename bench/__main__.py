"""`python -m bench`: benchmark the wallet against its peer, print a table and write JSON.

Exits with 0 if every transfer completed.
"""

import sys
from functools import partial

from bench.comparison import compare
from bench.peers.postgresql import HOW_TO_INSTALL, find_binaries, postgresql
from bench.reports.transfers import PEER
from bench.rig.measurement import Subject
from bench.rig.wallet import wallet, wallet_with_a_key
from bench.settings import Settings


def list_subjects(settings: Settings) -> list[Subject]:
    """Return the systems that a round measures. The peer comes right after the first wallet."""
    subjects = [
        Subject(
            name=f"wallet, {partitions} partition{'s' if partitions > 1 else ''}",
            partitions=partitions,
            start=partial(wallet, partitions=partitions),
        )
        for partitions in settings.partitions
    ]
    if 1 in settings.partitions:
        subjects.insert(1, Subject("wallet, API keys", partitions=1, start=wallet_with_a_key))
    if settings.peer:
        binaries = find_binaries()
        if binaries is None:
            print(HOW_TO_INSTALL, flush=True)
        else:
            start = partial(postgresql, binaries=binaries)
            subjects.insert(1, Subject(PEER, partitions=1, start=start, batches=("JSON",)))
    return subjects


if __name__ == "__main__":
    sys.exit(compare("transfers", __doc__, list_subjects, base=PEER))
