"""How to install an optional package, for error messages."""

import shlex
import sys
from importlib.util import find_spec


def install_command(*packages: str) -> str:
    """Return a shell command that installs packages into this process's Python environment.

    The wallet's environment is rarely activated, so a bare `pip` would install them elsewhere.
    """
    if find_spec("pip") is None:
        return shlex.join(["pip", "--python", sys.executable, "install", *packages])
    return shlex.join([sys.executable, "-m", "pip", "install", *packages])
