"""Ask a client for its version, however it was installed.

No file can tell: a shim or a wrapper script selects the version when it runs, and Copilot CLI and Qwen Code run updates
from outside their packages. For the same reasons, an answer is not remembered.
"""

import contextlib
import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
lazy import tempfile

from fleettrio._util.process_groups import wait_or_kill

_ANSWER_S = 20.0
_MAX_OUTPUT_BYTES = 65_536


def ask_version(client: str, command: Sequence[str], env: Mapping[str, str], cwd: Path) -> str:
    """Return the version of the client that `command` starts, or "" if it prints none. Blocks, usually briefly."""
    with contextlib.suppress(OSError), tempfile.TemporaryFile() as output:  # a child could keep a pipe open
        if _succeeds([*command, "--version"], env, cwd, output.fileno()):
            printed = os.pread(output.fileno(), _MAX_OUTPUT_BYTES, 0)
            return _version_in(printed.decode(errors="replace"), client)
    return ""


def _succeeds(argv: Sequence[str], env: Mapping[str, str], cwd: Path, output: int) -> bool:
    """Run a program without a terminal, so that a wrapper cannot wait for its user."""
    quiet = subprocess.DEVNULL
    program = subprocess.Popen(argv, stdin=quiet, stdout=output, stderr=quiet, env=env, cwd=cwd, start_new_session=True)
    return wait_or_kill(program, _ANSWER_S) == 0


def _version_in(printed: str, client: str) -> str:
    """Take a version that begins a line or follows the client's name, because a wrapper may print that of Node.js."""
    before = rf"(?:^|\b{re.escape(client)}(?:[ -]cli)? )"
    found = re.search(rf"{before}v?(\d{{1,9}}\.\d{{1,9}}\.\d{{1,9}})(?!\.?\d)", printed, re.IGNORECASE | re.MULTILINE)
    return found[1] if found else ""
