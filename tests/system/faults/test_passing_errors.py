"""One unexpected error costs a restart of its process, and no operator is needed."""

import asyncio
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

import aiohttp
import pytest

from infra.fail_stop import ABORTING
from tests.system.bank import ACCOUNTS, RETRY_S, STALL_S_MAX, Bank, open_accounts, read_model
from tests.system.embedded_stack import Stack
from tests.system.journaled import Journaled, check_branches, check_reported

pytestmark = [pytest.mark.server, pytest.mark.faults]

INJECTOR: Final = Path(__file__).with_name("injector")
PARTITIONS: Final = 2
CLIENTS: Final = 8
ERRORS: Final = (
    ("1-writer.mark", "writer"),
    ("0-reader.mark", "reader"),
    ("turn", "proxy"),
    ("snapshot", "writer"),
)
"""Each site of the injector, and the process that meets its error."""


@pytest.mark.nightly
def test_up_repeats_its_own_checks_after_an_error(stack: Stack, tmp_path: Path) -> None:
    (tmp_path / "_finalize_upgrade").touch()
    (tmp_path / "_look_at_backup").touch()
    stack.configure(PYTHONPATH=str(INJECTOR), INJECTOR=str(tmp_path)).start()
    stack.await_output("backed up to")
    stack.stop()
    assert stack.errors().count("MemoryError: injected") == 2


async def read_all_accounts(session: aiohttp.ClientSession, url: str) -> None:
    """Read the accounts of both partitions. Retry each until it is served."""
    for account_id in ACCOUNTS:
        while True:
            with suppress(aiohttp.ClientError, ConnectionError):
                async with session.get(f"{url}/wallet/accounts/{account_id}") as response:
                    if response.status == 200:
                        break
            await asyncio.sleep(RETRY_S)


async def test_payments_and_reads_resume_after_one_error_in_any_service(
    stack: Stack, tmp_path: Path
) -> None:
    stack.configure(
        EWALLET_PARTITIONS=str(PARTITIONS),
        EWALLET_SNAPSHOT_EVENTS="20",
        PYTHONPATH=str(INJECTOR),
        INJECTOR=str(tmp_path),
    )
    stack.plan_restarts("Error: .*injected", "(writer|reader|proxy-1) exited with code 1 ")
    bank = Bank(stack.start().url)
    await open_accounts(stack.url)
    async with aiohttp.ClientSession() as session:
        async with asyncio.TaskGroup() as clients:
            for number in range(CLIENTS):
                clients.create_task(bank.run_client(session, number))
            for site, role in ERRORS:
                victim = stack.pids(role)
                (tmp_path / site).touch()
                async with asyncio.timeout(STALL_S_MAX):
                    while stack.pids(role) in (victim, []):
                        await read_all_accounts(session, stack.url)
                        await asyncio.sleep(RETRY_S)
                    await read_all_accounts(session, stack.url)
                    await bank.reach(len(bank.reported) + 4 * CLIENTS)
            bank.is_over = True
        shown = await read_model(session, stack.url, bank)
    stack.stop()
    restarted = re.findall(r"(writer|reader|proxy)\S* exited with code 1 ", stack.errors())
    assert restarted == [role for _, role in ERRORS]
    logs = "".join(log.read_text() for log in stack.data.glob("logs/*"))
    assert logs.count(ABORTING) == len(ERRORS)
    journaled = Journaled([stack.events(partition) for partition in range(PARTITIONS)])
    check_branches(journaled)
    check_reported(journaled, bank, shown)

    # Had this test not planned the restarts, they would have failed it.
    with pytest.raises(AssertionError, match="Unplanned"):
        Stack(stack.data).end()
