"""Problems that block a daemon or a delivery are reported, and unaffected work continues."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from fleettrio.daemon.doctor.checks import RESTART
from fleettrio.daemon.store.errors import SPACE_FIX
from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host, Outcome
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.support.e2e.calls import attach, call, send, view, wait_state, wait_status_text
from tests.support.e2e.workers import attach_fake_agent

HOLD_INBOX = Path(__file__).with_name("hold_inbox.py")


# --- daemon start-up, configuration and storage


def test_second_daemon_on_same_home_exits_and_names_the_first(fleet: Fleet) -> None:
    alpha = fleet["alpha"]
    done = alpha.cli("up", "--foreground")
    assert done.code == 3
    assert f"pid {alpha.pid}" in done.err
    assert "fleettrio down" in done.err
    assert str(alpha.pid) in alpha.ok("up").text
    assert "--keep-env" in alpha.ok("up", "--keep-env").err
    assert alpha.status().broker == "connected"


def test_daemon_that_needs_a_restart_is_reported_by_init_up_doctor_and_status() -> None:
    with tempfile.TemporaryDirectory(prefix="ft-") as folder:
        solo = Host("solo", Path(folder))
        solo.configure()
        solo.up()
        try:
            init_output = solo.ok("init", "--new-fleet", "home").text
            why = solo.status().out_of_date
            assert "fleet home" in why
            for output in (init_output, solo.ok("up").err):
                assert re.search(f"{re.escape(why)}.*fleettrio restart", " ".join(output.split()))
            doctor = solo.cli("doctor")
            assert (doctor.code, why in " ".join(doctor.text.split())) == (3, True)
            solo.stop()
            solo.up()
            assert solo.status().out_of_date == ""
            solo.configure(more="# only a comment")
            assert solo.status().out_of_date == ""
            solo.configure(more='[[profile]]\nname = "new"\ncommand = ["/no/such/program"]\nroots = ["/"]\ncwd = "/"')
            assert solo.status().out_of_date == ""
            assert "no-program" in [check["reason"] for check in solo.cli("doctor", "--json").json()["checks"]]
            solo.configure(more="[limits]\nbody_bytes = 2000")
            assert "fleettrio.toml" in solo.status().out_of_date
            assert RESTART in solo.status().problems[0]
            solo.stop()
            solo.up()
            assert solo.status().problems == []
        finally:
            solo.stop()


def test_all_configuration_errors_are_reported_together(tmp_path: Path) -> None:
    home = tmp_path / "home"
    home.mkdir(mode=0o700)
    (home / "fleettrio.toml").write_text(
        '[host]\nid = "Not A Host"\n[broker]\nuris = ["http://x"]\npassword_file = "p"\n'
        '[timers]\nbeat_s = "soon"\nbaet_s = 1\n[limts]\n'
    )
    host = Host("wrong", home)
    for command in (("up", "--foreground"), ("up",), ("config", "check"), ("doctor",)):
        done = host.cli(*command)
        assert done.code in (2, 3), done
        output = done.text + done.err
        for key in ("host.id", "broker.uris[0]", "broker.user", "timers.beat_s", "timers.baet_s", "limts"):
            assert key in output, (command, key, output)
        assert '"beat_s"' in output, "the misspelt key gets a suggestion"


@pytest.mark.needs_root
def test_sends_fail_on_a_full_disk_and_recover(tmp_path: Path) -> None:
    with Fleet(None, "solo") as standalone:
        solo = standalone["solo"]
        attach(solo, "reader")
        solo.stop()
        state, backup = solo.paths.state_dir, tmp_path / "kept"
        shutil.copytree(state, backup)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=3m,mode=0700", "tmpfs", state], check=True)
        try:
            shutil.copytree(backup, state, dirs_exist_ok=True)
            solo.up()
            filler = state / "filler"
            with pytest.raises(OSError, match="No space left"):
                _fill(filler)
            body = b"x" * 100_000
            failed = wait_until(
                "a send fails on the full disk", lambda: _error_if_failed(solo.cli("send", "reader", "-", given=body))
            )
            assert "full" in failed or "space" in failed
            wait_until("status reports the full disk", lambda: _reports_full_disk(solo))
            assert solo.status().next_step == SPACE_FIX
            filler.unlink()
            wait_until("sends succeed again", lambda: solo.cli("send", "reader", "after").code == 0)
        finally:
            solo.kill()
            subprocess.run(["umount", "-l", state], check=True)


def _reports_full_disk(host: Host) -> bool:
    return any("disk" in problem or "space" in problem for problem in host.status().problems)


def _fill(file: Path) -> None:
    with file.open("wb", buffering=0) as opened:
        while True:
            opened.write(bytes(4096))


def _error_if_failed(done: Outcome) -> str:
    return done.err if done.code == 3 else ""


# --- an inbox locked by another gateway


@pytest.mark.release
def test_locked_inbox_waits_for_the_lock_without_blocking_other_inboxes(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    attach(beta, "contested")
    tokens = {"free": attach(beta, "free")}
    tokens["contested"] = beta.ok("token", "create", "--name", "contested", "--json").json()["token"]
    agent = wait_until("alpha lists the agent", lambda: alpha.agent("contested@beta"))
    wait_until("alpha lists the other agent", lambda: alpha.agent("free@beta"))
    beta.stop()
    uri = fleet.uri().replace("amqp://", "amqp://guest:guest@")
    command = [sys.executable, str(HOLD_INBOX), uri, "beta", agent.gid]
    other = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=beta.env)
    try:
        assert other.stdout is not None
        assert other.stdout.readline() == b"held\n"
        beta.up()
        expected = ["open", "waiting-for-lock"]
        wait_until(
            "only the free inbox is open", lambda: [_inbox_state(beta, f"{name}@beta") for name in tokens] == expected
        )
        alpha.ok("send", "free@beta", "to the free one")
        assert "to the free one" in beta.ok("inbox", "--take", "--wait", "50", token=tokens["free"]).text
        wait_until("the daemon reports the lock", lambda: "waiting-for-lock" in str(call(beta, "doctor")))
        assert "waiting-for-lock" in beta.cli("doctor").text
    finally:
        other.communicate(timeout=90)
    wait_until("the contested inbox is open", lambda: _inbox_state(beta, "contested@beta") == "open")
    alpha.ok("send", "contested@beta", "to the contested one")
    assert "to the contested one" in beta.ok("inbox", "--take", "--wait", "50", token=tokens["contested"]).text


def _inbox_state(host: Host, address: str) -> str:
    agent = host.agent(address)
    return agent.inbox if agent else ""


# --- an agent that cannot accept messages


def test_delivery_waits_until_pane_leaves_copy_mode(fleet: Fleet, room: TmuxRoom) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = attach_fake_agent(room, beta, "reading")
    wait_until("alpha lists the agent", lambda: alpha.agent("reading@beta"))
    room.tmux("copy-mode", "-t", agent.pane)
    short = send(alpha, "reading@beta", "when you are done reading").short
    wait_status_text(beta, short, "copy mode")
    assert "copy mode" in view(beta, short).sentence
    assert agent.turns() == []
    room.tmux("send-keys", "-t", agent.pane, "-X", "cancel")
    wait_state(alpha, short, "injected")
    assert [unframe(turn) for turn in agent.turns()] == ["when you are done reading"]


def test_message_for_dead_pane_stays_queued_without_blocking_other_agents(fleet: Fleet, room: TmuxRoom) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    agent = attach_fake_agent(room, beta, "mortal")
    attach_fake_agent(room, beta, "neighbour")
    wait_until("alpha lists both agents", lambda: alpha.agent("mortal@beta") and alpha.agent("neighbour@beta"))
    os.kill(agent.pid, 9)
    wait_until("the pane is dead", lambda: room.fact(agent.pane, "pane_dead") == "1")
    short = send(alpha, "mortal@beta", "are you there?").short
    wait_until("the agent is away", lambda: (found := beta.agent("mortal@beta")) and found.status == "away")
    assert view(alpha, short).state in ("waiting", "held")
    other = send(alpha, "neighbour@beta", "and you?").short
    wait_state(alpha, other, "injected")
    restarted = attach_fake_agent(room, beta, "mortal")
    wait_state(alpha, short, "injected")
    assert [unframe(turn) for turn in restarted.turns()] == ["are you there?"]
