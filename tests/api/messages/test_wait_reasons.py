"""Until a task ends, every interface shows what it waits for, and its progress."""

import contextlib
import json
import queue
from concurrent.futures import ThreadPoolExecutor

import pytest

import fleettrio
from fleettrio.daemon.methods.messages import wait
from fleettrio.errors import FAILED, WAITING
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.transports.text.frame import MARK, unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.e2e.acp import AcpAgent
from tests.support.e2e.calls import call, send, take, view, wait_state
from tests.support.e2e.delegator import Delegator
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.e2e.responders import new_agent

WORDS = "under way\n\x1b[2Jmore soon"
SHOWN = clean(WORDS)


@pytest.fixture
def worker(fleet, tmp_path):
    with contextlib.closing(Delegator(fleet["beta"], tmp_path, WORDS, seen_from=fleet["alpha"])) as worker:
        yield worker


@pytest.fixture
def lead(fleet):
    return new_agent(fleet["alpha"], "lead")[1]


@contextlib.contextmanager
def waiter(host, form, to, text, token=None):
    """Run a command that sends a task and waits for it, without a terminal."""
    if form == "wait":
        arguments = ["wait", send(host, to, text, token=token).msg_id]
    else:
        arguments = ["send", "--wait", *([to, text] if form == "send" else ["--lines"])]
    with host.popen(*arguments, token=token) as process:
        try:
            if form == "lines":
                process.stdin.write(json.dumps({"to": to, "text": text}).encode())
            process.stdin.close()
            yield process
        finally:
            process.kill()


def read_until(process, part):
    """Return standard error up to the first line that has `part`, with its wrapped lines joined."""
    text = ""
    for line in process.stderr:
        if part in (text := text + line.decode()).replace("\n  ", " "):
            return text
    raise AssertionError(text)


@pytest.mark.parametrize(("form", "is_person"), [("send", True), ("send", False), ("lines", True), ("wait", False)])
def test_a_command_prints_progress_and_pending_work_once(fleet, worker, lead, form, is_person):
    with waiter(fleet["alpha"], form, worker.address, "job", None if is_person else lead) as process:
        worker.suspend()
        before = read_until(process, worker.helper)
        worker.finish()
        after, out = process.stderr.read().decode(), process.stdout.read().decode()
        assert process.wait(BOUND_S) == 0
    assert (unframe(before), "[fleettrio " in before) == (SHOWN, not is_person)
    assert (MARK in after, worker.helper in after, out.count("under way")) == (False, False, 1)


@pytest.fixture(scope="module")
def agent(fleet, tmp_path_factory):
    agent = AcpAgent(fleet["beta"], tmp_path_factory.mktemp("agent")).started()
    yield agent
    call(fleet["beta"], "stop", target=agent.name)


@pytest.mark.parametrize("form", ["send", "lines"])
def test_a_command_says_that_the_agent_is_at_a_dialog(fleet, agent, form):
    wait_until("alpha lists it", lambda: fleet["alpha"].agent(agent.address))
    with waiter(fleet["alpha"], form, agent.address, "run make") as process:
        read_until(process, f"fleettrio peek {agent.address}")
        call(fleet["beta"], "approve", agent=agent.name, request=agent.request().request)
        assert (b"ran make" in process.stdout.read(), process.wait(BOUND_S)) == (True, 0)


@pytest.mark.parametrize("method", ["request", "map"])
def test_python_observes_each_change(fleet, worker, lead, method):
    def run():
        with fleettrio.connect(home=fleet["alpha"].env["FLEETTRIO_HOME"], token=lead) as client:
            if method == "map":
                return next(client.map(worker.address, ["job"], on_change=seen.put, timeout_s=BOUND_S))
            return client.request(worker.address, "job", on_change=seen.put, timeout_s=BOUND_S)

    seen = queue.Queue()
    with ThreadPoolExecutor(1) as thread:
        reply = thread.submit(run)
        worker.suspend()
        status = seen.get(timeout=BOUND_S)
        assert (status.wait_reason, worker.helper in status.waits_for, status.progress) == ("pending-work", True, SHOWN)
        fleet["beta"].stop()
        try:
            assert seen.get(timeout=BOUND_S).wait_reason == "offline"
        finally:
            fleet["beta"].up()
        assert seen.get(timeout=BOUND_S).wait_reason == "pending-work"
        worker.finish()
        assert reply.result().text == WORDS


