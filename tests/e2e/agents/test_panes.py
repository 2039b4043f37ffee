"""Attach agents that are already running in tmux or herdr, and deliver messages to them on a standalone host."""

import json
import re
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from fleettrio.testing.agents.composer import PASTE_BEGIN
from fleettrio.testing.agents.room import SOURCE, StandIn, TmuxRoom
from fleettrio.testing.herdr_server import HerdrAgentStandIn, HerdrServer
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import inbox, send, view, wait_injected, wait_state, wait_status_text

PROFILE = """
[[profile]]
name = "coder"
command = ["claude"]
roots = ["{work}"]
runtime = "herdr"
harness = "claude"
"""


@pytest.fixture(scope="module")
def server(room: TmuxRoom) -> Iterator[HerdrServer]:
    with HerdrServer() as server:
        # The root process of the fake panes must be unrelated to the processes that run these tests.
        server.process = (int(room.fact(room.run(["cat"]), "pane_pid")), "/dev/pts/none")
        yield server


@pytest.fixture(scope="module")
def host(room: TmuxRoom, server: HerdrServer) -> Iterator[Host]:
    """Start a host without a broker."""
    folder = Path(tempfile.mkdtemp(prefix="ft-")).resolve()
    (folder / "work").mkdir()
    env = {**clean_environment(), **room.env, "HERDR_SOCKET_PATH": server.socket}
    host = Host("alpha", folder / "home", env)
    host.configure(more=PROFILE.format(work=folder / "work"))
    host.up()
    yield host
    host.stop()
    shutil.rmtree(folder, ignore_errors=True)


def attach_herdr_agent(host: Host, server: HerdrServer, name: str, **changes: Any) -> HerdrAgentStandIn:
    agent = server.add(session=f"of-{name}", **changes)
    host.ok("attach", "--name", name, "--herdr", agent.terminal)
    return agent


def test_herdr_delivery_waits_until_agent_is_idle_and_reports_why(host: Host, server: HerdrServer) -> None:
    agent = attach_herdr_agent(host, server, "herded", mode="working", hold=True)
    listed = host.agent("herded@alpha")
    assert listed is not None
    assert (listed.path, listed.wakes, listed.takes, listed.harness) == ("herdr", True, "push", "claude")
    short = send(host, "herded", "please read it\nall of it").short
    wait_status_text(host, short, "working")
    agent.composer.mode = "dialog"
    wait_status_text(host, short, "dialog")
    assert agent.raw == b""
    server.move(agent)
    agent.composer.mode = "idle"
    wait_injected(host, short)
    (turn,) = agent.turns()
    assert "\n│ please read it\n│ all of it\n" in turn


def test_unobserved_herdr_delivery_is_unconfirmed_and_never_repeated(host: Host, server: HerdrServer) -> None:
    agent = attach_herdr_agent(host, server, "deaf", swallow=99)
    short = send(host, "deaf", "do you hear?").short
    wait_state(host, short, "unconfirmed")
    agent.composer.swallow, agent.composer.draft = 0, b""
    host.stop()
    host.up()
    other = send(host, "deaf", "and this?").short
    wait_injected(host, other)
    assert (view(host, short).state, agent.raw.count(PASTE_BEGIN)) == ("unconfirmed", 2)


