"""Entry point of a proxy process: `python -m proxy`."""

from infra.runtime.process import run_service
from proxy.bootstrap import serve

if __name__ == "__main__":
    run_service("proxy", serve)
