"""`serve` against a real daemon, with the blocking client and the async one on asyncio and Trio."""

import asyncio
import collections
import queue
import signal
import sys
import threading
import types

import anyio
import anyio.to_thread
import pytest

import fleettrio
from fleettrio.client.worker import handling
from fleettrio.testing.waiting import BOUND_S, wait_until
from tests.support.e2e.calls import view
from tests.support.e2e.clients import open_client, room_of


def test_batch_is_shared_and_each_task_runs_once(caller, serve, form):
    calls = collections.Counter()

    def handle(task):
        calls[task.text] += 1
        return task.body.upper()

    workers = [serve(handle, prefetch=16, groups=[f"shared-{form}"]) for _ in range(2)]
    bodies = [f"task {number}" for number in range(150)]
    replies = list(caller.map(f"group:shared-{form}", bodies, any=True, timeout_s=BOUND_S))
    assert [reply.text for reply in replies] == [body.upper() for body in bodies]
    assert calls == collections.Counter(bodies)
    assert {reply.sender for reply in replies} == {client.address for client, _ in workers}
    assert caller.receive(0) is None
    for client, served in workers:
        client.close()
        assert served.result(BOUND_S) is None
        wait_until("the room is withdrawn", lambda client=client: room_of(caller, client.address) == 0)


def test_default_room_grows_with_quick_tasks_and_shrinks_during_a_slow_one(caller, serve, background):
    release = threading.Event()
    worker, _ = serve(lambda task: str(task.text != "slow" or release.wait(BOUND_S)))
    for number in range(500):
        caller.request(worker.address, str(number), timeout_s=BOUND_S)
        if room_of(caller, worker.address) > 1:
            break
    else:
        pytest.fail("the room did not grow")
    slow = background(caller.request, worker.address, "slow")
    wait_until("it shrinks", lambda: room_of(caller, worker.address) == 1)
    release.set()
    assert slow.result(BOUND_S).text == "True"


def test_pool_fills_every_handler(caller, serve, form):
    together = threading.Barrier(3, timeout=BOUND_S)
    serve(lambda _: str(together.wait()), concurrency=3, groups=[f"filled-{form}"])
    replies = caller.map(f"group:filled-{form}", ["a", "b", "c"], any=True, timeout_s=BOUND_S)
    assert sorted(reply.text for reply in replies) == ["0", "1", "2"]


def test_result_that_is_no_reply_fails_the_task(caller, serve):
    results = {"none": None, "blank": " ", "number": 5, "surrogate": "\ud800", "large": "x" * 300_000}
    results |= {"huge": "x" * 3_000_000, "good": "done"}

    def handle(task):
        return results[task.text]

    worker, _ = serve(handle, prefetch=8)
    missing, *failed, good = caller.map(
        worker.address, ["missing", *results], return_exceptions=True, timeout_s=BOUND_S
    )
    assert {error.reason for error in (missing, *failed)} == {"worker-failed"}
    assert missing.deliveries[0].detail == "KeyError: 'missing'"
    assert good.text == "done"


def test_exit_in_a_handler_fails_only_its_task(caller, serve):
    codes = {"text": "cannot go on", "zero": 0}
    worker, _ = serve(lambda task: sys.exit(codes[task.text]) if task.text in codes else "done")
    *failed, good = caller.map(worker.address, [*codes, "good"], return_exceptions=True, timeout_s=BOUND_S)
    assert ([error.reason for error in failed], good.text) == (["worker-failed"] * 2, "done")
    assert codes["text"] in failed[0].deliveries[0].detail


def test_exit_in_a_signal_handler_is_no_failure_of_the_task():
    before = signal.signal(signal.SIGUSR2, lambda *_: sys.exit())
    try:
        with pytest.raises(SystemExit), handling(types.SimpleNamespace(msg_id="task")):
            signal.raise_signal(signal.SIGUSR2)
    finally:
        signal.signal(signal.SIGUSR2, before)


