"""`send --lines --wait` with full inboxes, crashes and no broker."""

import re
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT, FAILPOINT_VARIABLE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.batches import by_line, ended, ndjson, reply, running, texts
from tests.support.e2e.calls import inbox, take
from tests.support.e2e.clients import open_client
from tests.support.e2e.responders import new_agent, responding


@pytest.fixture
def alpha(fleet):
    return fleet["alpha"]


@pytest.fixture
def lead(alpha):
    return new_agent(alpha, "lead")[1]


@pytest.mark.release
def test_batch_larger_than_an_inbox(alpha, lead):
    (name, worker), count = new_agent(alpha), 1_050
    lines = ndjson(*({"to": name, "text": f"job {n}"} for n in range(1, count + 1)))
    with ThreadPoolExecutor(1) as thread, open_client(alpha, worker) as client:
        thread.submit(client.serve, lambda task: task.text.upper(), prefetch=128)  # replies in groups, which costs less
        results = by_line(alpha.ok("send", "--lines", "--wait", token=lead, given=lines).out)
    assert texts(results) == {n: [f"JOB {n}"] for n in range(1, count + 1)}
    ids = [results[n]["messages"][0]["msg_id"] for n in range(1, count + 1)]
    assert texts(by_line(alpha.ok("wait", *ids, token=lead).out)) == texts(results)


@pytest.mark.release
@pytest.mark.parametrize(
    ("stop", "count"), [("kill", 300), ("stop", 100), ("R2-committed:3", 30), ("S1-recorded", 30), ("S2-written", 30)]
)
def test_batch_outlives_the_daemon(fleet, alpha, lead, stop, count):
    """The fail points end the daemon after it has stored a reply, and between storing and publishing tasks."""
    name, worker = new_agent(fleet["beta"], seen_from=alpha)
    if is_armed := stop not in ("kill", "stop"):
        alpha.stop()
        alpha.up({FAILPOINT_VARIABLE: stop})
    lines = ndjson(*({"to": f"{name}@beta", "text": f"job {n}"} for n in range(1, count + 1)))
    with (
        responding(fleet["beta"], worker) as received,
        running(alpha, lead, "send", "--lines", "--wait", given=lines) as batch,
    ):
        if is_armed:
            assert alpha.wait_end() == FAILPOINT_EXIT
        else:
            wait_until("the first task arrives", lambda: received)
            getattr(alpha, stop)()
        alpha.up()
        code, results = ended(batch)
    assert (code, texts(results)) == (0, {n: [f"JOB {n}"] for n in range(1, count + 1)})
    assert {result["messages"][0]["state"] for result in results.values()} == {"answered"}
    assert len(received) == count
    assert inbox(alpha, lead) == []


def test_reply_that_was_leased_but_not_printed_survives_a_crash(alpha, lead):
    name, worker = new_agent(alpha)
    with running(alpha, lead, "send", "--lines", "--wait", given=ndjson({"to": name, "text": "job"})) as batch:
        (task,) = take(alpha, worker)
        with alpha.client(lead) as other:
            batch.send_signal(signal.SIGSTOP)
            reply(alpha, worker, task, "kept")
            other.call("pull", {})  # leases the reply, unless the batch already has
            assert [view.state for view in inbox(alpha, lead)] == ["offered"]
            alpha.kill()
        alpha.up()
        batch.send_signal(signal.SIGCONT)
        code, results = ended(batch)
    assert (code, texts(results), inbox(alpha, lead)) == (0, {1: ["kept"]}, [])


def test_batch_that_starts_offline_fails_fast_unless_a_line_is_queued(fleet, alpha, lead):
    name, worker = new_agent(fleet["beta"], seen_from=alpha)
    lines = ndjson({"to": name, "text": "plain"}, {"to": name, "text": "queued", "queue": True})
    settings = alpha.paths.config_file.read_text()
    alpha.stop()
    closed = socket.socket()
    try:
        closed.bind(("127.0.0.1", 0))
        alpha.paths.config_file.write_text(re.sub(r"(amqps?://[^:]+):\d+", rf"\1:{closed.getsockname()[1]}", settings))
        alpha.up(broker=("connecting",))
        stored = alpha.ok("send", name, "single", "--queue", token=lead)
        done = alpha.cli("send", "--lines", "--wait", "--timeout", "1", token=lead, given=lines)
    finally:
        alpha.stop()
        closed.close()
        alpha.paths.config_file.write_text(settings)
        alpha.up()
    (waiting,) = by_line(done.out)[2]["messages"]
    assert (done.code, waiting["state"], "queued" in stored.text) == (8, "queued", True)
    with responding(fleet["beta"], worker) as received:
        assert texts(by_line(alpha.ok("wait", waiting["msg_id"], token=lead).out)) == {1: ["QUEUED"]}
    assert list(received.values()) == ["single", "queued"]
