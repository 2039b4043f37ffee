"""A failure in the work for one agent affects only that agent."""

import os
import subprocess

import pytest
import trio

from fleettrio.config.paths import Paths
from fleettrio.daemon.agents import agent_watch, deliver, supervisor
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import StoreError
from fleettrio.panes.processes import process_of
from fleettrio.transports.base import AgentState, DeliveryOutcome
from fleettrio.transports.plugins import PluginTransport
from fleettrio.transports.steering import SteeringError, UnreadableOutput
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.runtime_host import Pane, running, until, until_stored


@pytest.mark.parametrize("step", ["open_transport_or_null", "state", "reserve", "framed_write", "deliver"])
async def test_delivery_resumes_after_an_unexpected_error(tmp_path, monkeypatch, step):
    worker, pane, failed = agent("worker", "alpha"), Pane(), trio.Event()

    def fail(*_, **__):
        failed.set()
        raise RuntimeError

    monkeypatch.setattr(supervisor, "FIRST_RETRY_S", 0.01)
    monkeypatch.setattr(supervisor, "open_transport_or_null", lambda *_, **__: pane)
    host = running("alpha", tmp_path, MemoryBroker(), [worker], deliver=False)
    async with host as shell, trio.open_nursery() as nursery:
        task = supervisor.AgentTask(worker, shell.executor, Inheritance(Paths(*[tmp_path] * 3), {}), "")
        with monkeypatch.context() as patch:
            patch.setattr({"open_transport_or_null": supervisor, "framed_write": deliver}.get(step, pane), step, fail)
            await nursery.start(task.run, None)
            first, _ = await shell.send("worker")
            await until(failed.is_set)
        await until_stored(lambda: shell.is_state(first, "worker", "unconfirmed" if step == "deliver" else "injected"))
        if step == "deliver":
            await shell.send("worker", b"next")
        await until(lambda: pane.texts)
        task.cancel()
    assert len(pane.texts) == 1


async def test_a_process_is_watched_without_pidfd_open(monkeypatch):
    monkeypatch.delattr(os, "pidfd_open", raising=False)
    monkeypatch.setattr(agent_watch, "POLL_S", 0.01)
    child = await trio.lowlevel.open_process(["cat"], stdin=subprocess.PIPE)
    process = process_of(child.pid)
    await child.stdin.aclose()
    await agent_watch.wait_for_exit(process)
    assert not process.is_alive
    await child.wait()


async def test_a_failing_process_watcher_returns(monkeypatch):
    monkeypatch.setattr(agent_watch, "wait_for_exit", lambda _: 1 / 0)
    worker = agent("worker", "alpha", program=os.getpid(), started=process_of(os.getpid()).started)
    async with trio.open_nursery() as nursery:
        assert await nursery.start(agent_watch.watch_program, worker, None) is True


async def test_a_third_party_transport_with_missing_methods_or_invalid_results_is_contained():
    empty = PluginTransport("empty", object())
    assert await empty.state() is AgentState.UNKNOWN
    await empty.close()
    pane = Pane()
    pane.outcome = "maybe"
    assert (await PluginTransport("odd", pane).deliver(None, None)).outcome is DeliveryOutcome.UNCONFIRMED


async def test_a_third_party_transport_is_watched_and_interrupted_if_it_can_be():
    class Steerable:
        async def output(self, lines):
            return str(1 // lines)

        async def interrupt(self, is_running):
            if not is_running():
                raise SteeringError("turn-over", "")

    able, unable = PluginTransport("able", Steerable()), PluginTransport("unable", object())
    assert (await able.output(1), await unable.output(1), await able.interrupt(lambda: True)) == ("1", "", None)
    with pytest.raises(UnreadableOutput):
        await able.output(0)
    cases = (able, bool, "turn-over"), (able, None, "not-interrupted"), (unable, bool, "not-interruptible")
    for transport, is_running, reason in cases:
        with pytest.raises(SteeringError) as caught:
            await transport.interrupt(is_running)
        assert caught.value.reason == reason


def test_a_store_failure_is_not_suppressed():
    with pytest.RaisesGroup(StoreError, allow_unwrapped=True), isolated("delivery"):
        raise StoreError("the disk did not answer")
