"""What tests need to run on both Linux and macOS."""

import platform
from pathlib import Path
from typing import Final

import psutil
import pytest

IS_LINUX: Final = platform.system() == "Linux"
LIKE_MACOS: Final = {"PYTHONPATH": str(Path(__file__).with_name("like_macos"))}
"""The environment in which a Python process on Linux takes the fallbacks for macOS."""


def needs_linux(feature: str) -> pytest.MarkDecorator:
    """Return a mark that skips a test on other systems."""
    return pytest.mark.skipif(not IS_LINUX, reason=f"only Linux has {feature}")


def children_of(pid: int) -> list[int]:
    """Return the ids of a process's children, the oldest first."""
    children = sorted(psutil.Process(pid).children(), key=psutil.Process.create_time)
    return [child.pid for child in children]


def command_of(pid: int) -> list[str]:
    """Return a process's arguments with only the name of its program, or [] if it has ended."""
    try:
        words = psutil.Process(pid).cmdline()
    except psutil.Error:
        return []
    return [Path(words[0]).name, *words[1:]] if words else []


def is_alive(pid: int) -> bool:
    """Return whether a process runs. A zombie does not."""
    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
