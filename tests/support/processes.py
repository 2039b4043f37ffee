"""Signals for processes that a test has found, and that are not its own children."""

import contextlib
import signal

import psutil


def signal_each(processes, how=signal.SIGKILL):
    """Signal the processes that still exist. One may have exited since it was listed, for example with its parent."""
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(how)
