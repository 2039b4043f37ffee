"""Limit the time of a program that leads its own process group."""

import os
import signal
import subprocess


def wait_or_kill(leader: subprocess.Popen[bytes], limit_s: float) -> int | None:
    """Return the program's exit code. After `limit_s`, kill it with its children and return None."""
    try:
        return leader.wait(limit_s)
    except subprocess.TimeoutExpired:
        return None
    finally:
        if leader.poll() is None:
            os.killpg(leader.pid, signal.SIGKILL)
            leader.wait()