@pytest.mark.parametrize("form", ["asyncio"])
def test_unusual_exceptions_fail_only_their_task(host, caller, background, connect):
    class Unprintable(Exception):
        __str__ = None

    async def handle(task):
        if task.text == "cancelled":
            (child := asyncio.create_task(asyncio.sleep(BOUND_S))).cancel()
            await child
        if task.text == "group":
            raise ExceptionGroup("outer", [ValueError("\x1b[31ma"), ExceptionGroup("inner", [Unprintable()])])
        return task.text

    worker = connect(host)
    background(worker.serve, handle)
    *failed, good = caller.map(worker.address, ["cancelled", "group", "x"], return_exceptions=True, timeout_s=BOUND_S)
    assert ([error.reason for error in failed], good.text) == (["worker-failed"] * 2, "x")
    assert failed[1].deliveries[0].detail == "ValueError: a; Unprintable"


@pytest.mark.parametrize("form", ["blocking"])
def test_question_gets_one_answer_whatever_the_handler_does(caller, serve, caplog):
    def handle(question):
        if question.text == "own":
            question.reply("own")
        return "x" * 300_000

    worker, _ = serve(handle)
    assert caller.ask(worker.address, "own", timeout_s=BOUND_S).text == "own"
    assert caller.ask(worker.address, "large", timeout_s=BOUND_S).text.startswith("error: ")
    assert caplog.records == []


def test_idle_worker_ends_when_its_agent_is_removed(host, serve):
    worker, served = serve(str)
    host.ok("stop", worker.address)
    with pytest.raises(fleettrio.NoIdentity):
        served.result(BOUND_S)


def test_operator_cannot_serve(host, caller):
    sent = caller.send("human", "Please approve.", wants_reply=True)
    with open_client(host, host.operator_token) as operator:
        with pytest.raises(fleettrio.CallFailed) as raised:
            operator.serve(lambda _: sys.exit("it got a message"))
        message = operator.receive(BOUND_S)
        message.ack()
    assert (raised.value.reason, message.id, message.redelivered) == ("usage", sent.id, False)


def test_questions_are_answered_and_other_messages_acknowledged(host, caller, serve):
    seen = queue.SimpleQueue()

    def handle(message):
        seen.put(message.text)
        return str(1 / int(message.text))

    worker, _ = serve(handle)
    assert caller.ask(worker.address, "4").text == "0.25"
    assert caller.ask(worker.address, "0").text.startswith("error: ZeroDivisionError")
    thanks = caller.request(worker.address, "2").reply("3")
    note = caller.send(worker.address, "5", wants_reply=False)
    wait_until("both are acknowledged", lambda: {view(host, one.id).state for one in (thanks, note)} == {"drained"})
    assert [seen.get_nowait() for _ in range(seen.qsize())] == ["4", "0", "2", "5"]
    assert caller.receive(0) is None


@pytest.mark.parametrize("form", ["blocking"])
def test_handler_can_reply_fail_acknowledge_and_send_requests(host, caller, serve):
    def handle(task):
        actions = {"reply": lambda: task.reply("own"), "fail": lambda: task.fail("own"), "ack": task.ack}
        if task.text == "request":
            return worker.request(helper.address, "x").text
        actions[task.text]()
        return "returned"

    (worker, _), (helper, _) = serve(handle, concurrency=2), serve(lambda _: "helped")
    replied, failed, *others = caller.map(
        worker.address, ["reply", "fail", "ack", "request"], return_exceptions=True, timeout_s=BOUND_S
    )
    assert (failed.reason, failed.deliveries[0].detail) == ("worker-failed", "own")
    assert [reply.text for reply in (replied, *others)] == ["own", "returned", "helped"]
    assert caller.request(worker.address, "ack").text == "returned"
    assert caller.receive(0) is None


