"""Shows how far a long step has come."""

import sys
import time
from typing import Final

_TERMINAL_PAUSE_S: Final = 0.5
_LOG_PAUSE_S: Final = 5.0


class Progress:
    """Rewrites one line in a terminal. In a log, it adds a line every few seconds."""

    def __init__(self, title: str, total: int) -> None:
        self._title = title
        self._total = total
        self._began_s = time.monotonic()
        self._shown_s = self._began_s

    def show(self, done: int) -> None:
        now_s = time.monotonic()
        is_terminal = sys.stdout.isatty()
        is_finished = done >= self._total
        pause_s = _TERMINAL_PAUSE_S if is_terminal else _LOG_PAUSE_S
        if now_s - self._shown_s < pause_s and not is_finished:
            return
        self._shown_s = now_s
        line = f"  {self._title}: {done:,} of {self._total:,} in {now_s - self._began_s:.0f} s"
        print(line, end="\r" if is_terminal and not is_finished else "\n", flush=True)
