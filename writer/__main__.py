"""`python -m writer` runs a writer."""

import sys
from typing import Final

from infra.runtime.process import run_service
from writer.bootstrap import serve

_SWITCH_S: Final = 0.0005
"""How long a thread may hold the GIL while the event loop waits for it. With Python's default of 5
ms, a batch takes twice as long while idempotency records are being flushed.
"""

if __name__ == "__main__":
    sys.setswitchinterval(_SWITCH_S)
    run_service("writer", serve)
