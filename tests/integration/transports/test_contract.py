"""Run the cases of `fleettrio.testing.transport_contract` against the built-in transports."""

from typing import TYPE_CHECKING

import pytest

from fleettrio.testing.herdr_bench import HerdrBench
from fleettrio.testing.herdr_server import HerdrServer
from fleettrio.testing.terminals import TmuxBench
from fleettrio.testing.transport_contract import Case, cases
from tests.integration.transports.benches import HttpBench, ProcessBench, StreamBench

if TYPE_CHECKING:
    from pathlib import Path

    from fleettrio.testing.agents.room import TmuxRoom


@pytest.mark.parametrize("case", cases(TmuxBench), ids=str)
async def test_tmux(case: Case, room: TmuxRoom) -> None:
    await case.run(TmuxBench(room))


@pytest.mark.parametrize("case", cases(ProcessBench), ids=str)
async def test_process(case: Case, tmp_path: Path) -> None:
    bench = ProcessBench(tmp_path)
    try:
        await case.run(bench)
    finally:
        for agent in bench.agents:
            agent.end()


@pytest.mark.parametrize("case", cases(StreamBench), ids=str)
async def test_stream(case: Case, tmp_path: Path) -> None:
    bench = StreamBench(tmp_path)
    try:
        await case.run(bench)
    finally:
        for agent in bench.agents:
            await agent.end()


@pytest.mark.parametrize("case", cases(HttpBench), ids=str)
async def test_http(case: Case) -> None:
    bench = HttpBench()
    try:
        await case.run(bench)
    finally:
        for server in bench.servers:
            server.close()


@pytest.mark.parametrize("case", cases(HerdrBench), ids=str)
async def test_herdr(case: Case) -> None:
    with HerdrServer() as server:
        await case.run(HerdrBench(server))
