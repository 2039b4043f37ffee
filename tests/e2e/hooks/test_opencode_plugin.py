"""The opencode plugin, run by a fake opencode under Node: the events it reports and the messages it adds to prompts."""

import functools
import itertools
import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fleettrio.integrations.harnesses.opencode import configuration as opencode
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import HOOK_PATIENCE, Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, wait_state
from tests.support.e2e.hooked_agent import wait_unanswered

FAKE_OPENCODE = Path(__file__).with_name("opencode_host.mjs")


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


@pytest.fixture
def start(room: TmuxRoom, host: Host, tmp_path: Path) -> Callable[..., OpenCode]:
    return functools.partial(OpenCode, room, host, tmp_path)


class OpenCode:
    """A fake opencode in a pane. It loads the plugin and reads events from a pipe."""

    def __init__(self, room: TmuxRoom, host: Host, folder: Path, name: str, *, attached: bool = True) -> None:
        self._input, self._output = folder / "input", folder / "output"
        self._input.touch()
        plugin = folder / "fleettrio.js"
        plugin.write_text(opencode.plugin_text())
        env = [f"{key}={host.env[key]}" for key in ("FLEETTRIO_HOME", "PYTHONPATH", HOOK_PATIENCE)]
        line = f"tail -f {self._input} | env {' '.join(env)} node {FAKE_OPENCODE} {plugin} > {self._output} 2>&1"
        pane = room.run(["sh", "-c", line])
        if attached:
            host.ok("attach", "--name", name, "--pane", f"{room.socket}:{pane}", "--harness", "opencode")
        self._count = 0
        self._ids = (f"msg_{number}" for number in itertools.count())
        self.session = f"ses_{name}"
        wait_until("the plugin is loaded", lambda: len(self._lines()) > 0)

    def _lines(self) -> list[dict[str, Any]]:
        lines = self._output.read_bytes().split(b"\n")[:-1] if self._output.exists() else []
        return [json.loads(line) for line in lines]

    def feed(self, **line):
        """Pass an event or a prompt to the plugin, and return the texts that it adds to the session."""
        self._count += 1
        with self._input.open("a") as file:
            file.write(json.dumps(line) + "\n")
        found = wait_until("the event is handled", lambda: self._lines()[1:][self._count - 1 : self._count])
        return found[0]["added"]

    def emit(self, kind, **data):
        self.feed(type=kind, data={"sessionID": self.session, **data})

    def queue(self, text):
        """Submit a prompt that the model does not get yet. Return its id, and the texts that the plugin adds."""
        message = next(self._ids)
        added = self.feed(prompt=text, sessionID=self.session, messageID=message)
        self.emit("session.inbox.enqueued", inboxID=message, item={"type": "user", "payload": {"text": text}})
        return message, added

    def prompt(self, text):
        message, added = self.queue(text)
        self.emit("session.inbox.delivered", inboxID=message)
        return added

    def respond(self, text, finish="stop"):
        self.emit("session.step.started")
        self.emit("session.text.ended", text=text)
        self.emit("session.step.ended", finish=finish)


def status(host: Host, name: str) -> str:
    found = host.agent(f"{name}@alpha")
    return found.status if found else ""


@pytest.fixture(scope="module")
def worker(room, host, tmp_path_factory):
    """An agent that has had a turn. Its screen is not opencode's, so the plugin's waiting hook brings its tasks."""
    agent = OpenCode(room, host, tmp_path_factory.mktemp("worker"), "worker")
    agent.prompt("begin")
    agent.emit("session.execution.interrupted")
    return agent


@pytest.fixture
def task(host, worker):
    """The id of a task whose turn has begun."""
    sent = send(host, "worker", "look at it")
    wait_state(host, sent.msg_id, "injected")
    wait_until("it works", lambda: status(host, "worker") == "working")
    return sent.short


def test_queued_message_is_added_to_prompt_and_end_of_turn_is_reported(host, start):
    lead = attach(host, "lead")
    agent = start("oc")
    short = send(host, "oc", "look at it", token=lead).short

    message, (context,) = agent.queue("what is new?")

    assert "look at it" in context
    assert "oc@alpha" in context, "the start-up digest"
    agent.emit("session.execution.succeeded")
    assert status(host, "oc") == "working", "what ends before the model has the prompt is not its turn"
    agent.emit("session.inbox.delivered", inboxID=message)
    agent.respond("all is well")
    agent.emit("session.execution.succeeded")
    # The operator typed during this turn, so its final output is not sent as a reply.
    wait_unanswered(host, short, "typed")
    assert status(host, "oc") == "idle"