@pytest.mark.parametrize("form", ["blocking"])
def test_running_tasks_can_be_seen_but_not_interrupted(host, caller, serve):
    release = threading.Event()
    worker, _ = serve(lambda _: str(release.wait(BOUND_S)), concurrency=2)
    ids = [caller.send(worker.address, body, wants_reply=True).id for body in "ab"]
    with open_client(host, host.operator_token) as operator:
        wait_until("it works", lambda: (seen := operator.peek(worker.address)).waiting and seen.status == "working")
        peeked = operator.peek(worker.address)
        assert [task.text for task in (peeked.task, *peeked.waiting)] == ["a", "b"]
        for interrupt in (lambda: operator.interrupt(worker.address), lambda: caller.cancel(ids[0], interrupt=True)):
            with pytest.raises(fleettrio.CallFailed) as raised:
                interrupt()
            assert raised.value.reason == "not-interruptible"
        release.set()
        assert [caller.wait(msg_id).text for msg_id in ids] == ["True"] * 2
        wait_until("it is idle", lambda: operator.peek(worker.address).status == "idle")


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_cancellation_keeps_finished_results(host, caller, new_token, backend):
    token = new_token(host)

    async def main():
        async with fleettrio.connect_async(home=host.env["FLEETTRIO_HOME"], token=token) as client:
            sent = [caller.send(client.address, body, wants_reply=True).id for body in ("a", "b", "c", "stop", "d")]

            async def handle(task):
                if task.text == "stop":
                    scope.cancel()
                    await anyio.sleep_forever()
                return task.text

            with anyio.CancelScope() as scope:
                await client.serve(handle, prefetch=8)
            return sent

    sent = anyio.run(main, backend=backend)
    assert [caller.wait(msg_id, timeout_s=0).text for msg_id in sent[:3]] == ["a", "b", "c"]
    with open_client(host, token) as client:
        left = {message.text: message.redelivered for message in (client.receive(BOUND_S), client.receive(BOUND_S))}
    assert left == {"stop": True, "d": False}


def test_closing_the_event_loop_does_not_fail_the_running_task(host, caller, new_token):
    token = new_token(host)

    async def serve(started):
        async with fleettrio.connect_async(home=host.env["FLEETTRIO_HOME"], token=token) as client:
            caller.send(client.address, "long", wants_reply=True)
            await client.serve(lambda _: started.set() or anyio.sleep_forever())

    async def main():
        serving = asyncio.create_task(serve(started := asyncio.Event()))
        await started.wait()
        return serving

    assert asyncio.run(main()).cancelled()
    with open_client(host, token) as client:
        assert client.receive(BOUND_S).redelivered


def test_interrupt_in_the_handler_stops_the_worker(host, caller, new_token):
    def handle(task):
        if task.text == "stop":
            raise KeyboardInterrupt
        return task.text

    before = signal.getsignal(signal.SIGTERM)
    with open_client(host, new_token(host)) as client:
        done, _ = (caller.send(client.address, body, wants_reply=True) for body in ("done", "stop"))
        with pytest.raises(KeyboardInterrupt):
            client.serve(handle, prefetch=8)
        assert caller.wait(done.id, timeout_s=0).text == "done"
        assert client.receive(BOUND_S).redelivered
    assert signal.getsignal(signal.SIGTERM) is before


def test_unusable_arguments_and_identities_are_refused(host, caller):
    async def handle(task):
        return task.text

    for arguments in [(0, 1), (1, 0), (5, 64)]:
        with pytest.raises(ValueError, match="256"):
            caller.serve(str, *arguments)
    with pytest.raises(TypeError):
        caller.serve(handle)
    token = host.ok("attach", "--name", "pushed", "--command", "cat", "--json").json()["token"]
    with open_client(host, token) as pushed, pytest.raises(fleettrio.CallFailed) as raised:
        pushed.serve(str)
    assert raised.value.reason == "usage"


@pytest.mark.parametrize("form", ["blocking"])
def test_map_that_stops_early_has_acknowledged_only_what_it_yielded(host, serve, new_token):
    worker, _ = serve(lambda task: task.text, prefetch=16)
    token = new_token(host)
    with open_client(host, token) as client:
        results = client.map(worker.address, [*"abcdef"])
        assert [next(results).text for _ in range(3)] == [*"abc"]
    with open_client(host, token) as client:
        assert [client.receive(BOUND_S).text for _ in range(3)] == [*"def"]
        assert client.receive(0) is None
