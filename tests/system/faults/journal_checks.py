"""Checks of a wallet whose journals were damaged or archived."""

import asyncio
import time
from pathlib import Path
from typing import Final

import aiohttp

from tests.system.bank import RETRY_S, STALL_S_MAX


async def missing(session: aiohttp.ClientSession) -> list[tuple[str, str]] | None:
    """Return what a ready wallet lacks, or None if the wallet is not ready."""
    await asyncio.sleep(RETRY_S)  # callers poll, and the wallet needs the CPU
    async with session.get("/readyz") as response:
        if response.status != 200:
            return None
        return [(each["field"], each["code"]) for each in (await response.json())["missing"]]


REFERENCE: Final = "\N{MONEY BAG}" * 140
"""The longest text that is allowed, so that few transfers fill a journal."""


def await_parts(folder: Path, count: int) -> list[Path]:
    """Return the parts in a folder when there are `count` of them."""
    deadline = time.monotonic() + STALL_S_MAX
    while len(parts := list(folder.glob("EVT_*/*[0-9]"))) < count:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{folder} has {len(parts)} of {count} parts")
        time.sleep(0.01)
    return parts