def test_answer_has_its_continued_parts_and_no_other_text(host, worker, task):
    worker.respond("Let me look.", "tool-calls")
    worker.respond("Not done: the prin", "length")
    withdrawn, _ = worker.queue("never mind")
    worker.emit("session.inbox.cancelled", inboxID=withdrawn)
    later, added = worker.queue("something private")
    worker.respond("ter.")
    worker.emit("session.inbox.delivered", inboxID=later)
    worker.respond("a private answer")
    worker.emit("session.execution.succeeded")
    replies = host.ok("wait", task, "--json").json()["replies"]
    assert ([reply["text"] for reply in replies], added) == (["Not done: the printer."], [])


@pytest.mark.parametrize("finish", ["length", "a-newer-reason"])
def test_response_that_did_not_stop_is_no_answer(host, worker, task, finish):
    worker.respond("half of it", finish)
    worker.emit("session.execution.succeeded")
    result = host.cli("wait", task, "--json")
    assert (result.code, result.json()["replies"]) == (3, [])


@pytest.mark.parametrize("goes_idle", [True, False])
def test_answer_follows_a_background_subagent(host, worker, task, goes_idle):
    worker.emit("session.tool.success", id="call_1", metadata={"sessionID": task, "status": "running"})
    worker.respond("Started.")
    if goes_idle:
        worker.emit("session.execution.succeeded")
    notification = {"type": "synthetic", "payload": {"text": "done", "metadata": {"childID": task}}}
    worker.emit("session.inbox.enqueued", inboxID=f"msg_{task}", item=notification)
    worker.emit("session.inbox.delivered", inboxID=f"msg_{task}")
    worker.respond("Finished.")
    worker.emit("session.execution.succeeded")
    (reply,) = host.ok("wait", task, "--json").json()["replies"]
    assert (reply["text"].startswith("Finished."), "Started." in reply["text"]) == (True, True), "the first is progress"


def test_prompt_that_opencode_never_queued_does_not_hold_later_turns(host, start):
    agent = start("oc-lost")
    agent.feed(prompt="with a missing file", sessionID=agent.session, messageID="msg_lost")
    agent.prompt("without it")
    agent.respond("Done.")
    agent.emit("session.execution.succeeded")
    assert status(host, "oc-lost") == "idle"


def test_status_follows_permissions_and_interrupts_but_ignores_subagents(host, start):
    agent = start("oc-states")
    agent.prompt("begin")
    agent.emit("permission.asked", id="per_1")
    assert status(host, "oc-states") == "blocked"
    agent.emit("permission.replied", requestID="per_1", reply="once")
    assert status(host, "oc-states") == "working"
    agent.emit("session.inbox.delivered", sessionID="child", inboxID="msg_child")
    agent.emit("session.execution.succeeded", sessionID="child")
    assert status(host, "oc-states") == "working"
    agent.emit("session.execution.interrupted")
    assert status(host, "oc-states") == "idle"


@pytest.mark.parametrize(("verb", "session"), [("approve", ""), ("deny", "child")])
def test_decision_reaches_opencode(host, start, verb, session):
    name = f"oc-{verb}"
    agent = start(name)
    agent.prompt("begin")
    edit = {"action": "edit", "resources": ["a.py"], "metadata": {"files": [{"patch": "-old\n+new"}]}}
    agent.emit("permission.asked", sessionID=session or agent.session, id="per_2", **edit)
    assert "+new" in host.ok("peek", name, "--json").json()["dialog"]["text"]
    host.ok(verb, name)
    wait_until("it continues", lambda: status(host, name) == "working")


def test_plugin_reports_its_session(host, start):
    agent = start("oc-session")
    agent.emit("session.created")
    found = host.ok("send", f"session:{agent.session}", "by its session", "--json").json()
    assert found["messages"][0]["recipient"].startswith("oc-session")


def test_prompt_is_unchanged_without_a_daemon(host, start):
    host.stop()
    try:
        agent = start("oc-alone", attached=False)
        added = agent.prompt("hello")
        agent.emit("session.execution.succeeded")
        agent.emit("something.newer")
    finally:
        host.up()
    assert added == []


def test_retry_is_an_outage_that_an_interrupt_does_not_end(host, start):
    agent, next_ms = start("oc-limit"), 1_000 * (int(time.time()) + 3_600)
    agent.prompt("begin")
    agent.emit("session.retry.scheduled", at=next_ms, error={"type": "provider.rate-limit", "message": "Slow down"})
    agent.emit("session.execution.interrupted")
    outage = host.agent("oc-limit@alpha").unavailable
    assert (outage.reason, outage.until) == ("usage-limit", next_ms)

    agent.prompt("again")
    agent.emit("session.execution.failed", error={"type": "provider.auth", "message": "No", "status": 401})
    assert host.agent("oc-limit@alpha").unavailable.reason == "login"
