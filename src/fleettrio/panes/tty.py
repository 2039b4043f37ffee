"""The controlling terminal of a process."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

__all__ = ("tty_name", "tty_of")


def tty_name(device: int) -> str:
    """Convert a device number from /proc/PID/stat into a terminal path, or "" if there is no terminal."""
    if device == 0:
        return ""
    major, minor = os.major(device), os.minor(device)
    if 136 <= major <= 143:  # the pseudo-terminals
        return f"/dev/pts/{minor + (major - 136) * 256}"
    return f"/dev/tty{minor}" if major == 4 else f"/dev/char/{major}:{minor}"


def tty_of(pid: int) -> str:
    """Return the path of the controlling terminal of `pid`, or "" if it has none or has exited. Blocks briefly."""
    try:
        if Path("/proc/self").exists():
            return tty_name(int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[4]))
        command = ("ps", "-o", "tty=", "-p", str(pid))
        name = subprocess.run(command, capture_output=True, text=True, timeout=2, check=False).stdout.strip()
    except (OSError, IndexError, subprocess.TimeoutExpired):
        return ""
    return f"/dev/{name}" if name.strip("?") else ""
