"""Inspect other processes on Linux and macOS, without running a subprocess. No other module reads `/proc/PID`.

psutil is imported on first use, because the CLI imports this module. It does everything except the following:

- `Status` comes straight from the kernel. psutil has no foreground process group, its `create_time` changes when the
  wall clock is set, and its `terminal` knows only the terminals that existed at its first call.
- On Linux, arguments and environments are read from `/proc`. psutil splits a lone argument at its spaces, and stops
  reading an environment at the padding that a changed process title leaves.

A process may exit at any moment, so no look-up raises an exception. Reading arguments or an environment may block.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import os
import resource
import signal
import stat
import struct
import sys
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING

import msgspec

from fleettrio._util.locations import CLIENT_NAME

if TYPE_CHECKING:
    import ctypes

    import psutil


_POLL_S = 0.05
_RLIMIT_LOCKS = 10
"""The same on every architecture of Linux. Python has no name for it."""


class Status(msgspec.Struct, frozen=True):
    """The kernel's record of a process."""

    ppid: int
    session: int
    """The pid of the session leader."""
    tty: str
    """The path of the controlling terminal, or empty if there is none."""
    foreground_group: int
    """The process group that receives that terminal's input, or 0."""
    started: int
    """The start time, which never changes: ticks since boot on Linux, microseconds since the epoch on macOS.

    Stores contain this value, so its units must stay the same.
    """
    is_zombie: bool


def status_of(pid: int) -> Status | None:
    """Look up a process of any user. Return None if there is none."""
    if not 0 < pid < 2**31:
        return None
    read = _darwin_status if sys.platform == "darwin" else _linux_status
    return read(pid)


def is_running(pid: int, started: int | None = None) -> bool:
    """Return whether the process has not exited and, if `started` is given, is the one that started at that time."""
    status = status_of(pid)
    # Release 0.1.0 stored 0 as every start time on macOS.
    is_unknown = started is None or (sys.platform == "darwin" and started == 0)
    return status is not None and not status.is_zombie and (is_unknown or status.started == started)


def wait_for_exit(pid: int, limit_s: float) -> bool:
    """Wait for any process to exit. Return False on timeout."""
    deadline = time.monotonic() + limit_s
    while is_running(pid):
        if time.monotonic() > deadline:
            return False
        time.sleep(_POLL_S)
    return True


def arguments_of(pid: int) -> list[str]:
    """Return a process's command line without trailing empty arguments, or an empty list if it cannot be read."""
    arguments: list[str]
    if sys.platform == "linux":
        arguments = os.fsdecode(_read_proc(pid, "cmdline")).split("\0")
    else:
        arguments = _ask_psutil(pid, lambda process: process.cmdline(), [])
    while arguments and not arguments[-1]:  # a changed process title is padded with NUL bytes
        arguments.pop()
    return arguments


def directory_of(pid: int) -> str:
    """Return a process's working directory, or an empty string if it cannot be read."""
    return _ask_psutil(pid, lambda process: process.cwd(), "")


def environment_of(pid: int) -> dict[str, str]:
    """Return a process's initial environment, which is empty if it cannot be read."""
    if sys.platform == "linux":
        entries = (entry.partition("=") for entry in os.fsdecode(_read_proc(pid, "environ")).split("\0"))
        return {name: value for name, equals, value in entries if name and equals}
    else:
        return _ask_psutil(pid, lambda process: process.environ(), {})


def has_variable(pid: int, names: Collection[str]) -> bool:
    """Return whether a process's initial environment has any of these variables. It is cheap enough for a scan."""
    if sys.platform == "linux":
        entries = b"\0" + _read_proc(pid, "environ")
        return any(os.fsencode(f"\0{name}=") in entries for name in names)
    else:
        return not environment_of(pid).keys().isdisjoint(names)


def lock_limit_of(pid: int) -> int | None:
    """Return a process's soft limit on file locks, which only Linux has. The pid 0 means the caller."""
    if sys.platform == "linux":
        try:
            return resource.prlimit(pid, _RLIMIT_LOCKS)[0]
        except OSError:
            pass
    return None


def set_lock_limit(pid: int, limit: int) -> None:
    """Set that limit if possible. This takes no lock, so a child may call it between fork and exec."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError, OverflowError):
            resource.prlimit(pid, _RLIMIT_LOCKS, (limit, resource.prlimit(pid, _RLIMIT_LOCKS)[1]))


def stream_of(pid: int, descriptor: int) -> str | None:
    """Return what a descriptor refers to, such as `/dev/null` or `pipe:[7]`, or None if unknown, as outside Linux."""
    try:
        return os.readlink(f"/proc/{pid}/fd/{descriptor}")
    except OSError:
        return None


def control_groups_of(pid: int) -> list[str]:
    """Return the paths of a process's control groups, which only Linux has."""
    return [line.split(":", 2)[-1] for line in os.fsdecode(_read_proc(pid, "cgroup")).splitlines()]