def test_every_view_of_a_waiting_task(fleet, worker, lead):
    alpha, beta = fleet["alpha"], fleet["beta"]
    task = send(alpha, worker.address, token=lead).msg_id
    worker.suspend()
    waits_for = wait_until("alpha knows", lambda: view(alpha, task).waits_for)

    with (
        fleettrio.connect(home=alpha.env["FLEETTRIO_HOME"], token=lead) as client,
        pytest.raises(fleettrio.ReplyTimeout) as timeout,
    ):
        client.wait(task, timeout_s=0)
    assert (timeout.value.progress, waits_for in str(timeout.value)) == (SHOWN, True)

    done = alpha.cli("wait", task, "--timeout", "0", token=lead)
    (status,) = done.json()["messages"]
    assert (done.code, status["waits_for"], status["progress"], done.json()["replies"]) == (
        WAITING,
        waits_for,
        SHOWN,
        [],
    )

    with raw_mcp_client(alpha, lead) as client:
        client.initialize()
        for gathers in (False, True):
            result = client.call("fleet_poll", re=[task], wait_s=0, all=gathers)
            (entry,) = result["structuredContent"]["sent"]
            assert (entry["wait_reason"], entry["waits_for"], unframe(entry["progress"])) == (
                "pending-work",
                waits_for,
                SHOWN,
            )
            assert ("messages" in result["structuredContent"], entry["progress"].startswith("[fleettrio ")) == (
                False,
                True,
            )

    for host in (alpha, beta):
        text = host.ok("show", task).text
        assert (unframe(text), worker.helper in text) == (SHOWN, True)
    peeked = call(beta, "peek", agent=worker.name)
    assert (peeked.task.msg_id, peeked.task.waits_for, peeked.task.progress, peeked.turn) == (
        task,
        waits_for,
        SHOWN,
        "",
    )
    text = beta.ok("peek", worker.name, "-n", "0").text
    assert (SHOWN in unframe(text), waits_for in text) == (True, True)

    send(beta, worker.name, "another job")
    worker.wait_turn(2)
    peeked = wait_until("its turn is known", lambda: (found := call(beta, "peek", agent=worker.name)).turn and found)
    assert (peeked.task.text, [each.msg_id for each in peeked.waiting]) == ("another job", [task])


def test_a_model_is_told_whether_its_own_task_stays_open(fleet, worker):
    beta = fleet["beta"]
    send(fleet["alpha"], worker.address)
    worker.wait_turn(1)
    note = send(beta, "human@alpha", token=worker.token).msg_id  # to the sender of the task
    wait_state(beta, note, "held")
    with raw_mcp_client(beta, worker.token) as client:
        client.initialize()
        advice = [client.call("fleet_poll", re=[note], wait_s=0)["structuredContent"]]
        advice += [client.call("fleet_poll", re=[worker.delegate()], wait_s=0)["structuredContent"]]
    assert ["stays open" in each["next"] for each in advice] == [False, True]
    assert [entry["state"] for each in advice for entry in each["sent"]] == ["queued", "queued"]
    take(fleet["alpha"], None)


def test_a_model_that_does_not_wait_for_a_script_is_warned(fleet, worker):
    send(fleet["alpha"], worker.address)
    worker.wait_turn(1)
    with raw_mcp_client(fleet["beta"], worker.token) as client:
        client.initialize()
        results = [client.call("fleet_send", to=worker.helper, text="note", wants_reply=False)]
        results += [client.call("fleet_send", to=worker.helper, text="first")]
        worker.delegate()
        results += [client.call("fleet_send", to=worker.helper, text="while another is awaited")]
    assert [bool(each["structuredContent"].get("warnings")) for each in results] == [False, True, False]


def test_a_batch_does_not_count_a_cancelled_message_as_failed(fleet, lead):
    alpha = fleet["alpha"]
    task = send(alpha, new_agent(alpha)[0], token=lead).msg_id
    call(alpha, "cancel", lead, id=task)
    wait_state(alpha, task, "recalled")
    done = alpha.cli("wait", task, "f" * 8, token=lead)
    assert (done.code, "1 of 2 failed" in done.err, "1 of 2 cancelled" in done.err) == (FAILED, True, True)


def test_a_socket_wait_returns_for_a_change_only_if_asked_to(fleet, worker):
    task = send(fleet["alpha"], worker.address)
    worker.suspend()
    assert not call(fleet["alpha"], "wait", ids=[task.msg_id], changes=True).done
    with ThreadPoolExecutor() as pool:
        plain = pool.submit(call, fleet["alpha"], "wait", ids=[task.msg_id])
        assert not call(fleet["alpha"], "wait", ids=[task.msg_id], limit_s=3 * wait.CHECK_S).done
        worker.finish()
        assert plain.result().done
