"""Ctrl-C while a command's modules are still being imported."""

import subprocess
import sys

import pytest

INTERRUPT_ON_IMPORT = """
import os, signal, sys
from fleettrio.__main__ import main

class CtrlC:
    def find_spec(name, *_):
        if name == sys.argv[-1]:
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, CtrlC)
main()
"""


@pytest.mark.parametrize(
    ("command", "module"),
    [
        ("status", "fleettrio.cli.main"),
        ("status", "click"),
        ("status", "fleettrio.errors"),
        ("mcp", "fleettrio.integrations.mcp_shim"),
        ("hook", "fleettrio.integrations.hook"),
    ],
)
def test_interrupt_during_import_exits_silently(command: str, module: str) -> None:
    program = [sys.executable, "-c", INTERRUPT_ON_IMPORT, command, module]
    done = subprocess.run(program, capture_output=True, text=True, timeout=90)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")