def user_of(pid: int) -> int | None:
    """Return a process's effective uid, or None if there is no such process."""
    return _ask_psutil(pid, lambda process: process.uids().effective, None)


def has_open(pid: int, path: str) -> bool:
    """Return whether a process is known to have the regular file at the resolved `path` open."""
    return _ask_psutil(pid, lambda process: any(file.path == path for file in process.open_files()), False)


def has_network_socket(pid: int) -> bool:
    """Return whether a process has a TCP socket, or a Unix socket on which it serves."""
    if sys.platform == "linux":
        return _linux_has_network_socket(pid)
    else:
        sockets = _ask_psutil(pid, lambda process: process.net_connections("tcp") + process.net_connections("unix"), [])
        return any(one.laddr and CLIENT_NAME not in one.laddr for one in sockets)


def boot_id() -> str:
    """Return a value that changes when the machine restarts."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        import psutil

        return str(round(psutil.boot_time()))


def running_pids() -> list[int]:
    """Return the pids of all processes."""
    if sys.platform == "linux":  # saves a runner the memory of psutil
        return sorted(int(name) for name in os.listdir("/proc") if name.isdigit())
    else:
        import psutil

        return psutil.pids()


def group_members(pid: int) -> list[int]:
    """Return the processes in the same process group as `pid`, such as those of one shell command."""
    group = _group_of(pid)
    return [each for each in running_pids() if _group_of(each) == group] if group else []


def working_in(folder: str) -> list[int]:
    """Return the processes whose working directory is known to be the resolved `folder`, or below it."""
    import psutil

    folders = {pid: _ask_psutil(pid, lambda process: process.cwd(), "") for pid in psutil.pids()}
    return [pid for pid, cwd in folders.items() if f"{cwd}/".startswith(f"{folder}/")]


def has_own_mounts(pid: int) -> bool:
    """Return whether a process may be in another mount namespace than this one, as in a sandbox."""
    try:
        return sys.platform == "linux" and os.readlink(f"/proc/{pid}/ns/mnt") != os.readlink("/proc/self/ns/mnt")
    except OSError:
        return True


def is_hidden_from(pid: int, path: str) -> bool:
    """Return whether a process is in a nested PID namespace and is not known to see the file at the resolved `path`."""
    if sys.platform != "linux" or _namespace_depth(pid) == _namespace_depth(os.getpid()):
        return False
    try:
        with contextlib.ExitStack() as opened:
            fd = os.open(f"/proc/{pid}/root", os.O_PATH)
            opened.callback(os.close, fd)
            for name in path.split("/")[1:]:  # a symlink would be resolved in this process's root
                fd = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=fd)
                opened.callback(os.close, fd)
            return not os.path.samestat(os.fstat(fd), os.stat(path))
    except OSError:
        return True


def descendants_of(pid: int) -> list[int]:
    """Return the pids of a process's children, their children and so on."""
    return _ask_psutil(pid, lambda process: [child.pid for child in process.children(recursive=True)], [])


def reachable_path(path: str, pid: int) -> str:
    """Return our name for a file that may exist only in the mounts of a process's descendants, as in a sandbox."""
    if os.path.exists(path):
        return path
    views = (f"/proc/{each}/root{path}" for each in descendants_of(pid) if has_own_mounts(each))
    return next(filter(os.path.exists, views), path)


def session_members(leader: int, started: int) -> Iterator[int]:
    """Yield the running processes in the session of `leader`, which started at `started` and may have exited.

    The kernel does not reuse the id of a non-empty session, but a stored leader may date from before a reboot.
    """
    import psutil

    current = status_of(leader)
    if not started or (current is not None and current.started != started):
        return
    # Start times on macOS are wall-clock times. They reveal an earlier boot, but a child's may precede its parent's.
    is_wall_time = sys.platform == "darwin"
    if is_wall_time and current is None and (init := status_of(1)) is not None and started < init.started:
        return
    for pid in psutil.pids():
        member = status_of(pid) if _session_of(pid) == leader else None
        if member is not None and not member.is_zombie and (is_wall_time or member.started >= started):
            yield pid


def signal_all(pids: Iterable[int], signum: int) -> None:
    """Signal parents before their children. A shell whose child ended first would run its next command."""
    parents = {pid: status.ppid for pid in pids if (status := status_of(pid))}
    while eldest := [pid for pid, parent in parents.items() if parent not in parents]:
        for pid in eldest:
            del parents[pid]
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signum)


