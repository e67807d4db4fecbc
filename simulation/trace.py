"""The trace of a run, in virtual time. It is printed only when a check fails."""

import logging
from collections import deque
from collections.abc import Callable


class Trace:
    """A ring buffer of the most recent trace lines."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self.lines = deque[str](maxlen=200)

    def record(self, line: str) -> None:
        """Append a line, stamped with the current virtual time."""
        self.lines.append(f"{self._now_s():10.4f} {line}")


class TraceHandler(logging.Handler):
    """Copies the services' log records into the trace, and passes them to a check."""

    def __init__(self, trace: Trace, check: Callable[[logging.LogRecord], None]) -> None:
        super().__init__(logging.WARNING)
        self._trace = trace
        self._check = check

    def emit(self, record: logging.LogRecord) -> None:
        """See logging.Handler."""
        error = f" {record.exc_info[1]!r}" if record.exc_info else ""
        self._trace.record(f"log: {record.getMessage()}{error}")
        self._check(record)
