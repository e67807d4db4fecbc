"""`python -m reader` runs a reader."""

from infra.runtime.process import run_service
from reader.bootstrap import serve

if __name__ == "__main__":
    run_service("reader", serve)
