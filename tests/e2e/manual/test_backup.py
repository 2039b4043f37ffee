"""Follow the backup guide's schedules and its move as printed. `tests/release/e2e/test_operations.py` has the rest."""

import re
import shlex
import subprocess

import pytest

from fleettrio._util.locks import lock_holder
from fleettrio.testing.hosts import COMMAND, Host, clean_environment
from tests.architecture.sources import ROOT
from tests.support.e2e.calls import attach, send, take_texts
from tests.support.e2e.machines import kill_services
from tests.support.user_systemd import user_systemd

PAGE = (ROOT / "docs/how-to/backup.md").read_text("utf-8")


def block(start):
    return re.search(rf"```\w+\n({re.escape(start)}.*?)```", PAGE, re.DOTALL)[1]


def job(home, script, *prefix, **env):
    """Run a script as cron does: without a terminal, and with almost no variables."""
    env = {"HOME": str(home), "PATH": "/usr/bin:/bin", **env}
    command = [*prefix, "sh", "-ec", script]
    options = {"capture_output": True, "text": True, "start_new_session": True}
    return subprocess.run(command, env=env, cwd=home, stdin=subprocess.DEVNULL, check=False, **options)


@pytest.fixture
def desk(home):
    program = home / ".fleettrio/bin/fleettrio"
    program.parent.mkdir(parents=True)
    program.write_text(f'#!/bin/sh\nexec {shlex.join(COMMAND)} "$@"\n')
    program.chmod(0o700)
    host = Host("desk", home / "host", clean_environment() | {"HOME": str(home)})
    script = block("cat > ~/backup-fleettrio").replace("\nPATH=", "\nexport FLEETTRIO_HOME=~/host\nPATH=")
    assert job(home, script).returncode == 0
    try:
        host.ok("up")
        yield host
    finally:
        kill_services(host)


def by_hand(home, script):
    return job(home, script, PATH=f"{home}/.fleettrio/bin:/usr/bin:/bin", FLEETTRIO_HOME=str(home / "host"))


@pytest.mark.release
def test_the_crontab_line_saves_a_running_host(desk, home):
    reader = attach(desk, "reader")
    sent = send(desk, "reader").msg_id
    line = block("30 3 ").split(maxsplit=5)[5]
    assert "%" not in line  # cron would end the command there
    for _ in range(2):  # a week later, the file exists
        done = job(home, line)
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    desk.ok("down")
    desk.ok("restore", str(max((home / "backups").iterdir())))
    desk.ok("up")
    desk.ok("resume", "--all")
    assert take_texts(desk, reader) == {"hello": sent}


@pytest.mark.needs_root
def test_the_timer_saves_a_running_host(desk, home):
    with user_systemd(home) as systemd:
        done = job(home, block("mkdir -p ~/.config/systemd"), *systemd.in_session, **systemd.env)
        assert done.returncode == 0, done.stderr
        assert systemd.show("backup-fleettrio.timer", "SubState") == "waiting"
        systemd.systemctl("start", systemd.show("backup-fleettrio.timer", "Unit"))
    assert [file.stat().st_mode & 0o777 for file in (home / "backups").iterdir()] == [0o600]


@pytest.mark.release
def test_a_job_can_follow_its_hint_but_an_agent_does_not_get_it(desk, home):
    refused = by_hand(home, "fleettrio backup saved.db")
    assert (refused.returncode != 0, (home / "saved.db").exists()) == (True, False)
    [file] = re.findall(r"/\S+/operator.token", refused.stderr)
    assert by_hand(home, f"FLEETTRIO_TOKEN=$(cat {file}) fleettrio backup saved.db").returncode == 0

    refused = desk.cli("backup", str(home / "other.db"), token=attach(desk, "agent"))
    assert (refused.code != 0, "operator.token" in refused.err) == (True, False)


def test_a_home_is_moved(desk, home):
    reader = attach(desk, "reader")
    sent = send(desk, "reader").msg_id
    moved = Host("desk", home / "fleet-home")
    try:
        done = by_hand(home, f"export FLEETTRIO_TOKEN={desk.operator_token}\n" + block("fleettrio down\nmv"))
        assert (done.returncode, lock_holder(desk.paths.store)) == (0, None), done.stderr
        assert take_texts(moved, reader) == {"hello": sent}
    finally:
        kill_services(moved)
