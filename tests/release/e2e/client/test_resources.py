"""The connections and the memory that the Python client keeps."""

import contextlib
import gc
import itertools
import tracemalloc

import psutil
import pytest

import fleettrio
from fleettrio.client.batch import WINDOW
from fleettrio.limits import MAX_ROOM
from fleettrio.testing.waiting import BOUND_S


@pytest.mark.parametrize("form", ["blocking"])
def test_threads_share_a_client_that_keeps_no_more_connections_or_memory(host, background, connect, monkeypatch):
    monkeypatch.setattr("fleettrio.client.operations._MAX_RETURNED", MAX_ROOM)
    operator, worker = connect(host, host.operator_token), connect(host)
    server = background(lambda: sum(1 for message in worker.inbox() if message.reply(message.text)))

    def footprint(count):
        requests = [background(operator.request, worker.address, str(number)) for number in range(count)]
        assert [request.result(BOUND_S).text for request in requests] == [str(number) for number in range(count)]
        del requests
        gc.collect()
        return psutil.Process().num_fds(), tracemalloc.get_traced_memory()[0]

    idle_fds = psutil.Process().num_fds()
    tracemalloc.start()
    try:
        _, before = footprint(MAX_ROOM + 50)  # fills the bounded lists of recent replies
        fds, after = footprint(500)
    finally:
        tracemalloc.stop()
    worker.close()
    assert server.result(BOUND_S) == MAX_ROOM + 550
    assert fds - idle_fds <= 16
    assert after - before < 25_000


def test_call_waits_while_the_daemon_has_too_many_connections(limited_host, background, connect, new_token):
    host = limited_host(256, 256)
    token = new_token(host)
    impatient, patient = connect(host, token, reconnect_s=0), connect(host, token)
    sent = patient.send(patient.address, "hello")
    with contextlib.ExitStack() as others:
        with contextlib.suppress(fleettrio.CallFailed):
            while True:
                others.enter_context(host.client())
        polling = background(patient.receive, BOUND_S)
        with pytest.raises(fleettrio.CallFailed) as raised:
            impatient.receive(0)
        assert raised.value.reason == "busy"
    assert polling.result(BOUND_S).id == sent.id


@pytest.mark.parametrize("form", ["blocking"])
def test_endless_input_uses_one_connection_and_a_bounded_window(host, new_token, serve):
    worker, _ = serve(lambda task: task.text, prefetch=128)
    token = new_token(host)
    numbers = itertools.count()
    with fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token) as client:
        before = psutil.Process().num_fds()
        results = client.map(worker.address, map(str, numbers))
        assert [reply.text for reply in itertools.islice(results, WINDOW + 50)] == [*map(str, range(WINDOW + 50))]
        assert psutil.Process().num_fds() - before < 5
        assert next(numbers) <= 2 * WINDOW + 50
    with pytest.raises(fleettrio.ClientClosed):
        next(results)
