"""Command output for a transfer between two hosts that fails or stalls."""

import json
import os
import pty
import subprocess
import sys
import time

import pytest

from fleettrio.core.model.actions import RecordSent
from fleettrio.daemon.store.writer import Writer
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import BOUND_S, wait_until
from fleettrio.wire.files import PUSH_BYTES
from tests.support.e2e.calls import attach, call, inbox
from tests.support.in_process import InProcessFleet


@pytest.fixture
def hosts():
    with InProcessFleet("alpha", "beta") as fleet:
        yield fleet["alpha"], fleet["beta"]


@pytest.fixture
def large(tmp_path):
    (path := tmp_path / "screen.png").write_bytes(bytes(PUSH_BYTES + 1))
    return str(path)


@pytest.fixture
def slow_failure(monkeypatch):
    """Delay the commit of a sent message's failure, so that the daemon's memory is ahead of its store."""
    commit = Writer._commit

    def delayed(writer, group):
        actions = [action for ticket in group for action in getattr(ticket.work, "actions", ())]
        if any(isinstance(action, RecordSent) and action.row.state == "failed" for action in actions):
            time.sleep(1)
        commit(writer, group)

    monkeypatch.setattr(Writer, "_commit", delayed)


def test_send_on_a_terminal_fails_if_the_recipient_has_a_lower_limit(hosts, large, slow_failure):
    alpha, beta = hosts
    beta.stop()
    with beta.paths.config_file.open("a") as config:
        config.write("\n[files]\nmessage_bytes = 1048576\n")
    beta.up()
    attach(beta, "reader", seen_from=alpha)
    controller, terminal = pty.openpty()
    command = [sys.executable, "-m", "fleettrio", "send", "reader@beta", "text", "--attach", large]
    env = {**alpha.env, "FLEETTRIO_TOKEN": alpha.operator_token}
    assert subprocess.run(command, env=env, stderr=terminal, timeout=BOUND_S, check=False).returncode == FAILED
    screen = os.read(controller, 10_000)
    assert b"message_bytes" in screen
    os.close(controller)
    os.close(terminal)


def test_recipient_explains_a_message_whose_sender_is_offline(hosts, large, monkeypatch):
    alpha, beta = hosts
    token = attach(beta, "reader", seen_from=alpha)
    beta.stop()
    short = alpha.ok("send", "reader@beta", "text", "--attach", large).text.split()[0]
    alpha.ok("send", "reader@beta", "later")
    alpha.stop()
    beta.up()
    wait_until("both messages are queued", lambda: len(inbox(beta, token)) == 2)
    assert "0 of 16 MiB" in beta.ok("inbox", token=token).text
    taken = beta.ok("inbox", "--take", token=token)
    assert (taken.text, short in taken.err) == ("", True)
    with monkeypatch.context() as patched:
        patched.setattr("fleettrio.core.fleet.roster.OFFLINE_AFTER_MS", 500)  # beta missed alpha's last heartbeat
        wait_until("doctor fails", lambda: any(check.name == "files alpha" for check in call(beta, "doctor").checks))
    alpha.up()
    for host in hosts:
        found = json.loads(host.ok("history", "--search", "screen.png", "--json").out)["messages"]
        assert [message["short"] for message in found] == [short]
