"""Clean-up after a failed or interrupted benchmark run."""

import os
import pathlib
import signal
import sys
import threading
import types
from collections.abc import Iterator

import pytest
import trio
import trio.testing

from fleettrio.bench import BENCHMARKS
from fleettrio.bench.context import Context
from fleettrio.bench.main import run_bench
from fleettrio.bench.results import Row
from fleettrio.errors import FleetTrioError
from fleettrio.testing.stopping import run_until_stopped, stopped_by_signals


@pytest.fixture
def failing(monkeypatch: pytest.MonkeyPatch) -> str:
    """Register a benchmark that always fails and return its name."""

    class Failing(types.ModuleType):
        @staticmethod
        def measure(_context: Context) -> Iterator[Row]:
            yield from ()
            raise FleetTrioError("it cannot run here")

    monkeypatch.setitem(sys.modules, "failing_benchmark", Failing("failing_benchmark"))
    monkeypatch.setitem(BENCHMARKS, "failing", "failing_benchmark")
    return "failing"


def test_failed_run_neither_creates_nor_changes_json_file(tmp_path: pathlib.Path, failing: str) -> None:
    new, earlier = tmp_path / "new.json", tmp_path / "earlier.json"
    earlier.write_text("{}", "utf-8")
    for file in (new, earlier):
        with pytest.raises(FleetTrioError, match="cannot run here"):
            run_bench([failing], rounds=1, json=file)
    assert not new.exists()
    assert earlier.read_text("utf-8") == "{}"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_lets_trio_tasks_clean_up(number: signal.Signals) -> None:
    ended: list[str] = []

    async def run_forever() -> None:
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.lowlevel.checkpoint()
            ended.append("in order")

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_forever)
            await trio.testing.wait_all_tasks_blocked()
            threading.Thread(target=os.kill, args=(os.getpid(), number)).start()

    with stopped_by_signals(), pytest.raises(KeyboardInterrupt):
        run_until_stopped(main)
    assert ended == ["in order"]


def test_error_under_trio_propagates_unwrapped() -> None:
    async def main() -> None:
        async with trio.open_nursery():
            raise FleetTrioError("the counts do not match")

    with pytest.raises(FleetTrioError, match="the counts do not match"):
        run_until_stopped(main)
