"""`setup` and `uninstall`, tested with a fake harness that reads the installed settings."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import StandIn, TmuxRoom, harness
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import HOOK_PATIENCE, Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call


@pytest.fixture
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env={**room.env, "HOME": str(room.folder)}) as fleet:
        yield fleet["alpha"]


def start(room: TmuxRoom, host: Host) -> StandIn:
    """Start a session directly, not through fleettrio, with the user's settings file."""
    log = room.folder / "claude.jsonl"
    env = [f"{key}={host.env[key]}" for key in ("HOME", "FLEETTRIO_HOME", "PYTHONPATH", HOOK_PATIENCE)]
    settings = Path(host.env["HOME"]) / ".claude" / "settings.json"
    pane = room.run(["env", *env, *harness("claude", log, "--settings", str(settings))], cwd=room.folder)
    wait_until("the agent is on the screen", lambda: "stand-in agent" in room.screen(pane))
    return StandIn(pane, f"{room.socket}:{pane}", log)


def doctor_details(host: Host) -> dict[str, str]:
    return {check["name"]: check["detail"] for check in host.cli("doctor", "--json").json()["checks"]}


def hooks(agent: StandIn, name: str) -> list[dict[str, object]]:
    return [event for event in agent.events("hook") if event["name"] == name]


def test_installed_hooks_do_nothing_until_session_is_attached(room: TmuxRoom, host: Host) -> None:
    host.ok("setup", "claude", "--yes")
    agent = start(room, host)
    room.tmux("send-keys", "-t", agent.pane, "-l", "hello")
    room.tmux("send-keys", "-t", agent.pane, "Enter")
    wait_until("the hooks have run", lambda: hooks(agent, "UserPromptSubmit") and hooks(agent, "Stop"))
    assert {event["out"] for event in agent.events("hook")} == {""}
    assert agent.events("context") == []
    assert [found.name for found in host.status().fleet.agents] == ["human"]
    assert "hooks claude" not in host.cli("doctor", "--json").text

    host.ok("attach", "--name", "worker", "--pane", agent.target, "--harness", "claude")
    host.ok("send", "worker", "please look", "--wait=delivered")
    wait_until(
        "the agent sees the message",
        lambda: any("please look" in e["text"] for e in agent.events() if "text" in e),
    )
    wait_until(
        "a hook has called",
        lambda: any(
            re.search(r"\d", each.detail) for each in call(host, "doctor").checks if each.name == "hooks claude"
        ),
    )
    details = doctor_details(host)
    assert re.search(r"\d", details["hooks claude"]), "the age of the last call"
    assert details["claude"].endswith("/.claude")
    assert "worker" in details["sandbox"]


def test_uninstall_stops_the_daemon_and_purge_deletes_the_home(room: TmuxRoom, host: Host) -> None:
    host.ok("setup", "codex", "--yes")
    output = " ".join(host.ok("uninstall", "--yes").text.split())
    assert "daemon" in output
    assert "uninstall --purge" in output
    assert host.wait_end() == 0
    assert not (Path(host.env["HOME"]) / ".codex").exists()
    assert host.paths.key_file.exists()
    host.ok("uninstall", "--purge", "--yes")
    assert not host.paths.config_dir.exists()


def test_purge_keeps_and_names_worktrees(host: Host) -> None:
    work = host.paths.state_dir / "worktrees" / "coder-1" / "work.txt"
    work.parent.mkdir(parents=True)
    work.write_text("unsaved")
    output = host.ok("uninstall", "--purge", "--yes").text
    assert "coder-1" in output
    assert "rm -r" not in output
    assert work.exists()


@pytest.mark.parametrize("daemon", ["up", "down"])
def test_purge_lists_agents_and_queued_messages_before_confirmation(host: Host, daemon: str) -> None:
    for name, mode in (("lead", "pull"), ("worker", "pull"), ("left", "pull")):
        attach(host, name, takes=mode)
    host.ok("detach", "left")
    token = host.ok("token", "create", "--name", "worker", "--json").json()["token"]
    host.ok("send", "lead,left", "one")
    host.ok("send", "lead", "two")
    host.ok("send", "human", "three", token=token)
    host.ok("send", "lead", "four", "--after", "1h")
    if daemon == "down":
        host.stop()
    unconfirmed = host.cli("uninstall", "--purge")
    assert unconfirmed.code == 2
    assert "--yes" in unconfirmed.err
    agents, *queues, scheduled = unconfirmed.text.splitlines()[:5]
    assert agents.endswith(" lead, worker")
    for count, recipient in (("2", "lead"), ("1", "left"), ("1", "you")):
        assert any({count, recipient} <= set(line.split()) for line in queues), queues
    assert {"scheduled", "1"} <= set(scheduled.split())
    assert host.is_up is (daemon == "up")
    assert host.paths.store.exists()
    host.ok("uninstall", "--purge", "--yes")
    assert not host.paths.store.exists()
