"""An answer that can be neither a body nor a file."""

import os
import sys

from fleettrio._util.answers import has_omission
from fleettrio.errors import FAILED
from tests.support.e2e.calls import attach, call, inbox
from tests.support.in_process import InProcessFleet

TALKER = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", os.devnull]


def test_the_beginning_arrives_with_exit_code_3_and_lists_no_file():
    with InProcessFleet(
        "solo", standalone=True, more="[limits]\nbody_bytes = 2000\n[files]\nmessage_bytes = 2048\n"
    ) as fleet:
        host = fleet["solo"]
        attach(host, "worker", command=[*TALKER, "--answer", "x" * 3_000], stream=True)
        done = host.cli("send", "worker", "report", "--wait")
        assert (done.out.startswith(b"x" * 1_800), has_omission(done.out), "incomplete" in done.err) == (True,) * 3
        assert done.code == FAILED
        assert [view.files for view in inbox(host, all=True)] == [[]]
        call(host, "detach", name="worker")
