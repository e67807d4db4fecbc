"""The addresses that are read from the output of `ewallet up`."""

import pytest

from bench.rig.wallet import monitor_url
from bench.settings import BenchError

ANNOUNCEMENT = """\
API          http://127.0.0.1:8080  (documentation at http://127.0.0.1:8080/docs)
NATS         127.0.0.1:4222, monitoring http://127.0.0.1:8222
ready: http://127.0.0.1:8080  (docs at /docs)
"""


def test_the_monitoring_address_is_found() -> None:
    assert monitor_url(ANNOUNCEMENT) == "http://127.0.0.1:8222"


def test_a_missing_address_is_an_error_that_shows_the_output() -> None:
    with pytest.raises(BenchError, match="ready"):
        monitor_url("ready: http://127.0.0.1:8080")
