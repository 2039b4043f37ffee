"""The opencode plugin, run by a fake opencode under Node: the events it reports and the messages it adds to prompts."""

import functools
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
from fleettrio.testing.ports import held_port
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send
from tests.support.e2e.hooked_agent import wait_unanswered

FAKE_OPENCODE = Path(__file__).with_name("opencode_host.mjs")


@pytest.fixture(scope="module")
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


@pytest.fixture(scope="module")
def server_url() -> Iterator[str]:
    """Reserve a closed port as opencode's server, so that the daemon never contacts a real opencode."""
    with held_port() as holder:
        yield f"http://127.0.0.1:{holder.getsockname()[1]}"


@pytest.fixture
def start(room: TmuxRoom, host: Host, server_url: str, tmp_path: Path) -> Callable[..., OpenCode]:
    return functools.partial(OpenCode, room, host, server_url, tmp_path)


class OpenCode:
    """A fake opencode in a pane. It loads the plugin and reads events from a pipe."""

    def __init__(self, room: TmuxRoom, host: Host, url: str, folder: Path, name: str, *, attached: bool = True) -> None:
        self._input, self._output = folder / "input", folder / "output"
        self._input.touch()
        plugin = folder / "fleettrio.js"
        plugin.write_text(opencode.plugin_text())
        env = [f"{key}={host.env[key]}" for key in ("FLEETTRIO_HOME", "PYTHONPATH", HOOK_PATIENCE)]
        line = f"tail -f {self._input} | env {' '.join(env)} node {FAKE_OPENCODE} {plugin} {url} > {self._output} 2>&1"
        pane = room.run(["sh", "-c", line])
        if attached:
            host.ok("attach", "--name", name, "--pane", f"{room.socket}:{pane}", "--harness", "opencode")
        self._count = 0
        wait_until("the plugin is loaded", lambda: len(self._lines()) > 0)

    def _lines(self) -> list[dict[str, Any]]:
        lines = self._output.read_bytes().split(b"\n")[:-1] if self._output.exists() else []
        return [json.loads(line) for line in lines]

    def feed(self, **event: object) -> list[dict[str, Any]]:
        """Pass an event or a prompt to the plugin, and return the parts that would be sent to the model."""
        self._count += 1
        with self._input.open("a") as file:
            file.write(json.dumps(event) + "\n")
        found = wait_until("the event is handled", lambda: self._lines()[1:][self._count - 1 : self._count])
        parts: list[dict[str, Any]] = found[0]["parts"]
        return parts

    def emit(self, kind: str, answer: object = None, **properties: object) -> None:
        self.feed(answer=answer, type=kind, properties=properties)


def status(host: Host, name: str) -> str:
    found = host.agent(f"{name}@alpha")
    return found.status if found else ""


def test_queued_message_is_appended_to_prompt_and_end_of_turn_is_reported(
    host: Host, start: Callable[..., OpenCode]
) -> None:
    lead = attach(host, "lead")
    agent = start("oc")
    short = send(host, "oc", "look at it", token=lead).short

    first, second = agent.feed(session="ses_1", prompt="what is new?")

    assert (first["text"], first["id"]) == ("what is new?", "prt_1")
    assert "look at it" in second["text"]
    assert (second["type"], second["synthetic"], second["messageID"]) == ("text", True, "msg_1")
    assert status(host, "oc") == "working"
    assert "oc@alpha" in second["text"], "the start-up digest"
    agent.emit("session.idle", sessionID="ses_1")
    assert status(host, "oc") == "working", "an idle event without an answer to this prompt is the previous turn's"
    agent.emit("session.idle", {"finish": "stop"}, sessionID="ses_1")
    # The operator typed during this turn, so its final output is not sent as a reply.
    wait_unanswered(host, short, "typed")
    assert status(host, "oc") == "idle"


def test_status_follows_permissions_and_interrupts_but_ignores_subagents(
    host: Host, start: Callable[..., OpenCode]
) -> None:
    agent = start("oc-states")
    agent.feed(session="ses_2", prompt="begin")
    agent.emit("permission.asked", sessionID="ses_2", id="per_1")
    assert status(host, "oc-states") == "blocked"
    agent.emit("permission.replied", sessionID="ses_2", requestID="per_1", reply="once")
    assert status(host, "oc-states") == "working"
    agent.emit("session.idle", sessionID="child")
    assert status(host, "oc-states") == "working"
    agent.emit("session.error", sessionID="ses_2", error={"name": "MessageAbortedError"})
    agent.emit("session.idle", sessionID="ses_2")
    assert status(host, "oc-states") == "idle"


@pytest.mark.parametrize(("verb", "session"), [("approve", ""), ("deny", "child")])
def test_decision_reaches_opencode(host: Host, start: Callable[..., OpenCode], verb: str, session: str) -> None:
    name = f"oc-{verb}"
    agent = start(name)
    agent.feed(session=f"ses_{verb}", prompt="begin")
    edit = {"permission": "edit", "metadata": {"filepath": "/app/a.py", "diff": "-old\n+new"}}
    agent.emit("permission.asked", sessionID=session or f"ses_{verb}", id="per_2", **edit)
    assert "+new" in host.ok("peek", name, "--json").json()["dialog"]["text"]
    host.ok(verb, name)
    wait_until("it continues", lambda: status(host, name) == "working")


def test_plugin_reports_server_url_and_session(host: Host, start: Callable[..., OpenCode]) -> None:
    agent = start("oc-api")
    agent.emit("session.created", info={"id": "ses_3"})
    found = host.ok("send", "session:ses_3", "by its session", "--json").json()
    assert found["messages"][0]["recipient"].startswith("oc-api")
    listed = host.agent("oc-api@alpha")
    assert listed is not None
    assert "http" in listed.path


def test_prompt_is_unchanged_without_a_daemon(host: Host, start: Callable[..., OpenCode]) -> None:
    host.stop()
    try:
        agent = start("oc-alone", attached=False)
        (part,) = agent.feed(session="ses_4", prompt="hello")
        agent.emit("session.idle", sessionID="ses_4")
        agent.emit("something.newer", sessionID="ses_4")
    finally:
        host.up()
    assert part["text"] == "hello"


def test_retry_is_an_outage_that_an_interrupt_does_not_end(host: Host, start: Callable[..., OpenCode]) -> None:
    agent, next_ms = start("oc-limit"), 1_000 * (int(time.time()) + 3_600)
    agent.feed(session="ses_9", prompt="begin")
    retry = {"type": "retry", "attempt": 1, "message": "The usage limit has been reached", "next": next_ms}
    agent.emit("session.status", sessionID="ses_9", status=retry)
    agent.emit("session.status", {}, sessionID="ses_9", status={"type": "idle"})
    outage = host.agent("oc-limit@alpha").unavailable
    assert (outage.reason, outage.until) == ("usage-limit", next_ms)

    agent.feed(session="ses_9", prompt="again")
    error = {"name": "APIError", "data": {"message": "Incorrect API key provided.", "statusCode": 401}}
    agent.emit("session.status", {"error": error}, sessionID="ses_9", status={"type": "idle"})
    assert host.agent("oc-limit@alpha").unavailable.reason == "login"
