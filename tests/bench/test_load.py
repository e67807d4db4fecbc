"""The results that are read from wrk's output."""

import asyncio
import shutil
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bench.loads.wrk import LoadResult, parse_wrk, run_wrk
from bench.settings import BenchError
from tests.support.platforms import needs_linux

OUTPUT = """\
Running 8s test @ http://127.0.0.1:8080
  1 threads and 64 connections
  11002 requests in 2.00s, 3.10MB read
RESULT requests=11002 duration_us=2000000 p50_us=5100 p99_us=9300 rejected={} \
connect=0 read={} write=0 timeout={} bytes=3100000
"""


def test_the_result_line_gives_speed_and_latencies() -> None:
    result = parse_wrk(OUTPUT.format(0, 0, 0), 44_008)
    assert result.requests == 11_002
    assert result.per_second == 5_501
    assert (result.p50_us, result.p99_us) == (5_100, 9_300)
    assert (result.failures, result.first_rejection) == (0, "")
    assert result.wrk_cpu_us == 44_008
    assert (result.http_bytes, result.moved_minor) == (3_100_000, None)


@pytest.mark.parametrize("counts", [(3, 0, 0), (0, 3, 0), (0, 0, 3), (1, 1, 1)])
def test_every_kind_of_failure_counts(counts: tuple[int, int, int]) -> None:
    assert parse_wrk(OUTPUT.format(*counts), 0).failures == 3


def test_the_first_rejection_is_kept() -> None:
    output = OUTPUT.format(1, 0, 0) + 'REJECTION 422 {"code":"insufficient_funds"}\n'
    assert parse_wrk(output, 0).first_rejection == '422 {"code":"insufficient_funds"}'


def test_output_without_a_result_is_an_error_that_shows_it() -> None:
    with pytest.raises(BenchError, match="unable to connect"):
        parse_wrk("unable to connect to 127.0.0.1:1 Connection refused", 0)


@needs_linux("the number of its monotonic clock")
@pytest.mark.skipif(shutil.which("wrk") is None, reason="wrk is not installed")
def test_a_load_that_drains_abandons_no_request(tmp_path: Path) -> None:
    accounts = tmp_path / "accounts.txt"
    accounts.write_text("ann bob\n")
    received = []

    async def respond_slowly(request: web.BaseRequest) -> web.Response:
        received.append(request.path)
        await asyncio.sleep(0.15)
        return web.Response(status=201)

    async def load() -> LoadResult:
        async with RawTestServer(respond_slowly) as server:
            url = str(server.make_url("/"))
            return await asyncio.to_thread(
                run_wrk, url, accounts, ["transfer"], connections=4, seconds=0.2, drains=True
            )

    result = asyncio.run(load())
    assert result.failures == 0
    assert result.requests == len(received) >= 4
