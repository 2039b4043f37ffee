"""Ending everything that a program started."""

import os
import resource
import subprocess
import sys

import pytest
import trio

from fleettrio._util import process_trees, processes
from fleettrio._util.process_trees import end_tree, stamper, tree_mark
from fleettrio._util.processes import is_running, wait_for_exit
from fleettrio.panes.processes import end_process, process_of
from tests.support.patching import patch_in_module

LEAVES_SERVERS = """
import signal, subprocess
signal.signal(signal.SIGTERM, signal.SIG_IGN)
for options in ({}, {"start_new_session": True}, {"env": {}}):
    print(subprocess.Popen(["/bin/sleep", "300"], stdout=subprocess.DEVNULL, **options).pid)
"""


def leave_servers(name):
    command = [sys.executable, "-c", LEAVES_SERVERS]
    output = subprocess.check_output(command, env=os.environ | tree_mark(name), start_new_session=True)
    return [int(pid) for pid in output.split()]


def test_orphans_end_and_other_trees_stay(tmp_path):
    first = leave_servers(f"{tmp_path}/1")
    second = leave_servers(f"{tmp_path}/2")
    try:
        assert end_tree(f"{tmp_path}/1", grace_s=0.1)
        assert [is_running(pid) for pid in first + second] == [False] * 3 + [True] * 3
    finally:
        assert end_tree(f"{tmp_path}/2", grace_s=0)


def test_a_daemon_that_a_member_started_does_not_end_its_own_children(tmp_path):
    program = f"""
import subprocess
from {end_tree.__module__} import end_tree
with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as child:
    assert end_tree({str(tmp_path)!r}) and child.poll() is None
"""
    subprocess.run([sys.executable, "-c", program], preexec_fn=stamper(tree_mark(str(tmp_path))), check=True)


def test_process_without_a_limit_has_no_stamp(monkeypatch):
    monkeypatch.setattr(process_trees, "lock_limit_of", lambda _: resource.RLIM_INFINITY)
    assert process_trees._stamped_numbers(os.getpid()) == ()


@pytest.mark.parametrize("is_tree", [False, True], ids=["session", "tree"])
def test_no_shell_runs_its_next_command(tmp_path, monkeypatch, is_tree):
    """The pids are spread out, so that a set does not happen to list them in order."""
    script = """
    nest() { seq 20 | xargs -n1 true; if [ $1 = 0 ]; then echo; exec sleep 300; fi; (nest $(($1 - 1))); : > next; }
    nest 12
    """
    patch_in_module(monkeypatch, processes, os, kill=lambda pid, how: (os.kill(pid, how), wait_for_exit(pid, 0.1)))
    env = os.environ | tree_mark(str(tmp_path))
    with subprocess.Popen(
        ["sh", "-c", script], cwd=tmp_path, env=env, stdout=subprocess.PIPE, start_new_session=True
    ) as shell:
        shell.stdout.readline()
        if is_tree:
            assert end_tree(str(tmp_path))
        else:
            trio.run(end_process, process_of(shell.pid))
    assert not (tmp_path / "next").exists()
