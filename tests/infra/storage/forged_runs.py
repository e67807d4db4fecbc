"""Sorted runs with valid checksums, and other content."""

from infra.storage.checked_file import write_file
from infra.storage.sorted_runs import Run

_HEADER_BYTES = 24


def forged_run(run: Run, true: bytes, forged: bytes) -> Run:
    """Rewrite a run's file with some bytes replaced, and open it."""
    content = run.file.read(0, _HEADER_BYTES + run.count * run.width + run.memory_bytes)
    write_file(run.file.path, [content.replace(true, forged)])
    return Run(run.file.path)
