"""A single nats-server on a given store, which a test may damage between two runs."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ewallet.host.ports import free_loopback_ports
from ewallet.nats.binary import find_nats_server
from tests.connections import DEADLINE_S


def free_address() -> str:
    return f"127.0.0.1:{free_loopback_ports(1)[0]}"


FRAMES = [b"one", b"two", b"three"]


@contextmanager
def server(store: Path) -> Iterator[tuple[str, str]]:
    """Run a nats-server on a store, and yield its addresses for clients and for monitoring."""
    listen, monitor = free_address(), free_address()
    conf = store.parent / "again.conf"
    conf.write_text(
        f'listen: "{listen}"\nhttp: "{monitor}"\n'
        f'jetstream {{ store_dir: "{store}", sync_interval: always }}\n'
    )
    process = subprocess.Popen([find_nats_server(None), "-c", conf], stderr=subprocess.DEVNULL)
    try:
        yield f"nats://{listen}", f"http://{monitor}"
    finally:
        process.kill()
        process.wait(DEADLINE_S)
