"""List the processes of this machine."""

import contextlib
from collections.abc import Iterator

import psutil


def all_processes(attributes: list[str] | None = None) -> Iterator[psutil.Process]:
    """Yield every process, with `attributes` in its `info`.

    `psutil.process_iter` caches its results by pid, so it takes a process with a reused pid for one that has exited.
    """
    for pid in psutil.pids():
        with contextlib.suppress(psutil.NoSuchProcess):
            process = psutil.Process(pid)
            process.info = process.as_dict(attributes) if attributes else {}
            yield process
