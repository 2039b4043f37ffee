"""Agents under a real systemd: logouts, the policy for a process that runs out of memory, and literal commands."""

import shlex
import shutil
import sys

import pytest

from fleettrio._util.locks import lock_holder
from fleettrio._util.processes import arguments_of, is_running, status_of
from fleettrio.testing.hosts import Host, clean_environment
from fleettrio.testing.waiting import wait_until
from tests.support.user_systemd import SESSION, commands_run, unit_of, user_systemd

pytestmark = pytest.mark.needs_root

PROFILE = """
[[profile]]
name = "coder"
command = ["sh", "-c", "echo $$ > pane.pid; exec {python} -P -m fleettrio.demo.worker --log log --hold hold"]
cwd = "{work}"
harness = "script"
"""
SCRIPT = 'echo $$ > "$0/stream.pid"; while read -r line; do :; done'
TEXT = ["${HOME}", "$HOME", "$$", "%h 100%", ";", "\\n"]
# Each imitates a version of systemd-run with the installed one.
VERSIONS = {
    "rejects the policy": 'case "$*" in *OOMPolicy*) exit 1;; esac',
    "expands by default": """
case "$*" in *--expand-environment=no*) literal=1;; esac
for word; do
  shift
  [ "$literal" ] || word=$(printf '%s\\n' "$word" | sed 's/[$]{[A-Z]*}//g; s/[$][$]/$/g')
  [ "$word" = --expand-environment=no ] || set -- "$@" "$word"
done""",
}


@pytest.fixture
def systemd(home):
    with user_systemd(home) as manager:
        yield manager


@pytest.fixture
def desk(systemd):
    host = Host("desk", systemd.home / "home", clean_environment() | systemd.env)
    host.configure(more=PROFILE.format(python=sys.executable, work=systemd.home))
    (systemd.home / ".profile").write_text(f"export PATH={shlex.quote(systemd.env['PATH'])}\n")
    return host


def start_agents(desk, systemd):
    """Start an agent in a pane and a stream agent. Return the pids of the tmux server and of the stream program."""
    desk.ok("spawn", "coder")
    command = shlex.join(["sh", "-c", SCRIPT, str(systemd.home), *TEXT])
    desk.ok("attach", "--name", "stream", "--command", command, "--stream")
    pane, stream = (systemd.home / f"{name}.pid" for name in ("pane", "stream"))
    wait_until("the stream program has started", lambda: stream.exists() and stream.read_text())
    return status_of(int(pane.read_text())).ppid, int(stream.read_text())


@pytest.mark.parametrize("lingers", [False, True])
def test_agents_outlive_the_daemon_and_a_logout(desk, systemd, lingers):
    if lingers:
        systemd.lingering.touch()
    desk.ok("up")
    pids = start_agents(desk, systemd)
    assert [unit_of(pid) != SESSION for pid in pids] == [lingers, lingers]
    assert len({SESSION, *map(unit_of, pids)}) == (3 if lingers else 1)
    assert arguments_of(pids[1])[2:] == [SCRIPT, str(systemd.home), *TEXT]
    desk.ok("down")
    systemd.log_out()
    assert all(map(is_running, pids))
    desk.ok("up")
    desk.ok("send", "coder", "still there?", "--wait")


def test_agent_started_from_the_command_line_outlives_a_logout(desk, systemd):
    systemd.program("opencode", '#!/bin/sh\n[ "$1" = --version ] && exec echo 2.2.5\necho up\nexec sleep 600\n')
    desk.ok("opencode", "--detach", "--name", "a")
    pid = desk.agent("a@desk").pid
    assert unit_of(status_of(pid).ppid) == SESSION
    systemd.log_out()
    assert is_running(pid)


@pytest.mark.parametrize("start", ["service", "terminal"])
def test_no_unit_stops_when_one_of_its_processes_runs_out_of_memory(desk, systemd, start):
    if start == "service":
        desk.ok("service", "install")
    else:
        with commands_run(systemd.in_terminal):
            desk.ok("up")
    units = {unit_of(pid) for pid in (lock_holder(desk.paths.store), *start_agents(desk, systemd))}
    assert [systemd.show(unit, "OOMPolicy") for unit in units] == ["continue"] * 3


@pytest.mark.parametrize("version", VERSIONS)
def test_command_reaches_its_scope_unchanged(desk, systemd, version):
    systemd.program("systemd-run", f'#!/bin/sh\n{VERSIONS[version]}\nexec {shutil.which("systemd-run")} "$@"\n')
    systemd.lingering.touch()
    desk.ok("up")
    server, stream = start_agents(desk, systemd)
    assert arguments_of(stream)[2:] == [SCRIPT, str(systemd.home), *TEXT]
    assert len({SESSION, unit_of(server), unit_of(stream)}) == 3


def test_missing_lingering_is_reported_if_a_logout_would_stop_the_daemon(desk, systemd):
    def results():
        checks = desk.cli("doctor", "--json").json()["checks"]
        return [(check["reason"], check["ok"]) for check in checks if check["name"] == "logout"]

    desk.ok("up")
    assert results() == []
    with commands_run(systemd.in_terminal):
        desk.ok("restart")
    assert results() == [("not-lingering", True)]
    desk.ok("service", "install")
    assert results() == []
    systemd.lingering.unlink()
    assert results() == [("not-lingering", False)]


def test_agents_start_without_a_scope_if_the_manager_has_died(desk, systemd):
    systemd.lingering.touch()
    systemd.lose_power()
    (systemd.runtime / "systemd").mkdir()
    (systemd.runtime / "systemd" / "private").touch()
    desk.ok("up")
    assert {unit_of(pid) for pid in start_agents(desk, systemd)} == {SESSION}