def suspend(pid: int) -> None:
    """Send SIGSTOP to a process, and block until all its threads have stopped or it has exited."""
    os.kill(pid, signal.SIGSTOP)
    threads = [int(name) for name in os.listdir(f"/proc/{pid}/task")] if sys.platform == "linux" else [pid]
    for thread in threads:
        while _ask_psutil(thread, lambda process: process.status(), "dead") not in ("stopped", "zombie", "dead"):
            time.sleep(0.005)


def _ask_psutil[T](pid: int, read: Callable[[psutil.Process], T], default: T) -> T:
    import psutil

    try:
        return read(psutil.Process(pid)) if pid > 0 else default
    except psutil.Error, OSError:
        return default


def _group_of(pid: int) -> int | None:
    with contextlib.suppress(OSError):
        return os.getpgid(pid)
    return None


def _session_of(pid: int) -> int | None:
    with contextlib.suppress(OSError):
        return os.getsid(pid)
    return None


# --- Linux


def _read_proc(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb", buffering=0) as file:
            return file.readall()
    except OSError:
        return b""


def _namespace_depth(pid: int) -> int:
    """Return the number of PID namespaces that a process is in, or 0 if that is unknown."""
    return len(_read_proc(pid, "status").partition(b"\nNSpid:")[2].partition(b"\n")[0].split())


def _linux_has_network_socket(pid: int) -> bool:
    """Unlike psutil, also find sockets in another network namespace, and connections that the peer has reset."""
    served = (line.split() for line in _read_proc(pid, "net/unix").splitlines()[1:])
    named = {int(fields[6]) for fields in served if len(fields) > 7 and CLIENT_NAME.encode() not in fields[7]}
    for file in glob.glob(f"/proc/{pid}/fd/*"):
        with contextlib.suppress(OSError):
            if os.readlink(file).startswith("socket:") and (
                b"TCP" in os.getxattr(file, "system.sockprotoname") or os.stat(file).st_ino in named
            ):
                return True
    return False


def _linux_status(pid: int) -> Status | None:
    # See proc_pid_stat(5). The name in field 2 may contain spaces and brackets, so count from its end.
    fields = _read_proc(pid, "stat").rpartition(b")")[2].split()
    if len(fields) < 20:
        return None
    ppid, _group, session, device, foreground_group = map(int, fields[1:6])
    return Status(ppid, session, _linux_tty(device), max(foreground_group, 0), int(fields[19]), fields[0] == b"Z")


def _linux_tty(device: int) -> str:
    if device == 0:
        return ""
    major, minor = os.major(device), os.minor(device)
    if 136 <= major <= 143:  # the pseudo-terminals
        return f"/dev/pts/{minor + (major - 136) * 256}"
    return f"/dev/tty{minor}" if major == 4 else f"/dev/char/{major}:{minor}"


# --- macOS

_KERN_PROC_PID = (1, 14, 1)
"""The sysctl name CTL_KERN, KERN_PROC, KERN_PROC_PID. Unlike `proc_pidinfo`, it also reports on root's processes."""
_KINFO_PROC = struct.Struct("=qi 24x b 523x i 8x ii 68x")
"""`struct kinfo_proc` of <sys/sysctl.h>, 648 bytes on x86-64 and arm64.

The fields are `p_starttime` at offset 0, `p_stat` at 36, `e_ppid` at 560, `e_tdev` at 572 and `e_tpgid` at 576.
"""
_SZOMB, _NODEV = 5, -1
_tty_paths: dict[int, str] = {}
"""Terminal paths by device number. `devname_r` searches all of `/dev`, and a number always has the same name."""


@functools.cache
def _libc() -> ctypes.CDLL:
    import ctypes

    return ctypes.CDLL(None)


def _darwin_status(pid: int) -> Status | None:
    import ctypes

    name = (ctypes.c_int * 4)(*_KERN_PROC_PID, pid)
    record, size = ctypes.create_string_buffer(_KINFO_PROC.size), ctypes.c_size_t(_KINFO_PROC.size)
    failed = _libc().sysctl(name, len(name), record, ctypes.byref(size), None, ctypes.c_size_t(0))
    session = _session_of(pid)  # the record has no session id
    if failed or size.value != _KINFO_PROC.size or session is None:  # an unknown pid succeeds with a size of 0
        return None
    seconds, microseconds, state, ppid, device, foreground_group = _KINFO_PROC.unpack(record.raw)
    started = seconds * 1_000_000 + microseconds
    return Status(ppid, session, _darwin_tty(device), max(foreground_group, 0), started, state == _SZOMB)


def _darwin_tty(device: int) -> str:
    import ctypes

    if device != _NODEV and device not in _tty_paths:
        name = ctypes.create_string_buffer(256)
        _libc().devname_r(device, stat.S_IFCHR, name, len(name))
        if name.value:
            _tty_paths[device] = f"/dev/{os.fsdecode(name.value)}"
    return _tty_paths.get(device, "")
