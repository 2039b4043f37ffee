"""A client whose layout has changed is reported with its version, also to a sender on another host."""

import os

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, send

CLIENT = """#!/bin/sh
[ "$1" = --version ] && until [ -e "$0.go" ]; do sleep 0.2; done && exec echo codex-cli 9.8.7
echo a new layout
read line
printf '› Ask Codex to do anything\\n\\n  footer'
read line
"""


def test_send_list_and_doctor_name_the_client_version(fleet, room, tmp_path):
    alpha, beta, program = fleet["alpha"], fleet["beta"], tmp_path / "codex"
    program.write_text(CLIENT)
    program.chmod(0o755)
    pane = room.run(["env", f"PATH={os.defpath}", str(program)])
    wait_until("the client runs", lambda: "layout" in room.screen(pane))
    beta.ok("attach", "--name", "new", "--pane", f"{room.socket}:{pane}", "--harness", "codex")
    wait_until("the problem is reported before any send", lambda: beta.agent("new@beta").problem)
    program.with_suffix(".go").touch()
    wait_until("the version is added", lambda: "9.8.7" in beta.agent("new@beta").problem)
    assert "9.8.7" in beta.ok("list").text
    doctor = beta.cli("doctor")
    assert doctor.code != 0
    assert "9.8.7" in doctor.text

    wait_until("alpha lists the agent", lambda: alpha.agent("new@beta"))
    for host in (alpha, beta):
        with host.popen("send", "new@beta", "hello", "--wait", "--timeout", "60s") as send:
            assert any(b"9.8.7" in line for line in send.stderr)
            assert send.poll() is None
            send.kill()
    assert "fleettrio" not in room.screen(pane)

    room.tmux("send-keys", "-t", pane, "Enter")
    wait_until("the report is withdrawn", lambda: not beta.agent("new@beta").problem)


DIALOG = """#!/bin/sh
[ "$1" = --version ] && exec echo codex-cli 9.8.7
stty raw -echo
echo Make this your default?
head -c 1 > "$0.key"
printf '\\r\\n› Ask Codex to do anything\\r\\n\\r\\n  footer'
cat > "$0.typed"
"""


def test_unknown_dialog_that_keeps_a_task_waiting_blocks_the_agent_until_it_is_interrupted(room, tmp_path):
    program, notified = tmp_path / "codex", tmp_path / "notified"
    program.write_text(DIALOG)
    program.chmod(0o755)
    command = f"sh,-c,echo {{what}} >> {notified}"
    with Fleet(None, "alpha", env={**room.env, "FLEETTRIO_NOTIFY_COMMAND": command}) as hosts:
        host, pane = hosts["alpha"], room.run(["env", f"PATH={os.defpath}", str(program)])
        wait_until("the client runs", lambda: "default" in room.screen(pane))
        attach(host, "new", pane=f"{room.socket}:{pane}", harness="codex")
        wait_until("the problem is reported", lambda: host.agent("new@alpha").problem)
        assert host.agent("new@alpha").status == "idle"
        send(host, "new", "hello")
        wait_until("the operator is notified", lambda: notified.exists() and "blocked" in notified.read_text())
        assert host.agent("new@alpha").status == "blocked"
        host.ok("interrupt", "new")
        wait_until("the key is read", program.with_suffix(".typed").exists)
        assert program.with_suffix(".key").read_bytes() == b"\x1b"
        wait_until("the task is typed", program.with_suffix(".typed").read_bytes)
