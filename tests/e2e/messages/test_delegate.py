"""Delegating a task and receiving its reply, immediately or after the daemons and the broker have restarted."""

import hashlib
import json
import shlex
import sys
from pathlib import Path
from typing import Any

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Outcome
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.e2e.calls import attach, take_ids, wait_injected
from tests.support.e2e.workers import TASK, Worker, attach_fake_agent, tcp_sockets

SECOND_TASK = TASK + "\nand once more"
"""A different body: the loop guard holds a body that one agent sends to another three times within minutes."""


@pytest.fixture(scope="module")
def worker(fleet: Fleet, room: TmuxRoom) -> Worker:
    worker = Worker(room, fleet["beta"])
    wait_until("alpha sees the worker", lambda: fleet["alpha"].agent("worker@beta"))
    return worker


@pytest.fixture(scope="module")
def lead(fleet: Fleet) -> str:
    return attach(fleet["alpha"], "lead")


def _assert_answer(answer: str, read: dict[str, Any], body: str) -> None:
    """Assert that the worker read exactly `body`, and that the reply contains the random number that it logged."""
    assert read["sha256"] == hashlib.sha256(body.encode()).hexdigest()
    assert read["sha256"] in answer
    assert str(read["number"]) in answer


def _short_id(done: Outcome) -> str:
    """Return the short message id that `send --wait` printed before waiting."""
    return done.err.split(" to worker", 1)[0].split()[-1]


def test_send_wait_prints_worker_reply(fleet: Fleet, worker: Worker, lead: str) -> None:
    done = fleet["alpha"].cli("send", "worker@beta", "--wait", "--timeout", "90", given=TASK.encode(), token=lead)
    assert done.code == 0, done.err
    _assert_answer(done.text, worker.wait_event("read", _short_id(done)), TASK)


def test_multiline_body_is_sanitised_and_delivered_as_one_turn(fleet: Fleet, room: TmuxRoom) -> None:
    scribe = attach_fake_agent(room, fleet["beta"], "scribe")
    wait_until("alpha sees the scribe", lambda: fleet["alpha"].agent("scribe@beta"))
    body = TASK + "\x1b[31m\u202egone"
    done = fleet["alpha"].ok("send", "scribe@beta", "--wait=delivered", given=body.encode())
    assert "delivered" in done.text
    assert [unframe(turn) for turn in scribe.turns()] == [clean(body)]


WORKER_COMMAND = """
import hashlib, os, subprocess, sys, time
from pathlib import Path
text = sys.stdin.read()
while Path(sys.argv[1]).exists():
    time.sleep(0.02)
answer = f"{os.getpid()} read {len(text)}"
subprocess.run([sys.executable, "-P", "-m", "fleettrio", "reply", os.environ["FLEETTRIO_MSG_ID"], answer], check=True)
"""


def test_send_lines_preserves_order_and_skips_invalid_lines(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    token = attach(beta, "reader")
    wait_until("alpha sees the reader", lambda: alpha.agent("reader@beta"))
    valid = [json.dumps({"to": "reader@beta", "text": f"number {number}", "key": str(number)}) for number in range(300)]
    lines = [*valid[:7], "no JSON", *valid[7:], json.dumps({"to": "nobody", "text": "undeliverable"})]
    done = alpha.cli("send", "--lines", given="\n".join(lines).encode())
    results = [json.loads(line) for line in done.text.splitlines()]
    assert done.code == 3
    assert [result["line"] for result in results] == list(range(1, 303))
    assert {result["line"]: result["error"]["reason"] for result in results if "error" in result} == {
        8: "bad-line",
        302: "no-such-recipient",
    }
    ids = [result["messages"][0]["msg_id"] for result in results if "error" not in result]
    assert take_ids(beta, token, len(valid)) == ids
    again = alpha.ok("send", "--lines", given=valid[0].encode()).json()
    assert again["messages"][0]["msg_id"] == ids[0], "a repeated key must return the original message"


def test_command_worker_keeps_identity_across_daemon_restart(tmp_path: Path) -> None:
    """A command has no terminal to identify it, so the daemon gives its process an identity that survives restarts."""
    with Fleet(None, "solo") as fleet:
        solo, hold = fleet["solo"], tmp_path / "hold"
        lead = attach(solo, "lead")
        program = tmp_path / "worker.py"
        program.write_text(WORKER_COMMAND)
        solo.ok("attach", "--name", "worker", "--command", shlex.join([sys.executable, str(program), str(hold)]))
        done = solo.cli("send", "worker", "count this", "--wait", "--timeout", "90", token=lead)
        assert done.code == 0, done.err
        assert " read " in done.text

        hold.touch()
        done = solo.cli("send", "worker", "and this", "--wait", "--timeout", "1", token=lead)
        assert done.code == 6, done.err
        wait_injected(solo, _short_id(done))
        solo.kill()
        solo.up()
        hold.unlink()
        assert " read " in solo.ok("inbox", "--take", "--wait", "50", token=lead).text


@pytest.mark.release
@pytest.mark.needs_rabbitmq("kills the node")
def test_late_reply_survives_restart_of_daemons_and_broker(
    fleet: Fleet, broker: BrokerNode, worker: Worker, lead: str
) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    worker.hold()
    done = alpha.cli("send", "worker@beta", "--wait", "--timeout", "1", given=SECOND_TASK.encode(), token=lead)
    assert done.code == 6
    read = worker.wait_event("read", _short_id(done))
    alpha.kill()
    worker.release()
    worker.wait_event("answered", _short_id(done))
    beta.stop()
    broker.kill()
    broker.start()
    alpha.up()
    pulled = alpha.ok("inbox", "--take", "--wait", "50", token=lead)
    _assert_answer(pulled.text, read, SECOND_TASK)
    assert alpha.ok("inbox", "--take", token=lead).text == "", "a reply must be delivered only once"
    beta.up()
    shown = alpha.ok("show", _short_id(done), "--json", token=lead).json()["messages"][0]
    assert (shown["state"], shown["exit_code"]) == ("answered", 0)


def test_delegation_without_broker_opens_no_tcp_socket(room: TmuxRoom) -> None:
    with Fleet(None, "solo", env=room.env) as fleet:
        solo = fleet["solo"]
        lead, worker = attach(solo, "lead"), Worker(room, solo)
        done = solo.cli("send", "worker", "--wait", "--timeout", "90", given=TASK.encode(), token=lead)
        assert done.code == 0, done.err
        _assert_answer(done.text, worker.wait_event("read", _short_id(done)), TASK)
        assert tcp_sockets(solo.pid) == []

        worker.hold()
        done = solo.cli("send", "worker", "--wait", "--timeout", "1", given=SECOND_TASK.encode(), token=lead)
        assert done.code == 6
        read = worker.wait_event("read", _short_id(done))
        wait_injected(solo, _short_id(done))
        solo.kill()
        worker.release()
        solo.up()
        worker.wait_event("answered", _short_id(done))
        _assert_answer(solo.ok("inbox", "--take", "--wait", "50", token=lead).text, read, SECOND_TASK)
        assert tcp_sockets(solo.pid) == []
