"""The PostgreSQL peer under load: a cluster with full durability, and its web processes."""

import asyncio
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import asyncpg

from bench.rig.cpu import descendants, running_processes
from bench.rig.processes import Running, free_port, started
from bench.settings import Tuning

SCHEMA = Path(__file__).with_suffix(".sql")
WEB_PROGRAM = Path(__file__).with_name("postgresql_web.py")

# fsync, synchronous_commit and full_page_writes keep their defaults: on. These settings are usual
# with an SSD and enough memory, and keep checkpoints out of a short run.
SERVER_SETTINGS = {
    "listen_addresses": "",
    "shared_buffers": "2GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "15min",
    "random_page_cost": "1.1",
}

PREWARM = """
    CREATE EXTENSION IF NOT EXISTS pg_prewarm;
    SELECT count(pg_prewarm(oid)) FROM pg_class
     WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')
"""

HOW_TO_INSTALL = (
    "PostgreSQL is not installed, so the wallet can't be compared with it.\n"
    "  Debian, Ubuntu:  apt install postgresql\n"
    "  elsewhere:       put the folder of initdb and postgres on PATH"
)


def find_binaries() -> Path | None:
    """Return the folder of initdb and postgres: from PATH, else Debian's newest."""
    on_path = shutil.which("initdb")
    if on_path is not None:
        return Path(on_path).resolve().parent
    versions = Path("/usr/lib/postgresql").glob("*/bin/initdb")
    newest = sorted(versions, key=lambda path: float(path.parts[-3]))
    return newest[-1].parent if newest else None


def process_group(argv: Sequence[str]) -> str:
    """Return the group of a process. A backend serves one connection."""
    words = " ".join(argv)
    if words.startswith("postgres: bench "):
        return "backends"
    return "postgres" if "postgres" in argv[0] else "web"


@contextmanager
def postgresql(folder: Path, binaries: Path, tuning: Tuning | None = None) -> Iterator[Running]:
    """Start the cluster in `folder` and its web processes, and stop them all.

    A missing cluster is created, and an existing one is read into the shared buffers.
    """
    tuning = tuning or Tuning()
    is_new = not (folder / "cluster").exists()
    script = SCHEMA.read_text() if is_new else PREWARM
    with ExitStack() as stack:
        server, dsn = stack.enter_context(postgresql_server(folder, binaries))
        _connected(folder, lambda connection: connection.execute(script))
        port = free_port()
        logs = [folder / f"web-{number}.log" for number in range(tuning.web_processes)]
        web = [stack.enter_context(_web_process(log, dsn, port, tuning)) for log in logs]
        if tuning.policy == "batch":
            _use_batch_policy([server, *web])
        yield Running(
            base_url=f"http://127.0.0.1:{port}",
            root_pids=(server, *web),
            label=process_group,
            versions={"postgresql": _version(binaries)},
        )


@contextmanager
def postgresql_server(folder: Path, binaries: Path) -> Iterator[tuple[int, str]]:
    """Start the cluster in `folder`, which is created if missing. Yield its pid and address."""
    user = _server_user()
    if user is not None:
        shutil.chown(folder, user)
    if not (folder / "cluster").exists():
        _initialise(folder / "cluster", binaries, user)
    with _server(folder, binaries, user) as pid:
        yield pid, _dsn(folder)


def vacuum(folder: Path) -> None:
    """Do now what autovacuum would do during a load, in the cluster that runs in `folder`."""
    _connected(folder, lambda connection: connection.execute("VACUUM (FREEZE, ANALYZE)"))


def total_minor(folder: Path) -> int:
    """Return the sum of all balances in the cluster that runs in `folder`."""
    query = "SELECT sum(balance_minor) FROM accounts"
    return int(_connected(folder, lambda connection: connection.fetchval(query)))


def _dsn(folder: Path) -> str:
    return f"postgresql://bench@/postgres?host={folder}"


def _use_batch_policy(roots: Sequence[int]) -> None:
    if sys.platform == "linux":
        for pid in descendants(roots, running_processes()):
            with suppress(ProcessLookupError):
                os.sched_setscheduler(pid, os.SCHED_BATCH, os.sched_param(0))


def _server_user() -> str | None:
    """Return the user to run the server as, because PostgreSQL refuses to run as root."""
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name for entry in pwd.getpwall()}
    return "postgres" if "postgres" in names else "nobody"


def _initialise(cluster: Path, binaries: Path, user: str | None) -> None:
    argv: list[str | Path] = [binaries / "initdb", "-D", cluster, "--auth=trust", "-U", "bench"]
    argv += ["--encoding=UTF8", "--locale=C", "--no-sync"]
    subprocess.run(argv, check=True, user=user, cwd=cluster.parent, stdout=subprocess.DEVNULL)


@contextmanager
def _server(folder: Path, binaries: Path, user: str | None) -> Iterator[int]:
    argv: list[str | Path] = [binaries / "postgres", "-D", folder / "cluster", "-k", folder]
    for name, value in SERVER_SETTINGS.items():
        argv += ["-c", f"{name}={value}"]
    with started(
        argv,
        log=folder / "postgres.log",
        ready="ready to accept connections",
        user=user,
        stop_signal=signal.SIGINT,  # PostgreSQL's fast shutdown: it doesn't wait for its clients
    ) as pid:
        yield pid


@contextmanager
def _web_process(log: Path, dsn: str, port: int, tuning: Tuning) -> Iterator[int]:
    argv: list[str | Path] = [sys.executable, WEB_PROGRAM, dsn, str(port), str(tuning.connections)]
    with started(argv, log=log, ready=r"(?m)^ready$") as pid:
        yield pid


def _connected(folder: Path, work: Callable[[Any], Awaitable[Any]]) -> Any:
    async def run() -> Any:
        connection = await asyncpg.connect(_dsn(folder))
        try:
            return await work(connection)
        finally:
            await connection.close()

    return asyncio.run(run())


def _version(binaries: Path) -> str:
    response = subprocess.run([binaries / "postgres", "--version"], capture_output=True, check=True)
    return response.stdout.decode().strip()
