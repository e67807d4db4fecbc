"""The PostgreSQL peer under load: a fresh cluster with full durability, and its web processes."""

import asyncio
import os
import pwd
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import asyncpg

from bench.rig.processes import Running, free_port, started

SCHEMA = Path(__file__).with_suffix(".sql")
WEB_PROGRAM = Path(__file__).with_name("postgresql_web.py")

# fsync, synchronous_commit and full_page_writes keep their defaults: on. These settings are usual
# with an SSD and enough memory, and keep checkpoints out of a short run.
SERVER_SETTINGS = {
    "listen_addresses": "",
    "shared_buffers": "1GB",
    "max_wal_size": "8GB",
    "checkpoint_timeout": "15min",
    "random_page_cost": "1.1",
}

WEB_PROCESSES = 2
"""As many as the wallet has proxies. On two cores, they serve a third more of the mix than one."""
CONNECTIONS = 8
"""Size of each web process's pool. With half as many, the mix is slower and `purchase` faster."""

HOW_TO_INSTALL = (
    "PostgreSQL is not installed: the wallet runs alone and the ratio is missing.\n"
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
def postgresql(folder: Path, binaries: Path) -> Iterator[Running]:
    """Create a cluster in `folder`, start it and its web processes, and stop them all."""
    with ExitStack() as stack:
        server, dsn = stack.enter_context(postgresql_server(folder, binaries))
        asyncio.run(_create_schema(dsn))
        port = free_port()
        logs = [folder / f"web-{number}.log" for number in range(WEB_PROCESSES)]
        web = [stack.enter_context(_web_process(log, dsn, port)) for log in logs]
        yield Running(
            base_url=f"http://127.0.0.1:{port}",
            root_pids=(server, *web),
            label=process_group,
            versions={"postgresql": _version(binaries)},
        )


@contextmanager
def postgresql_server(folder: Path, binaries: Path) -> Iterator[tuple[int, str]]:
    """Create a cluster in `folder` and start it. Yield the server's pid and its address."""
    user = _server_user()
    if user is not None:
        shutil.chown(folder, user)
    _initialise(folder / "cluster", binaries, user)
    with _server(folder, binaries, user) as pid:
        yield pid, f"postgresql://bench@/postgres?host={folder}"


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
def _web_process(log: Path, dsn: str, port: int) -> Iterator[int]:
    argv: list[str | Path] = [sys.executable, WEB_PROGRAM, dsn, str(port), str(CONNECTIONS)]
    with started(argv, log=log, ready=r"(?m)^ready$") as pid:
        yield pid


async def _create_schema(dsn: str) -> None:
    connection = await asyncpg.connect(dsn)
    try:
        await connection.execute(SCHEMA.read_text())
    finally:
        await connection.close()


def _version(binaries: Path) -> str:
    response = subprocess.run([binaries / "postgres", "--version"], capture_output=True, check=True)
    return response.stdout.decode().strip()
