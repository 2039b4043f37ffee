"""`serve` when the worker or its daemon blocks, is signalled or crashes."""

import contextlib
import itertools
import queue
import signal
import subprocess
import sys
import threading

import pytest

import fleettrio
from fleettrio.testing.hosts import end_process
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.clients import open_client, room_of

_GROUPS = itertools.count()
WORKER = """
import os, select, sys, fleettrio
def handle(task):
    print(task.text, flush=True)
    if task.text == "poison":
        os._exit(9)
    if task.text == "block":
        # Python handles a signal that arrives just before a blocking call only once that call returns.
        while not select.select([sys.stdin], [], [], 0.05)[0]:
            pass
        sys.stdin.readline()
    return task.text + "?" * task.redelivered
async def main():
    import anyio.to_thread
    async with fleettrio.connect_async() as client:
        await client.serve(lambda task: anyio.to_thread.run_sync(handle, task), prefetch=16)
if sys.argv[1] == "blocking":
    with fleettrio.connect() as client:
        client.serve(handle, prefetch=16)
else:
    import anyio
    anyio.run(main, backend=sys.argv[1])
"""


@pytest.fixture
def process(host, form, new_token):
    """Start `WORKER` as a process, always for the same agent."""
    group = f"group{next(_GROUPS)}"
    token = new_token(host, [group])
    with contextlib.ExitStack() as stack, open_client(host, token) as client:

        def start():
            pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
            env = {**host.env, "FLEETTRIO_TOKEN": token}
            child = subprocess.Popen([sys.executable, "-c", WORKER, form], env=env, text=True, **pipes)
            stack.enter_context(child)
            stack.callback(end_process, child)
            return child

        start.address, start.pool = client.address, f"group:{group}"
        yield start


def read_until(child, text):
    lines = []
    while text not in lines:
        lines.append(child.stdout.readline().strip())
        assert lines[-1], lines
    return lines


def test_running_task_outlasts_a_daemon_crash(host, caller, serve):
    started, release = queue.SimpleQueue(), threading.Event()

    def handle(task):
        started.put(task.text)
        assert task.text != "slow" or release.wait(BOUND_S)
        return task.text

    worker, _ = serve(handle, concurrency=2)
    sent = caller.send(worker.address, "slow", wants_reply=True)
    assert started.get(timeout=BOUND_S) == "slow"
    host.kill()
    host.up()
    assert caller.request(worker.address, "next").text == "next"
    release.set()
    assert caller.wait(sent.id).text == "slow"
    assert [started.get_nowait() for _ in range(started.qsize())] == ["next"]


@pytest.mark.parametrize("form", ["blocking"])
def test_tasks_behind_a_slow_one_go_to_an_idle_member(caller, serve, process):
    slow = process()
    wait_until("the worker runs", lambda: room_of(caller, process.address))
    list(caller.map(process.pool, map(str, range(40)), any=True))  # after these, it fetches ahead
    blocked, *ids = (caller.send(process.pool, body, any=True, wants_reply=True).id for body in ("block", *"abcdef"))
    read_until(slow, "block")
    other, _ = serve(lambda task: task.text, prefetch=16, groups=[process.pool.removeprefix("group:")])
    replies = [caller.wait(msg_id, timeout_s=BOUND_S) for msg_id in ids]
    assert [(reply.sender, reply.text) for reply in replies] == [(other.address, body) for body in "abcdef"]
    print(file=slow.stdin, flush=True)
    assert caller.wait(blocked).sender == process.address


@pytest.mark.release_variants
def test_sigterm_finishes_the_running_task_and_returns_the_others(host, caller, process):
    bodies = [*map(str, range(20)), "block", "a", "b", "c"]
    sent = {body: caller.send(process.address, body, wants_reply=True).id for body in bodies}
    first = process()
    read_until(first, "block")
    first.send_signal(signal.SIGTERM)
    wait_until("the worker takes no more", lambda: room_of(caller, process.address) == 0)
    assert caller.cancel(sent["a"]).state == "recalled"
    assert first.communicate("\n", BOUND_S)[0] == ""
    assert first.returncode == 0
    assert [caller.wait(sent[body], timeout_s=0).text for body in bodies[:21]] == bodies[:21]
    process()
    assert [caller.wait(sent[body]).text for body in "bc"] == ["b", "c"]  # without the mark of a redelivery


@pytest.mark.parametrize("form", ["blocking"])
def test_only_the_task_that_crashes_the_worker_is_given_up(caller, process):
    bodies = [*map(str, range(20)), "poison", "a", "b"]
    sent = {body: caller.send(process.address, body, wants_reply=True).id for body in bodies}
    crashes = 0
    while "b" not in _started(child := process()):
        crashes += 1
        assert child.wait(BOUND_S) == 9
        wait_until("the daemon has noticed", lambda: room_of(caller, process.address) == 0)
    assert crashes in (5, 6)  # the first may be blamed on a task whose result was not stored yet
    with pytest.raises(fleettrio.OutcomeUnknown) as raised:
        caller.wait(sent.pop("poison"))
    assert raised.value.reason == "deliveries"
    assert [caller.wait(msg_id).text.rstrip("?") for msg_id in sent.values()] == [*sent]


def _started(child):
    """Iterate over the tasks that a worker starts."""
    return map(str.strip, child.stdout)
