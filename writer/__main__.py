"""`python -m writer` runs a writer."""

import sys
from typing import Final

import infra.runtime.without_websocket  # noqa: F401  # before modules that import nats-py
from infra.runtime.process import run_service
from writer.bootstrap import serve

_SWITCH_S: Final = 0.0005
"""How long a thread may compute while the event loop waits for the interpreter's lock. With
Python's own 5 ms, a writer needs twice as long for a list of transfers while it stores old ids."""

if __name__ == "__main__":
    sys.setswitchinterval(_SWITCH_S)
    run_service("writer", serve)
