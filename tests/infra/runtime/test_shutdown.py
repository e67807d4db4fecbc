"""A service can be stopped cleanly while it is starting."""

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.backup_settings import backup_in

pytestmark = [pytest.mark.server, pytest.mark.slow]

DEADLINE_S = 60.0


@pytest.mark.parametrize("role", ["proxy", "reader", "writer"])
def test_a_service_can_be_stopped_while_it_waits_for_a_silent_server(
    tmp_path: Path, role: str
) -> None:
    """Otherwise it would fail after ten seconds."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(DEADLINE_S)
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        settings = {
            "EWALLET_NATS_URL": f"nats://{address}",
            "EWALLET_NATS_MONITOR_URL": f"http://{address}",
            "EWALLET_PARTITIONS": "1",
            "EWALLET_DATA_DIR": str(tmp_path),
            **backup_in(tmp_path),
        }
        with subprocess.Popen(
            [sys.executable, "-m", role],
            env=os.environ | settings,
            stderr=subprocess.PIPE,
            text=True,
        ) as service:
            try:
                connection, _ = silent.accept()
                with connection:
                    service.send_signal(signal.SIGTERM)
                    _, said = service.communicate(timeout=DEADLINE_S)
            finally:
                service.kill()
    assert service.returncode == 0, said
