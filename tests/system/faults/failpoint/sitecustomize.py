"""A failpoint for each process that has this folder on PYTHONPATH: it dies while it writes a file.

A test arms it by creating the file `$FAILPOINT` with a glob pattern. Just before the process would
rename a matching file into place, it cuts that file in half, deletes `$FAILPOINT`, and sends
itself SIGKILL.
"""

import os
import signal
import sys
from pathlib import Path
from typing import Any, Final

_TRIGGER: Final = Path(os.environ["FAILPOINT"])


def _die_if_armed(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "os.rename":
        return
    try:
        pattern = _TRIGGER.read_text()
    except FileNotFoundError:
        return
    written = Path(arguments[0])
    if pattern and written.match(pattern):  # the trigger is empty while the test writes it
        os.truncate(written, written.stat().st_size // 2)
        _TRIGGER.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


sys.addaudithook(_die_if_armed)
