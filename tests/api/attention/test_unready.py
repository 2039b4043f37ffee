"""Tasks for a command that cannot start are listed and notified on their sender's host, until it can."""

import pytest

from fleettrio.core.notify import stalls
from fleettrio.daemon.agents import activity_watch
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.attention import notified, run_command, wait_item, wait_none
from tests.support.e2e.calls import attach, send, wait_state


@pytest.fixture(autouse=True)
def _short_times(monkeypatch):
    monkeypatch.setattr(activity_watch, "CHECK_S", 0.2)
    monkeypatch.setattr(stalls, "STALL_S", 0.5)


def install(program, interpreter="/bin/sh"):
    new = program.with_suffix(".new")
    new.write_text(f"#!{interpreter}\ncat > /dev/null; exit 1\n")
    new.chmod(0o755)
    new.rename(program)


@pytest.mark.parametrize(
    ("missing", "sender", "to"), [("program", "box", "role:pool"), ("interpreter", "laptop", "only@box")]
)
def test_command_that_cannot_start_is_listed_until_it_is_repaired(fleet, tmp_path, missing, sender, to):
    host = fleet[sender]
    program = tmp_path / "work"
    install(program, tmp_path / "no-shell")
    attach(fleet["box"], "only", role="pool", command=[str(program)])
    if missing == "program":
        program.unlink()
    task = send(host, to, any=to == "role:pool")

    item = wait_item(fleet["laptop"], "stalled")
    assert (item.host, item.agent, item.reason, item.msg_id) == (sender, to, "not-ready", task.msg_id)
    assert str(program) in item.preview
    run_command(fleet["laptop"], item)
    (line,) = wait_until("it is notified", lambda: notified(host, "blocked"))
    assert (task.short in line, str(program) in line) == (True, False)

    install(program)
    wait_state(host, task.msg_id, "ended")
    wait_none(host, "stalled")
