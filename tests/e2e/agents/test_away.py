"""After a restart, the daemon finds agents that were away, and ignores detached agents and unrelated programs."""

import os
import secrets
import shlex
from pathlib import Path

import pytest

from fleettrio.testing.agents.room import StandIn, TmuxRoom, composer
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import send, view, wait_state
from tests.support.e2e.workers import attach_fake_agent


@pytest.fixture(scope="module")
def fleet(room):
    with Fleet(None, "beta", env=room.env) as fleet:
        yield fleet


def _is_away(host: Host, address: str) -> bool:
    found = host.agent(address)
    return found is not None and found.status == "away"


def agent_in_shell(room: TmuxRoom) -> StandIn:
    """Start a fake agent from a shell, so that the pane outlives the agent."""
    log = room.folder / f"{secrets.token_hex(4)}.jsonl"
    pane = room.run(["sh"])
    agent = StandIn(pane, f"{room.socket}:{pane}", log)
    start_from_shell(room, agent)
    return agent


def start_from_shell(room: TmuxRoom, agent: StandIn) -> None:
    starts = len(agent.events("begun"))
    room.tmux("send-keys", "-t", agent.pane, f"stty sane; {shlex.join(composer(agent.log))}", "C-j")
    wait_until("the program has started", lambda: len(agent.events("begun")) > starts)


def test_agent_away_during_restart_gets_its_messages_on_return(fleet: Fleet, room: TmuxRoom) -> None:
    beta = fleet["beta"]
    agent = agent_in_shell(room)
    beta.ok("attach", "--name", "returning", "--pane", agent.target, "--harness", "script")
    os.kill(agent.events("begun")[-1]["pid"], 9)
    wait_until(
        "the shell is in the foreground", lambda: room.fact(agent.pane, "pane_current_command") in ("sh", "dash")
    )
    short = send(beta, "returning", "for when you are back").short
    wait_until("the agent is away", lambda: _is_away(beta, "returning@beta"))
    beta.stop()
    beta.up()
    wait_until("the agent is still away", lambda: _is_away(beta, "returning@beta"))
    start_from_shell(room, agent)
    wait_state(beta, short, "injected")


def test_detached_agent_gets_no_messages_after_restart(fleet: Fleet, room: TmuxRoom) -> None:
    beta = fleet["beta"]
    agent = attach_fake_agent(room, beta, "released")
    beta.ok("detach", "released")
    short = send(beta, "released", "not now").short
    beta.stop()
    beta.up()
    other = attach_fake_agent(room, beta, "witness")
    to_witness = send(beta, "witness", "to you").short
    wait_state(beta, to_witness, "injected")
    assert (view(beta, short).state, agent.turns()) == ("waiting", [])
    assert len(other.turns()) == 1


def test_program_that_replaced_agent_while_daemon_was_down_gets_no_messages(fleet: Fleet, room: TmuxRoom) -> None:
    beta = fleet["beta"]
    agent = attach_fake_agent(room, beta, "replaced")
    beta.stop()
    log = room.folder / f"{secrets.token_hex(4)}.jsonl"
    room.tmux("respawn-pane", "-k", "-t", agent.pane, shlex.join(composer(log)))
    replacement = StandIn(agent.pane, agent.target, log)
    wait_until("the program has started", lambda: replacement.events("begun"))
    beta.up()
    short = send(beta, "replaced", "for the agent only").short
    wait_until("the agent is away", lambda: _is_away(beta, "replaced@beta"))
    assert (view(beta, short).state, replacement.turns()) == ("waiting", [])


def test_agent_hidden_by_wrong_tmux_directory_is_found_after_next_restart(
    fleet: Fleet, room: TmuxRoom, tmp_path: Path
) -> None:
    beta = fleet["beta"]
    attach_fake_agent(room, beta, "hidden")
    beta.stop()
    original = beta.env["TMUX_TMPDIR"]
    beta.env["TMUX_TMPDIR"] = str(tmp_path)
    beta.up()
    wait_until("the agent is away", lambda: _is_away(beta, "hidden@beta"))
    beta.stop()
    beta.env["TMUX_TMPDIR"] = original
    beta.up()
    wait_until("the agent is found", lambda: not _is_away(beta, "hidden@beta"))
    short = send(beta, "hidden", "are you there?").short
    wait_state(beta, short, "injected")
