"""Reports the cyclic garbage of each process that has this folder on PYTHONPATH.

The garbage collector is off. On SIGUSR1, a process counts its unreachable objects by type, collects
them, and writes the counts to `$GARBAGE_REPORTS/<process id>` as JSON. On SIGUSR2, it reports its
reachable objects instead, and collects nothing.
"""

import gc
import json
import os
import signal
import sys
from collections import Counter
from pathlib import Path
from types import FrameType


def _unreachable() -> dict[int, object]:
    """Return the objects that only the garbage collector can free, by id.

    This is the collector's own algorithm. DEBUG_SAVEALL would miss each cycle through a suspended
    generator, because the collector finalizes those before it saves anything.
    """
    objects = gc.get_objects()
    objects.append([])  # shows how many references this function itself holds
    counts = list(map(sys.getrefcount, objects))
    internal = Counter(map(id, gc.get_referents(*objects)))
    unvisited = {id(each): each for each in objects}
    reached = [
        each
        for each, count in zip(objects, counts, strict=True)
        if count - counts[-1] > internal[id(each)]
    ]
    while reached:
        visited = [unvisited.pop(id(each)) for each in reached if id(each) in unvisited]
        reached = gc.get_referents(*visited)
    del unvisited[id(objects[-1])]
    return unvisited


def _name(value: object) -> str:
    """Name a frame by its function, which shows where a kept exception was raised."""
    if isinstance(value, FrameType):
        return f"{value.f_code.co_qualname}()"
    return type(value).__qualname__


def _report(number: int, _frame: object) -> None:
    gc.unfreeze()
    switch_s = sys.getswitchinterval()
    sys.setswitchinterval(600)  # other threads must not change references meanwhile
    counts = Counter(map(_name, _unreachable().values()))
    if number == signal.SIGUSR2:
        counts = Counter(map(_name, gc.get_objects())) - counts
    else:
        gc.collect()
    sys.setswitchinterval(switch_s)
    report = Path(os.environ["GARBAGE_REPORTS"], str(os.getpid()))
    draft = report.with_suffix(".draft")
    draft.write_text(json.dumps(counts))
    draft.rename(report)


gc.disable()
signal.signal(signal.SIGUSR1, _report)
signal.signal(signal.SIGUSR2, _report)
