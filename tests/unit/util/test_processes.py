"""Process inspection with real processes, on Linux and on simulated macOS."""

import contextlib
import ctypes
import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from fleettrio._util import processes
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.socket.auth.callers import CallerRules, lineage
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.panes.processes import Process, end_process, process_of
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.client_program import client_environment
from tests.support.macos import BOOTED_US, KinfoProc, each_system, macos  # noqa: F401 - fixtures
from tests.support.patching import patch_in_thread
from tests.support.processes import signal_each

on_each_system = pytest.mark.usefixtures("each_system")

OWN_TERMINAL = "fcntl.ioctl(0, termios.TIOCSCTTY, 0)"
CHILD_IN_OWN_GROUP = "extra = subprocess.Popen(['sleep', '600'], process_group=0).pid"


@contextlib.contextmanager
def running(*lines, **options):
    """Run Python statements in a new session, which then waits. Its `extra` variable may name a child."""
    script = ("import fcntl, os, signal, subprocess, termios", "extra = 0", *lines, "print(extra, flush=True)")
    command = [sys.executable, "-S", "-c", "\n".join((*script, "signal.pause()"))]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True, **options) as leader:
        leader.extra = int(leader.stdout.readline())
        extra = psutil.Process(leader.extra) if leader.extra else None
        try:
            yield leader
        finally:
            leader.kill()
            if extra:
                signal_each([extra])


@contextlib.contextmanager
def terminal():
    ours, theirs = pty.openpty()
    try:
        yield theirs
    finally:
        os.close(ours)
        os.close(theirs)


def test_simulated_record_has_the_size_that_macos_uses():
    assert ctypes.sizeof(KinfoProc) == 648


@on_each_system
def test_process_without_a_terminal():
    with running(env={"A": "b=c", "EMPTY": "", "LC_ALL": "C"}) as child:
        status = processes.status_of(child.pid)
        assert (status.ppid, status.session, status.tty, status.foreground_group) == (os.getpid(), child.pid, "", 0)
        assert processes.environment_of(child.pid) == {"A": "b=c", "EMPTY": "", "LC_ALL": "C"}
        assert processes.arguments_of(child.pid) == child.args
        assert processes.user_of(child.pid) == os.geteuid()


@on_each_system
@pytest.mark.parametrize("pid", [0, -1, 2**31 - 1, 2**32 + 1, 2**70])
def test_unknown_pid_has_no_details(pid):
    assert (processes.status_of(pid), processes.user_of(pid), processes.is_running(pid)) == (None, None, False)
    assert (processes.arguments_of(pid), processes.environment_of(pid), processes.descendants_of(pid)) == ([], {}, [])


@on_each_system
def test_terminal_opened_after_the_first_lookup_is_found():
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            tty = stack.enter_context(terminal())
            child = stack.enter_context(running(OWN_TERMINAL, stdin=tty))
            assert processes.status_of(child.pid).tty == os.ttyname(tty)


@on_each_system
def test_client_environment_is_that_of_the_foreground_job():
    job = "extra = subprocess.Popen(['/opt/codex', '600'], 0, '/bin/sleep', process_group=0, env={'PATH': '/x'}).pid"
    with terminal() as tty, running(OWN_TERMINAL, job, "os.tcsetpgrp(0, extra)", stdin=tty) as shell:
        wait_until("the job has its environment", lambda: processes.environment_of(shell.extra))
        assert processes.status_of(shell.pid).foreground_group == shell.extra
        agent = Entity(gid="gid", name="agent", salt=b"", pid=shell.pid, harness="codex")
        assert client_environment(agent, {"FALLBACK": "1"}) == {"PATH": "/opt:/x"}
    assert client_environment(agent, {"FALLBACK": "1"}) == {"FALLBACK": "1"}


@on_each_system
def test_callers_are_identified_without_a_subprocess(monkeypatch):
    with running(env={"CLAUDECODE": "1"}) as child:
        patch_in_thread(monkeypatch, subprocess, "Popen", lambda *_, **__: pytest.fail("a process was started"))
        ancestors = lineage(child.pid, read_process)
    assert [process.pid for process in ancestors[:3]] == [child.pid, os.getpid(), os.getppid()]
    assert ancestors[0].marks == ("CLAUDECODE",)