def test_unobserved_tmux_delivery_is_unconfirmed_and_never_repeated(host: Host, room: TmuxRoom) -> None:
    agent = room.place("--dialog-on-paste")
    wait_until("the agent is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    host.ok("attach", "--name", "asked", "--pane", agent.target, "--harness", "script")
    short = send(host, "asked", "do you hear?").short
    wait_state(host, short, "unconfirmed")
    host.stop()
    host.up()
    agent.finish()
    wait_until("the dialog is closed", lambda: "1. Yes" not in room.screen(agent.pane))
    assert (view(host, short).state, agent.raw().count(PASTE_BEGIN), agent.events("allowed")) == ("unconfirmed", 1, [])


def test_profile_spawns_agent_in_herdr_and_stop_closes_its_workspace(host: Host, server: HerdrServer) -> None:
    done = host.ok("spawn", "coder@alpha", "your first task", "--name", "herdling", "--json")
    assert json.loads(done.out)
    agent = next(each for each in server.agents if each.name and each.name.startswith("herdling"))
    assert agent.env["FLEETTRIO_NAME"] == "herdling"
    wait_until("the initial prompt is delivered", agent.turns)
    listed = host.agent("herdling@alpha")
    assert listed is not None
    assert (listed.path, listed.attach) == ("herdr", "")
    host.ok("stop", "herdling")
    wait_until("the agent is removed", lambda: agent not in server.agents)
    assert not server.workspaces


def test_stop_in_herdr_succeeds_only_once_the_agent_has_ended(host: Host, server: HerdrServer) -> None:
    host.ok("spawn", "coder@alpha", "--name", "renamed")
    agent, shell = server.agents[-1], server.shells[-1]
    shell.process.kill()
    with mock.patch.object(server, "reap"):  # herdr shows a pane, but its recorded shell cannot be signalled
        shell.process.wait()
        agent.name = server.workspaces[shell.workspace]["label"] = "mine"
        with mock.patch.object(server, "garbage", b"?\n"):
            failed = host.cli("stop", "renamed", "--json")
        assert (failed.code, agent in server.agents) == (3, True)
        assert "not-stopped" in failed.text
        host.ok("stop", "renamed")
    assert agent not in server.agents


def test_attach_detects_running_harness_and_rejects_a_different_one(host: Host, room: TmuxRoom) -> None:
    log = room.folder / "adopted.jsonl"
    program = f"{sys.executable} -m fleettrio.testing.agents.harness claude --log {log}"
    inner = f"env PYTHONPATH={SOURCE} bash -c 'exec -a claude {program}'"
    pane = room.run(["bash", "-c", f"exec {inner}"])
    wait_until("the program has started", lambda: StandIn("", "", log).events("begun"))
    wait_until("the input box is shown", lambda: "❯" in room.screen(pane))
    done = host.ok("attach", "--name", "adopted", "--pane", f"{room.socket}:{pane}")
    assert re.search(f"claude .*{pane}", " ".join(done.err.split()))
    short = send(host, "adopted", "welcome").short
    wait_injected(host, short)
    wrong = host.cli("attach", "--name", "adopted", "--pane", f"{room.socket}:{pane}", "--harness", "codex")
    assert wrong.code == 3
    assert pane in wrong.err
    assert "--harness claude" in wrong.err
    listed = host.agent("adopted@alpha")
    assert listed is not None
    assert listed.harness == "claude", "a refused attach changes nothing"


def test_command_in_attached_pane_acts_as_the_agent_without_a_token(host: Host, room: TmuxRoom) -> None:
    env = [f"{key}={host.env[key]}" for key in ("FLEETTRIO_HOME", "PYTHONPATH")]
    pane = room.run(["env", "-u", "FLEETTRIO_TOKEN", *env, "PS1=$ ", "bash", "--norc", "--noprofile", "-i"])
    wait_until("the shell prompt is shown", lambda: "$" in room.screen(pane))
    host.ok("attach", "--name", "shelled", "--pane", f"{room.socket}:{pane}")
    command = f"env -u FLEETTRIO_TOKEN {sys.executable} -m fleettrio send human 'I am here'"
    room.tmux("send-keys", "-l", "-t", pane, command)
    room.tmux("send-keys", "-t", pane, "Enter")
    wait_until("the message arrives", lambda: "I am here" in [each.preview for each in inbox(host)])
    (message,) = [each for each in host.ok("inbox", "--json").json()["messages"] if "I am here" in json.dumps(each)]
    assert "shelled" in json.dumps(message)
