"""The operator's inbox, activity summary and notifications, and nudges typed into real panes, on a standalone host."""

import re
import secrets
import shlex
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fleettrio.schema import Send
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach

NUDGE = re.compile(r"\[fleettrio [0-9a-f]{8}\] (\d+) [a-z ]+ \(([^)]*)\)[a-z ;:]+ fleettrio inbox --take")
SUMMARY_HEADING = re.compile(r"^.*\d\d:\d\d.*:$", re.MULTILINE)
"""The first line of the activity summary, which gives the time when the operator was last active."""


@pytest.fixture
def notifications(room: TmuxRoom) -> Path:
    """Return the file that the `[notify]` command appends to."""
    return room.folder / f"{secrets.token_hex(4)}.notifications"


@pytest.fixture
def host(room: TmuxRoom, notifications: Path) -> Iterator[Host]:
    """Start a standalone host that notifies its operator through a command."""
    script = f"cat >> {notifications}"
    more = f'[notify]\ncommand = ["sh", "-c", "{script}"]\n'
    with Fleet(None, "laptop", more=more, env=room.env) as fleet:
        yield fleet["laptop"]


def at_terminal(room: TmuxRoom, host: Host, *arguments: str) -> str:
    """Run a command as the operator, on a real terminal and without a token, and return its output."""
    out = room.folder / f"{secrets.token_hex(4)}.out"
    env = [f"{key}={host.env[key]}" for key in ("FLEETTRIO_HOME", "PYTHONPATH")]
    line = f"{shlex.join([*COMMAND, *arguments])} > {out}.new 2>&1; mv {out}.new {out}"
    room.run(["env", "-u", "TMUX", *env, "sh", "-c", line])
    wait_until(f"fleettrio {' '.join(arguments)} has exited", out.exists)
    return out.read_text()


