"""Raises one error in a process that has this folder on PYTHONPATH.

A test creates the file `$INJECTOR/<site>`. The first process that reaches the site deletes that
file, and raises an error whose message is "injected". The sites are:

- the name of a high-water mark, such as `1-writer.mark`: EIO from its write;
- `snapshot`: a MemoryError while the writer stores a snapshot of partition 0;
- `turn`: a RuntimeError inside `Readers._take_turn`, which releases a proxy's responses to reads;
- `_finalize_upgrade` and `_look_at_backup`: a MemoryError in these checks of `ewallet up` itself.
"""

import errno
import os
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, Final

_TRIGGERS: Final = Path(os.environ["INJECTOR"])
_ROLE: Final = sys.orig_argv[-1]


def _raise_if_armed(site: str, error: Exception) -> None:
    try:
        (_TRIGGERS / site).unlink()
    except FileNotFoundError:
        return
    raise error


def _intercept_marks() -> None:
    marks = Path(os.environ["EWALLET_DATA_DIR"], "high-water-marks")
    pwrite = os.pwrite

    def failing_pwrite(descriptor: int, data: Any, offset: int, /) -> int:
        for trigger in _TRIGGERS.glob("*.mark"):
            if os.path.samestat(os.fstat(descriptor), (marks / trigger.name).stat()):
                _raise_if_armed(trigger.name, OSError(errno.EIO, "injected"))
        return pwrite(descriptor, data, offset)

    os.pwrite = failing_pwrite


def _intercept_snapshots(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "open" and str(arguments[0]).endswith("0-writer/snapshot.new"):
        _raise_if_armed("snapshot", MemoryError("injected"))


def _intercept_turns() -> None:
    from infra.runtime.fair_queue import FairQueue  # noqa: PLC0415  # only a proxy needs it

    take = FairQueue[Any].take

    def failing_take(queue: FairQueue[Any], budget: int) -> list[Any]:
        if sys._getframe(1).f_code.co_qualname == "Readers._take_turn":  # noqa: SLF001
            _raise_if_armed("turn", RuntimeError("injected"))
        return take(queue, budget)

    FairQueue.take = failing_take  # type: ignore[method-assign, assignment]


def _intercept_check(module_name: str, name: str) -> None:
    module = import_module(f"ewallet.embedded.{module_name}")
    check = getattr(module, name)

    def failing_check(*arguments: Any, **options: Any) -> Any:
        _raise_if_armed(name, MemoryError("injected"))
        return check(*arguments, **options)

    setattr(module, name, failing_check)


if _ROLE == "up":
    _intercept_check("up", "_finalize_upgrade")
    _intercept_check("announcement", "_look_at_backup")
if _ROLE in {"writer", "reader"}:
    _intercept_marks()
if _ROLE == "writer":
    sys.addaudithook(_intercept_snapshots)
if _ROLE == "proxy":
    _intercept_turns()
