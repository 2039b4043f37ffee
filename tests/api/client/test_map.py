"""`map`, `history`, pools and holds in the Python client."""

import datetime as dt
import queue

import anyio
import pytest

import fleettrio
from fleettrio.testing.waiting import BOUND_S
from tests.support.e2e.calls import call, inbox, take
from tests.support.e2e.clients import collect
from tests.support.e2e.responders import new_agent, responding


def test_results_are_in_input_order(host, background, connect):
    client, worker = connect(host), connect(host)
    future = background(collect, client.map(worker.address, ["a", b"b", "c"]))
    for task in reversed([worker.receive(BOUND_S) for _ in range(3)]):
        task.reply(task.text * 2)
    assert [reply.text for reply in future.result(BOUND_S)] == ["aa", "bb", "cc"]
    assert client.receive(0) is None


@pytest.mark.parametrize("return_exceptions", [False, True])
def test_failed_item_does_not_affect_the_others(host, connect, return_exceptions):
    name, worker = new_agent(host)
    with responding(host, worker):
        results = connect(host).map(name, ["a", "", "\udc00", "d"], return_exceptions=return_exceptions)
        assert next(results).text == "A"
        for reason in ("empty", "bad-request"):
            if return_exceptions:
                assert next(results).reason == reason
            else:
                with pytest.raises(fleettrio.CallFailed) as raised:
                    next(results)
                assert raised.value.reason == reason
        assert [reply.text for reply in collect(results)] == ["D"]


def test_pool_shares_the_items(host, connect, form):
    workers = [new_agent(host, role=f"pool-{form}")[1] for _ in range(2)]
    client = connect(host)
    with responding(host, workers[0]) as first, responding(host, workers[1]) as second:
        replies = collect(client.map(f"role:pool-{form}", map(str, range(20)), any=True))
        assert client.request(f"role:pool-{form}", "one more", any=True).text == "ONE MORE"
    assert ([reply.text for reply in replies], len(first) + len(second)) == ([*map(str, range(20))], 21)


def test_timeout_and_repeating_with_the_same_key(host, connect):
    client, (name, worker) = connect(host), new_agent(host)
    errors = collect(client.map(name, ["a", "b"], timeout_s=0, key="k", return_exceptions=True))
    assert [type(error) for error in errors] == [fleettrio.ReplyTimeout] * 2
    with responding(host, worker) as received:
        assert client.wait(errors[0].id).text == "A"
        replies = collect(client.map(name, ["a", "b"], key="k"))
    assert ([reply.text for reply in replies], replies[0].redelivered) == (["A", "B"], True)
    assert list(received) == [error.id for error in errors]


async def test_cancelled_step_loses_nothing(host, new_token):
    name, worker = new_agent(host)
    async with fleettrio.connect_async(home=host.env["FLEETTRIO_HOME"], token=new_token(host)) as client:
        results = client.map(name, ["a"])
        while not inbox(host, worker):
            with anyio.move_on_after(0.05):
                await anext(results)
        (task,) = take(host, worker)
        call(host, "reply", worker, re=task.msg_id, body=b"done")
        assert [reply.text async for reply in results] == ["done"]
    assert inbox(host, worker) == []


def test_question_goes_to_the_handler(host, background, connect, form):
    client, worker = connect(host), connect(host)
    future = background(collect, client.map(worker.address, ["a"], on_question=lambda question: question.reply("yes")))
    task = worker.receive(BOUND_S)
    while True:
        try:
            task.reply(worker.ask(client.address, "sure?").text)
            break
        except fleettrio.MessageFailed as error:  # the task can arrive before its sender has begun to wait
            if error.reason != "no-waiter":
                raise
    assert [reply.text for reply in future.result(BOUND_S)] == ["yes"]


@pytest.mark.parametrize("method", ["request", "map"])
def test_hold_is_reported_once(host, background, connect, method):
    client, (name, worker), holds = connect(host), new_agent(host), queue.Queue()
    call(host, "pause", target=name)
    with responding(host, worker):
        if method == "map":
            future = background(next, client.map(name, ["a"], on_hold=holds.put))
        else:
            future = background(client.request, name, "a", on_hold=holds.put)
        hold = holds.get(timeout=BOUND_S)
        call(host, "resume", target=name)
        assert (hold.state, hold.reason, future.result(BOUND_S).text, holds.qsize()) == ("held", "paused", "A", 0)


def test_hold_is_logged_by_default(host, connect, caplog):
    name, _ = new_agent(host)
    call(host, "pause", target=name)
    with pytest.raises(fleettrio.ReplyTimeout) as raised:
        connect(host).request(name, "a", timeout_s=0)
    timeout = raised.value
    assert timeout.deliveries[0].reason == "paused"
    assert [record.args[0] for record in caplog.records] == [timeout.deliveries[0].short]


def test_history(host, connect):
    client, (name, worker) = connect(host), new_agent(host)
    with responding(host, worker):
        first, _ = (client.request(name, text) for text in ("needle", "hay"))

    def texts(*agent, **filters):
        return [message.text for message in client.history(*agent, **filters)]

    assert texts() == texts(name, limit=None) == ["needle", "NEEDLE", "hay", "HAY"]
    assert texts(search="Needle") == texts(trace=first.trace_id) == ["needle", "NEEDLE"]
    assert texts(limit=1) == ["HAY"]
    assert texts(since=dt.datetime.now(dt.UTC) + dt.timedelta(hours=1)) == connect(host).history() == []
