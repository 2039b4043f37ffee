"""Give commands a `/tmp` of their own, through a mount namespace. Many hosts forbid that."""

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Iterator

from fleettrio.boundary.places import TMP

_BIND, _RECURSIVE, _SLAVE = 1 << 12, 1 << 14, 1 << 19
_LIBC = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def namespaces_with_tmp(folder: str) -> Iterator[list[int]]:
    """Yield the descriptors of namespaces in which `folder` is `/tmp`. There are none if the host forbids that.

    A process under Landlock cannot mount, but it can enter a namespace. So a short-lived process makes them.
    """
    kinds = ["mnt"] if os.geteuid() == 0 else ["user", "mnt"]
    with contextlib.ExitStack() as stack:
        try:
            with subprocess.Popen(
                ["/bin/sh", "-c", "read -r end"],
                stdin=subprocess.PIPE,
                preexec_fn=lambda: _mount(folder),  # noqa: PLW1509 - it takes no lock
            ) as maker:
                files = [stack.enter_context(open(f"/proc/{maker.pid}/ns/{kind}", "rb")) for kind in kinds]
        except OSError, subprocess.SubprocessError:
            files = []
        yield [file.fileno() for file in files]


def enter(namespaces: list[int]) -> None:
    """Move a process that has one thread into these namespaces."""
    cwd = os.getcwd()
    for descriptor in namespaces:
        os.setns(descriptor)
    os.chdir(cwd)


def _mount(folder: str) -> None:
    if os.geteuid() != 0:
        _become_owner()
    os.unshare(os.CLONE_NEWNS)
    _call_mount("none", "/", _RECURSIVE | _SLAVE)  # or root's mount would reach the whole host
    _call_mount(folder, TMP, _BIND)


def _become_owner() -> None:
    """Enter a user namespace, with the same ids."""
    uid, gid = os.geteuid(), os.getegid()
    os.unshare(os.CLONE_NEWUSER)
    for name, text in (("setgroups", "deny"), ("uid_map", f"{uid} {uid} 1"), ("gid_map", f"{gid} {gid} 1")):
        descriptor = os.open(f"/proc/self/{name}", os.O_WRONLY)
        os.write(descriptor, text.encode())
        os.close(descriptor)


def _call_mount(source: str, target: str, flags: int) -> None:
    if _LIBC.mount(os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(flags), None):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
