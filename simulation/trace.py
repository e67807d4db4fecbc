"""The log of a run in virtual time, which is printed only when a check fails."""

import logging
from collections import deque
from collections.abc import Callable


class Trace:
    """Collects the last lines."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.lines = deque[str](maxlen=200)

    def tell(self, line: str) -> None:
        """Add a line with the present time."""
        self.lines.append(f"{self._now_s():10.4f} {line}")


class TraceHandler(logging.Handler):
    """Puts the services' own log into the story."""

    def __init__(self, story: Trace) -> None:
        super().__init__(logging.WARNING)
        self._story = story

    def emit(self, record: logging.LogRecord) -> None:
        """See logging.Handler."""
        trace = f" {record.exc_info[1]!r}" if record.exc_info else ""
        self._story.tell(f"log: {record.getMessage()}{trace}")
