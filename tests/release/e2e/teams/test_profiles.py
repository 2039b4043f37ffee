"""Built-in profiles, changed profiles, and the questions that a client asks before its first prompt."""

import sys

import pytest

from fleettrio._util.processes import arguments_of
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send, wait_state
from tests.support.e2e.teams import new_project
from tests.support.e2e.user_terminal import Workstation

TRUST = """
import os, sys, termios, tty
before, selected = termios.tcgetattr(0), 0
tty.setraw(0)
while True:
    marks = ["❯" if selected == number else " " for number in range(2)]
    lines = [" Trust this repository?", "", f" {os.getcwd()}", "", f" {marks[0]} No, exit"]
    lines += [f" {marks[1]} Yes, I trust this repository", "", " enter to confirm · esc to cancel"]
    print("\\x1b[2J\\x1b[H" + "\\r\\n".join(lines), end="", flush=True)
    if (key := os.read(0, 8)) != b"\\x1b[B":
        break
    selected = 1 - selected
termios.tcsetattr(0, termios.TCSANOW, before)
sys.exit(0 if key == b"\\r" and selected else 1)
"""
"""The question of Claude Code 2.1.358. `tests/real/test_team.py` answers the real one."""


@pytest.fixture
def station(room):
    with Workstation(room) as station:
        station.host.up()
        yield station


def profiles(host):
    return host.status().fleet.hosts[0].profiles


def asking(station, command):
    """Make `claude` run a command before it starts."""
    fake = station.bin / "claude"
    station.program("claude", fake.read_text().replace("export", f"{command} || exit\nexport", 1))


def spawn(station, *options, cwd=None):
    return station.host.ok("spawn", "claude", "--json", *options, cwd=cwd).json()["agents"]


def test_an_installed_client_is_the_operators_profile_and_has_hooks_and_tools(station):
    host = station.host
    assert {"claude", "codex"} <= set(profiles(host))
    assert host.cli("spawn", "claude", token=attach(host, "lead")).code == FAILED
    host.ok("spawn", "claude", "--cwd", str(station.work))
    assert {"--settings", "--mcp-config"} <= set(arguments_of(station.wait_agent("claude").pid))
    assert host.ok("send", "claude", "hello", "--wait", "--json").json()["answers"][0]["auto"]


def test_profiles_follow_the_configuration_without_a_restart(station):
    host = station.host
    host.configure(
        more=f'[[profile]]\nname = "claude"\ncommand = ["cat"]\nruntime = "process"\ncwd = "{station.work}"\n'
    )
    host.ok("spawn", "claude", token=attach(host, "lead"))
    assert station.wait_agent("claude").path == "process"

    host.configure(more="[[profile]]\nname = 3\n")
    with host.client() as client:
        refused = client.call("spawn", {"profile": "claude"}).message
    assert wait_state(host, refused.msg_id, "failed").reason == "spawn: config"

    host.configure(more="[clients]\nbuiltin_profiles = false\n")
    wait_until("no profile is left", lambda: not profiles(host))


def test_one_approval_lets_a_team_start_and_a_denial_ends_the_client(station):
    host, shop, blog = station.host, new_project(station.work), new_project(station.work, "blog")
    (station.bin / "trust.py").write_text(TRUST)
    asking(station, f"{sys.executable} {station.bin}/trust.py")
    started = spawn(station, "--from-here", "--count", "2", cwd=shop.folder)
    started += spawn(station, "--from-here", "--name", "other", cwd=blog.folder)
    assert [each["outcome"] for each in started] == ["blocked"] * 3
    task = send(host, "claude-2", "hello")
    station.wait_agent("other", "blocked")

    request = host.ok("peek", "claude", "--json").json()["dialog"]["request"]
    assert host.cli("approve", "other", "--request", request).code == FAILED
    host.ok("approve", "claude", "--request", request)
    host.ok("wait", task.msg_id)
    station.wait_agent("claude", "idle")

    host.ok("deny", "other", "--request", host.ok("peek", "other", "--json").json()["dialog"]["request"])
    station.wait_agent("other", "away")


def test_a_login_blocks_the_agent_until_it_is_answered_in_its_terminal(station):
    asking(station, "{ echo Paste your code; read code; }")
    assert [each["outcome"] for each in spawn(station, "--count", "1")] == ["blocked"]
    station.wait_agent("claude", "blocked")
    task = send(station.host, "claude", "hello")
    station.start(pane := station.terminal(), "peek claude --terminal")
    station.wait_screen(pane, "Paste your code")
    station.type(pane, "1234")
    station.host.ok("wait", task.msg_id)


def test_a_kept_client_resumes_its_conversation_only_when_it_is_named(station):
    host = station.host
    host.ok("spawn", "claude")
    host.ok("send", "claude", "hello", "--wait")
    before = station.wait_agent("claude", where=lambda agent: agent.session)
    host.ok("stop", "claude", "--keep")
    host.stop()
    host.up()
    assert host.ok("relaunch", "--json").json()["agents"] == []
    assert host.ok("relaunch", "claude", "--json").json()["agents"][0]["outcome"] == "resumed"
    assert station.wait_agent("claude").session == before.session
