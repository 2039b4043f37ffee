"""Questions from a worker in a pane to its lead on another host, with real daemons and a real broker."""

import dataclasses
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.schema.asks import Answer
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import attach, inbox, wait_state
from tests.support.e2e.workers import attach_fake_agent

QUESTION_ID = re.compile(r"\(([0-9a-f]{8})\b(?s:.*?)fleettrio answer \1\b")


@dataclasses.dataclass
class Asker:
    """The worker that asks: a fake agent in a pane on beta, and its token."""

    agent: StandIn
    token: str


@dataclasses.dataclass
class BackgroundCommand:
    """A background command whose output is redirected to files."""

    process: subprocess.Popen[bytes]
    out: Path
    err: Path

    def text(self) -> str:
        return self.out.read_text()

    def wait(self) -> int:
        try:
            return self.process.wait(BOUND_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            raise


@pytest.fixture(scope="module")
def asker(fleet: Fleet, room: TmuxRoom) -> Asker:
    agent = attach_fake_agent(room, fleet["beta"], "asker")
    wait_until("alpha sees the asker", lambda: fleet["alpha"].agent("asker@beta"))
    token = fleet["beta"].ok("token", "create", "--name", "asker", "--json").json()["token"]
    return Asker(agent, token)


@pytest.fixture(scope="module")
def lead(fleet: Fleet) -> str:
    token = attach(fleet["alpha"], "lead")
    wait_until("beta sees the lead", lambda: fleet["beta"].agent("lead@alpha"))
    return token


@pytest.fixture
def waiting_send(fleet: Fleet, room: TmuxRoom, asker: Asker, lead: str) -> Iterator[BackgroundCommand]:
    """Send a task from the lead to the worker, and yield the `send --wait` command once the task is delivered."""
    turns = len(asker.agent.turns())
    running = start_command(fleet["alpha"], room, "send", "asker@beta", f"task {turns}", "--wait", token=lead)
    try:
        wait_until("the worker has the task", lambda: len(asker.agent.turns()) > turns)
        yield running
    finally:
        running.process.kill()
        running.wait()


def start_command(host: Host, room: TmuxRoom, *arguments: str, token: str) -> BackgroundCommand:
    out, err = (room.folder / f"{name}-{arguments[0]}-{len(list(room.folder.iterdir()))}" for name in ("out", "err"))
    with out.open("wb") as out_file, err.open("wb") as err_file:
        process = subprocess.Popen(
            [*COMMAND, *arguments],
            env={**host.env, "FLEETTRIO_TOKEN": token},
            stdin=subprocess.DEVNULL,
            stdout=out_file,
            stderr=err_file,
        )
    return BackgroundCommand(process, out, err)


def wait_for_question(running: BackgroundCommand) -> str:
    """Wait until `send --wait` has printed a whole question, including the `answer` command, and return its id."""
    return str(wait_until("the question is shown", lambda: QUESTION_ID.findall(running.err.read_text()))[-1])


def open_questions(host: Host, lead: str) -> list[str]:
    return [row.short for row in inbox(host, lead) if row.kind == "ASK"]


def test_ask_fails_immediately_if_recipient_is_not_listening(fleet: Fleet, asker: Asker, lead: str) -> None:
    done = fleet["beta"].cli("ask", "lead@alpha", "anybody there?", token=asker.token)
    assert done.code == 3, done.err
    view = _last_sent(fleet["beta"], asker.token)
    assert (view["kind"], view["reason"]) == ("ASK", "no-waiter")
    assert view["sentence"] in " ".join(done.err.split())
    assert view["at"] - view["ts"] < 60_000, "the question must fail without waiting for its timeout"
    assert open_questions(fleet["alpha"], lead) == []


def test_ask_prints_answer_while_lead_keeps_waiting_for_reply(
    fleet: Fleet, room: TmuxRoom, asker: Asker, lead: str, waiting_send: BackgroundCommand
) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    before = asker.agent.raw()
    asked = start_command(beta, room, "ask", "lead@alpha", "which port?\nand why;", token=asker.token)
    question = wait_for_question(waiting_send)
    assert "│ which port?" in waiting_send.err.read_text()
    assert f"fleettrio answer {question}" in waiting_send.err.read_text()
    assert open_questions(alpha, lead) == [question]
    assert alpha.ok("inbox", token=lead).text.splitlines()[1].strip() == f"fleettrio answer {question} 'TEXT'"
    answered = alpha.cli("answer", question, "4711", token=lead)
    assert answered.code == 0, answered.err
    assert asked.wait() == 0, asked.err.read_text()
    assert unframe(asked.text()) == "4711"
    assert open_questions(alpha, lead) == []

    late = alpha.cli("answer", question, "no, 4712", "--json", token=lead)
    (view,) = late.json()["messages"]
    assert (late.code, view["reason"], view["detail"]) == (3, "too-late", "answered")
    assert asker.agent.raw() == before, "nothing may be typed into the pane"

    task = asker.agent.turns()[-1].split(" from ", 1)[0].split()[-1]
    beta.ok("reply", task, "done", token=asker.token)
    assert waiting_send.wait() == 0
    assert unframe(waiting_send.text()) == "done"


def test_interrupting_ask_withdraws_question(
    fleet: Fleet, room: TmuxRoom, asker: Asker, lead: str, waiting_send: BackgroundCommand
) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    asked = start_command(beta, room, "ask", "lead@alpha", "may I?", token=asker.token)
    question = wait_for_question(waiting_send)
    assert open_questions(alpha, lead) == [question]
    asked.process.send_signal(signal.SIGINT)
    assert asked.wait() == 130
    assert (asked.text(), _last_sent(beta, asker.token)["reason"]) == ("", "abandoned")
    wait_until("the question is gone", lambda: not open_questions(alpha, lead))
    before = asker.agent.raw()
    with alpha.client(lead) as client, pytest.raises(CallFailed) as late:
        client.call("answer", Answer(question, b"yes"))
    assert (late.value.exit_code, late.value.reason) == (3, "too-late")
    assert asker.agent.raw() == before
    assert alpha.ok("show", question, "--json", token=lead).json()["messages"][0]["state"] == "recalled"


def test_killing_ask_withdraws_question(
    fleet: Fleet, room: TmuxRoom, asker: Asker, lead: str, waiting_send: BackgroundCommand
) -> None:
    alpha = fleet["alpha"]
    asked = start_command(fleet["beta"], room, "ask", "lead@alpha", "may I?", token=asker.token)
    wait_for_question(waiting_send)
    asked.process.kill()
    asked.wait()
    wait_until("the question is gone", lambda: not open_questions(alpha, lead))


@pytest.mark.release
def test_unanswered_question_expires_on_both_hosts(
    fleet: Fleet, room: TmuxRoom, asker: Asker, lead: str, waiting_send: BackgroundCommand
) -> None:
    asked = start_command(fleet["beta"], room, "ask", "lead@alpha", "quick?", "--timeout", "20", token=asker.token)
    wait_for_question(waiting_send)
    assert asked.wait() == 4
    view = _last_sent(fleet["beta"], asker.token)
    assert (view["kind"], view["state"]) == ("ASK", "expired")
    assert view["sentence"] in " ".join(asked.err.read_text().split())
    wait_until("the question is gone", lambda: not open_questions(fleet["alpha"], lead))


def test_send_wait_fails_when_worker_ends_turn_without_replying() -> None:
    with Fleet(None, "solo") as fleet:
        solo = fleet["solo"]
        solo.ok("attach", "--name", "worker", "--command", "cat")
        done = solo.cli("send", "worker", "read this", "--wait", "--timeout", "90")
        assert done.code == 3
        shown = solo.ok("show", "@last", "--json").json()["messages"][0]
        assert (shown["state"], shown["reason"]) == ("ended", "no answer")
        assert shown["sentence"] in " ".join(done.err.split())
        task = shown["short"]
        token = solo.ok("token", "create", "--name", "worker", "--json").json()["token"]
        solo.ok("reply", task, "late, but here it is", token=token)
        wait_state(solo, task, "answered")


@pytest.mark.release
@pytest.mark.needs_rabbitmq("kills the node")
def test_question_lost_in_broker_restart_is_reported(
    fleet: Fleet, room: TmuxRoom, broker: BrokerNode, asker: Asker, waiting_send: BackgroundCommand
) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    recipient = beta.agent("lead@alpha")
    assert recipient is not None
    inbox = f"agent.{recipient.gid}.inbox.v2.alpha"
    alpha.freeze()
    try:
        broker.drop_consumers(inbox, fleet.vhost)  # otherwise the question survives in alpha's socket buffer
        asked = start_command(beta, room, "ask", "lead@alpha", "still there?", token=asker.token)
        wait_until("the broker confirms the question", lambda: _question_state(beta, asker.token) == "waiting")
        broker.kill()
        broker.start()
    finally:
        alpha.thaw()
    assert asked.wait() == 3
    view = _last_sent(beta, asker.token)
    assert (view["kind"], view["reason"]) == ("ASK", "lost-with-broker")
    assert view["sentence"] in " ".join(asked.err.read_text().split())


def _last_sent(host: Host, token: str) -> Any:
    return host.ok("inbox", "--sent", "--json", token=token).json()["messages"][0]


def _question_state(host: Host, token: str) -> str:
    """Return the state of the latest message sent with `token`, or "" if that is not a question."""
    return next((view.state for view in inbox(host, token, sent=True)[:1] if view.kind == "ASK"), "")
