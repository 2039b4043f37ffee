"""Show long output through the pager that git would use."""

import os
import shutil
import signal
import subprocess
import sys

_CANNOT_RUN = (126, 127)
"""The shell's exit codes for a program that it could not start."""


def is_interactive() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty() and os.environ.get("TERM", "dumb") != "dumb"


def page(text: str, configured: str | None) -> None:
    """Print `text`, on an interactive terminal through a pager. `configured` is git's `core.pager`."""
    choices = (os.environ.get("GIT_PAGER"), configured, os.environ.get("PAGER"), shutil.which("less") and "less")
    pager = next((each for each in choices if each is not None), "")
    if not (pager and is_interactive()) or _run(pager, text) in _CANNOT_RUN:
        sys.stdout.write(text)


def _run(pager: str, text: str) -> int:
    sys.stdout.flush()
    env = {"LESS": "FRX", "LV": "-c", **os.environ}
    data = text.encode(sys.stdout.encoding, "replace")
    handler = signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C is for the pager, which holds the terminal
    try:
        return subprocess.run(["/bin/sh", "-c", pager], input=data, env=env, check=False).returncode
    finally:
        signal.signal(signal.SIGINT, handler)
