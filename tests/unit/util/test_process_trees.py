"""Ending everything that a program started."""

import os
import subprocess
import sys

from fleettrio._util.process_trees import end_tree, tree_mark
from fleettrio._util.processes import is_running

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
