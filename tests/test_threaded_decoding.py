"""Partitions load their snapshots in parallel threads, which needs msgspec 0.23 or newer."""

import subprocess
import sys
from typing import Final

PROGRAM: Final = """
from threading import Thread
from msgspec import Struct, json

class Inner(Struct):
    number: "interrupt()"  # evaluated while msgspec analyses Outer

class Outer(Struct):
    inner: Inner

def decode():
    print(json.decode('{"inner": {"number": 1}}', type=Outer).inner.number)

threads = [Thread(target=decode)]

def interrupt():
    if threads:
        thread = threads.pop()
        thread.start()
        thread.join()
    return int

decode()
"""


def test_a_thread_can_decode_a_type_while_another_decodes_it_for_the_first_time() -> None:
    """Older versions crash with SIGSEGV, so the program runs in its own process."""
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ended.returncode, ended.stdout.split()) == (0, ["1", "1"]), ended.stderr
