"""`python -m reader` runs a reader."""

import infra.runtime.without_websocket  # noqa: F401  # before modules that import nats-py
from infra.runtime.process import run_service
from reader.bootstrap import serve

if __name__ == "__main__":
    run_service("reader", serve)
