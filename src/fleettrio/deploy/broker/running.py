"""The supervisor's lock, and its record of the processes that it runs.

The record outlives a supervisor that is killed, so that the next one can stop the node that it left behind.
"""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import msgspec

from fleettrio._util.locks import lock_holder, lock_path, take_lock
from fleettrio._util.processes import descendants_of, environment_of, has_open, is_running, wait_for_exit
from fleettrio.deploy.broker.installation import BrokerNodeError
from fleettrio.deploy.broker.node import Node
from fleettrio.deploy.broker.settings import BrokerFiles, Settings
from fleettrio.identity.private_files import read_private, write_private

STOP_LIMIT_S = 45.0
_LOCK_LIMIT_S = 1.0


class AlreadyRunning(BrokerNodeError):
    """Another supervisor holds the lock."""


class Record(msgspec.Struct, frozen=True):
    """One run of the node."""

    supervisor: int
    settings: Settings
    node: Node
    processes: tuple[int, ...] = ()
    """The pids of the port mapper and the server, in the order in which they started."""
    is_ready: bool = False
    open_files: int = 0
    """The node's limit, or 0 if an earlier release started it."""


def _record_file(files: BrokerFiles) -> Path:
    return files.folder / "running.json"


def read_record(files: BrokerFiles) -> Record | None:
    try:
        return msgspec.json.decode(read_private(_record_file(files)) or b"", type=Record)
    except msgspec.DecodeError:
        return None


def write_record(files: BrokerFiles, record: Record) -> None:
    write_private(_record_file(files), msgspec.json.encode(record), replace=True)


@contextlib.contextmanager
def hold_lock(files: BrokerFiles) -> Iterator[None]:
    """Hold the supervisor's lock, or raise `AlreadyRunning`."""
    try:
        lock = take_lock(_record_file(files), wait_s=_LOCK_LIMIT_S)  # `supervisor_pid` takes the lock for an instant
    except BlockingIOError:
        raise AlreadyRunning(
            f"the managed broker is already running (process {supervisor_pid(files) or 'unknown'})",
            hint="stop it with `fleettrio down`",
        ) from None
    with lock:
        yield


def supervisor_pid(files: BrokerFiles) -> int:
    """Return the pid of the running supervisor, or 0."""
    pid = lock_holder(_record_file(files))
    # A supervisor in a container records a pid that names some other process here.
    return pid if pid and has_open(pid, os.path.realpath(lock_path(_record_file(files)))) else 0


def is_ready(files: BrokerFiles) -> bool:
    """Return whether a supervised node accepts connections with the current settings."""
    record = read_record(files)
    return (
        record is not None
        and record.is_ready
        and record.supervisor == lock_holder(_record_file(files))
        and record.settings == files.read_settings()
        and len(live_processes(files, record)) == len(record.processes)
    )


def live_processes(files: BrokerFiles, record: Record) -> list[int]:
    """Return the recorded processes that still run. Their HOME tells them from others that have reused a pid."""
    folder = os.path.realpath(files.folder)
    return [pid for pid in record.processes if is_running(pid) and environment_of(pid).get("HOME") == folder]


def stop_node(files: BrokerFiles) -> bool:
    """Stop the recorded processes and return whether there were any. The caller holds the lock."""
    record = read_record(files)
    processes = [] if record is None else live_processes(files, record)
    for pid in reversed(processes):
        helpers = descendants_of(pid)
        _signal(pid, signal.SIGTERM)
        _signal(pid, signal.SIGCONT)
        if not wait_for_exit(pid, STOP_LIMIT_S):
            for stuck in (pid, *helpers):
                _signal(stuck, signal.SIGKILL)
            wait_for_exit(pid, STOP_LIMIT_S)
    _record_file(files).unlink(missing_ok=True)
    return bool(processes)


def _signal(pid: int, signum: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signum)