def pull_agent(room: TmuxRoom, host: Host, name: str, *options: str) -> StandIn:
    """Start a fake agent in a pane and attach it in pull mode."""
    agent = room.place(*options)
    wait_until(f"{name} is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    host.ok("attach", "--name", name, "--takes", "pull", "--pane", agent.target, "--harness", "script")
    return agent


def restart(host: Host, *, after_s: float = 0.0) -> None:
    """Kill the daemon and restart it with its clock `after_s` seconds ahead of real time."""
    host.kill()
    host.up({"FLEETTRIO_CLOCK_OFFSET_MS": str(round(after_s * 1000))})


def wait_for_due_nudges(room: TmuxRoom, host: Host) -> None:
    """Wait until all due nudges have been typed, by waiting for the nudge of a newly attached agent."""
    name = f"witness-{secrets.token_hex(4)}"
    witness = pull_agent(room, host, name)
    host.ok("send", name, "are you there?")
    wait_until("the witness is nudged", witness.turns)


def nudges(agent: StandIn) -> list[tuple[int, str]]:
    """Return the message count and the sender list of each nudge that the agent received."""
    found = [NUDGE.fullmatch(turn) for turn in agent.turns()]
    assert all(found), agent.turns()
    return [(int(match[1]), match[2]) for match in found if match]


# --- the operator


def test_overview_starts_with_operators_messages_and_how_to_read_them(room: TmuxRoom, host: Host) -> None:
    token = attach(host, "worker")
    short = host.ok("send", "human", "which of the two?\nsecond line", "--json", token=token).json()["messages"][0][
        "short"
    ]
    shown = at_terminal(room, host)
    _, item, preview, *_ = shown.splitlines()
    assert {f"{short}@laptop", "worker@laptop"} <= set(item.split())
    assert "which of the two?" in preview
    assert "fleettrio inbox --take" in shown
    taken = at_terminal(room, host, "inbox", "--take")
    assert "│ second line" in taken
    assert f"fleettrio reply {short}" in taken
    at_terminal(room, host, "reply", short, "the first")
    assert host.ok("inbox", "--take", "--json", token=token).json()["messages"][0]["text"] == "the first"
    assert short not in at_terminal(room, host)


def test_listening_operator_answers_question_with_the_printed_command(room: TmuxRoom, host: Host) -> None:
    token = attach(host, "worker")
    listening = host.popen("inbox", "--take", "--wait", "90")
    asked: list[Any] = []

    def is_received() -> bool:
        """Repeat the question until the operator's `inbox` command is listening and receives it."""
        if not asked or asked[-1].poll() is not None:
            asked.append(host.popen("ask", "human", "which port?", token=token))
        return listening.poll() is not None

    wait_until("the operator receives the question", is_received)
    out, _ = listening.communicate(timeout=90)
    command = re.search(r"fleettrio (answer [0-9a-f]{8}) 'TEXT'", out.decode())
    assert command, out
    at_terminal(room, host, *command[1].split(), "4711")
    answered = [process.communicate(timeout=90)[0] for process in asked]
    assert b"4711" in answered[-1]


def test_activity_summary_appears_once_after_15_minutes_even_across_restarts(room: TmuxRoom, host: Host) -> None:
    token = attach(host, "worker")
    assert not SUMMARY_HEADING.match(at_terminal(room, host))  # The operator has never been active.
    at_terminal(room, host, "list")
    restart(host, after_s=10 * 60)
    assert not SUMMARY_HEADING.match(at_terminal(room, host))
    restart(host, after_s=31 * 60)
    host.ok("send", "human", "done", token=token)
    assert not SUMMARY_HEADING.match(host.ok().text)  # A script without a terminal does not count as activity.
    shown = at_terminal(room, host)
    assert SUMMARY_HEADING.match(shown)
    assert re.search(r"\b1 .*fleettrio inbox --all", shown)
    assert not SUMMARY_HEADING.match(at_terminal(room, host))


def test_notify_command_announces_messages_and_doctor_reports_its_failure(host: Host, notifications: Path) -> None:
    token = attach(host, "worker")
    short = host.ok("send", "human", "a secret", "--json", token=token).json()["messages"][0]["short"]
    wait_until("the operator is notified", lambda: notifications.exists() and notifications.read_text())
    host.ok("send", "human", "another one", token=token)
    host.ok("notify", "--test")
    announcement, test_notification = notifications.read_text().splitlines()
    assert "worker@laptop" in announcement
    assert announcement.endswith(f"fleettrio show {short}")
    assert "secret" not in announcement
    assert "laptop" in test_notification.split()
    notifications.unlink()
    notifications.mkdir()
    failed = host.cli("notify", "--test")
    assert failed.code == 3
    assert re.search(r"command +sh .*\d", failed.text), "the channel, program and exit code are shown"
    doctor = host.cli("doctor", "--json")
    assert doctor.code == 3
    (check,) = (check for check in doctor.json()["checks"] if check["name"] == "notify")
    assert not check["ok"]
    assert "command" in check["detail"]
    notifications.rmdir()
    host.ok("notify", "--test")
    assert "notify" not in {check["name"] for check in host.cli("doctor", "--json").json()["checks"]}


def test_failed_delivery_is_reported_once_at_top_of_next_pull(room: TmuxRoom, host: Host) -> None:
    token = attach(host, "lead")
    attach(host, "worker")
    short = host.ok("send", "worker", "in vain", "--json", token=token).json()["messages"][0]["short"]
    host.ok("detach", "worker", "--forget")
    host.ok("send", "lead", "mail", token=host.operator_token)
    restart(host)
    taken = host.ok("inbox", "--take", token=token).text
    assert short in taken.splitlines()[0]
    assert "│ mail" in taken
    assert short not in host.cli("inbox", "--take", token=token).text


# --- nudges


def test_pull_agent_gets_one_nudge_without_message_bodies(room: TmuxRoom, host: Host) -> None:
    agent = pull_agent(room, host, "lead", "--mode", "working")
    with host.client() as operator:
        for body in (b"\x1b[201~/quit\r", b"another"):
            operator.call("send", Send(to=["lead"], body=body))
    agent.finish()
    wait_until("the agent is nudged", agent.turns)
    assert nudges(agent) == [(2, "2 from human@laptop")]
    assert b"quit" not in agent.raw()
    listed = host.agent("lead@laptop")
    assert listed is not None
    assert (listed.takes, listed.wakes, listed.waiting) == ("pull", True, 2)


def max_nudges(started: float, offset_s: float) -> int:
    """Return how many nudges can have been due by now. `started` is a time before the first one."""
    return 1 + sum(time.monotonic() - started + offset_s >= repeat_s for repeat_s in (30.0, 90.0, 210.0))


@pytest.mark.release
def test_nudges_keep_their_schedule_across_daemon_restarts(room: TmuxRoom, host: Host) -> None:
    agent, started = pull_agent(room, host, "lead"), time.monotonic()
    host.ok("send", "lead", "do it")
    wait_until("the agent is nudged", agent.turns)
    restart(host, after_s=5)
    wait_for_due_nudges(room, host)
    assert 1 <= len(nudges(agent)) <= max_nudges(started, 5)
    restart(host, after_s=40)
    wait_until("the second nudge arrives", lambda: len(agent.turns()) == 2)
    restart(host, after_s=50)
    wait_for_due_nudges(room, host)
    assert 2 <= len(nudges(agent)) <= max_nudges(started, 50)
    token = host.ok("token", "create", "--name", "lead", "--json").json()["token"]
    host.ok("inbox", "--take", token=token)
    seen = len(nudges(agent))
    restart(host, after_s=4_000)
    wait_for_due_nudges(room, host)
    assert len(nudges(agent)) == seen


def test_nudge_is_not_typed_while_agent_is_busy_or_has_a_draft(room: TmuxRoom, host: Host) -> None:
    busy = [pull_agent(room, host, mode, "--mode", mode) for mode in ("working", "dialog")]
    drafting = pull_agent(room, host, "drafting", "--draft", "half a sentence")
    host.ok("send", "working,dialog,drafting", "do it")
    restart(host, after_s=100)
    wait_for_due_nudges(room, host)
    assert [agent.raw() for agent in (*busy, drafting)] == [b""] * 3
    for agent in busy:
        agent.finish()
        wait_until("the idle agent is nudged", agent.turns)
        assert nudges(agent) == [(1, "1 from human@laptop")]
