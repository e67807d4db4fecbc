"""An application that makes transfers through the Python client, for `bench.clients`.

Arguments: `asyncio` or `threads`, the wallet's URL, the currency, a file of account ids, and
`default` or `coalesce`. For each input line "CALLS SECONDS" it keeps that many calls in progress
for that long, and prints the number of transfers, the seconds that they took, and its CPU seconds.
"""

import asyncio
import random
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from ewallet_client import AsyncWalletClient, WalletClient


def main(mode: str, url: str, currency: str, accounts_path: str, setting: str) -> None:
    account_ids = Path(accounts_path).read_text().split()
    async_wallet = AsyncWalletClient(url, coalesce=setting == "coalesce")
    wallet = WalletClient(url, coalesce=setting == "coalesce")

    def payment() -> tuple[str, str, str, str, str]:
        payer, payee = random.sample(account_ids, 2)
        return payer, payee, "1", currency, str(uuid.uuid4())

    async def task(until_s: float) -> int:
        count = 0
        while time.monotonic() < until_s:
            await async_wallet.transfer(*payment())
            count += 1
        return count

    async def tasks(calls: int, until_s: float) -> int:
        return sum(await asyncio.gather(*(task(until_s) for _ in range(calls))))

    def thread(until_s: float, _number: int) -> int:
        count = 0
        while time.monotonic() < until_s:
            wallet.transfer(*payment())
            count += 1
        return count

    with asyncio.Runner() as runner:
        for line in sys.stdin:
            calls, seconds = map(int, line.split())
            started_s = time.monotonic()
            started_cpu_s = time.process_time()
            until_s = started_s + seconds
            if mode == "asyncio":
                count = runner.run(tasks(calls, until_s))
            else:
                with ThreadPoolExecutor(calls) as threads:
                    count = sum(threads.map(partial(thread, until_s), range(calls)))
            cpu_s = time.process_time() - started_cpu_s
            print(count, time.monotonic() - started_s, cpu_s, flush=True)
    wallet.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