def test_process_with_unreadable_details_keeps_its_ancestors(macos, monkeypatch):  # noqa: F811
    """On macOS, root's `login` is an ancestor of every shell in a terminal window."""

    def deny(process):
        raise psutil.AccessDenied(process.pid)

    monkeypatch.setattr(psutil.Process, "cmdline", deny)
    monkeypatch.setattr(psutil.Process, "environ", deny)
    assert read_process(os.getpid()).ppid == os.getppid()


@on_each_system
def test_reused_terminal_does_not_belong_to_the_agent_that_had_it():
    def caller_of(pid, pane_pid):
        agent = Entity(gid="gid", name="agent", salt=b"", pid=pane_pid, tty=os.ttyname(tty), status="away")
        rules = CallerRules(uid=0, human="human", entities=lambda: [agent], read=read_process)
        return rules.decide(rules.lineage(pid)[:1], 0, "")

    with terminal() as tty, running(OWN_TERMINAL, CHILD_IN_OWN_GROUP, stdin=tty, env={}) as shell:
        assert caller_of(shell.extra, shell.pid).rule == "away"
        assert caller_of(shell.extra, os.getpid()).is_operator


@on_each_system
def test_identity_needs_the_same_start_time_and_ends_with_the_process():
    with running() as child:
        process = process_of(child.pid)
        assert process.started > 0
        assert process.is_alive
        assert not Process(child.pid, process.started - 1).is_alive
        child.kill()
        wait_until("the unreaped child counts as exited", lambda: not process.is_alive)
        assert process_of(child.pid) is None


def test_start_time_on_linux_is_in_ticks_as_stored_by_earlier_releases():
    with running("open('/proc/self/comm', 'w').write('a) 1 (b')") as child:
        ticks = int(Path(f"/proc/{child.pid}/stat").read_text().split()[23])  # field 22; the name has two spaces
        assert process_of(child.pid) == Process(child.pid, ticks)
        assert not Process(child.pid, 0).is_alive


def test_start_time_of_zero_on_macos_matches_the_process_but_not_its_session(macos):  # noqa: F811
    with running(CHILD_IN_OWN_GROUP) as leader:
        assert Process(leader.pid, 0).is_alive
        assert list(processes.session_members(leader.pid, 0)) == []


def test_lone_argument_keeps_its_spaces():
    with subprocess.Popen(["/My Tools/claude"], executable="cat", stdin=subprocess.PIPE) as child:
        assert wait_until("the program runs", lambda: processes.arguments_of(child.pid)) == ["/My Tools/claude"]


@on_each_system
async def test_ending_a_process_ends_children_in_other_groups():
    with running(CHILD_IN_OWN_GROUP) as leader, running() as unrelated:
        assert processes.descendants_of(leader.pid) == [leader.extra]
        await end_process(process_of(leader.pid))
        assert [*map(processes.is_running, (leader.pid, leader.extra, unrelated.pid))] == [False, False, True]


@on_each_system
async def test_session_of_a_reused_pid_is_not_ended():
    with running(CHILD_IN_OWN_GROUP) as leader:
        await end_process(Process(leader.pid, process_of(leader.pid).started - 1))
        assert processes.is_running(leader.pid)
        assert processes.is_running(leader.extra)


def test_session_on_macos_survives_a_clock_change_but_not_a_reboot(macos):  # noqa: F811
    with running(CHILD_IN_OWN_GROUP) as leader:
        started = process_of(leader.pid).started
        macos.started[leader.extra] = started - 3_600_000_000
        leader.kill()
        leader.wait()
        assert list(processes.session_members(leader.pid, started)) == [leader.extra]
        assert list(processes.session_members(leader.pid, BOOTED_US - 1)) == []


@on_each_system
def test_suspend_returns_once_the_child_has_stopped_and_keeps_its_exit_status():
    with running() as child:
        processes.suspend(child.pid)
        assert psutil.Process(child.pid).status() == psutil.STATUS_STOPPED
        os.kill(child.pid, signal.SIGKILL)
        processes.suspend(child.pid)
        assert child.wait() == -signal.SIGKILL


def test_cli_and_hook_load_without_psutil():
    modules = ("cli.main", "cli.agents.start", "cli.agents.attach", "cli.admin.doctor", "clients.hook")
    program = "".join(f"import fleettrio.{name}; " for name in modules) + "import sys; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert "fleettrio._util.processes" in loaded
    assert "psutil" not in loaded
