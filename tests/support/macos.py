"""Simulate macOS for `fleettrio._util.processes`, by describing real Linux processes the way the macOS C library would.

The structures follow the declarations in XNU's <sys/proc.h> and <sys/sysctl.h>, and ctypes computes their offsets.
psutil still runs its Linux code.
"""

import ctypes
import stat
from ctypes import c_byte, c_char, c_int, c_short, c_size_t, c_uint, c_uint64, c_void_p
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleettrio._util import processes

BOOTED_US = 1_800_000_000_000_000
_PTY_MAJOR = 16


def _struct(*groups):
    """Declare a C structure from pairs of a type and the names that have it."""
    return type("struct", (ctypes.Structure,), {"_fields_": [(n, t) for t, names in groups for n in names.split()]})


_Timeval = _struct((ctypes.c_int64, "tv_sec"), (c_int, "tv_usec"))
_ExternProc = _struct(
    (_Timeval, "p_starttime"),
    (c_void_p, "p_vmspace p_sigacts"),
    (c_int, "p_flag"),
    (c_byte, "p_stat"),
    (c_int, "p_pid p_oppid p_dupfd"),
    (c_void_p, "user_stack exit_thread"),
    (c_int, "p_debugger sigwait p_estcpu p_cpticks p_pctcpu"),
    (c_void_p, "p_wchan p_wmesg"),
    (c_uint, "p_swtime p_slptime"),
    (_Timeval * 2, "p_realtimer"),
    (_Timeval, "p_rtime"),
    (c_uint64, "p_uticks p_sticks p_iticks"),
    (c_int, "p_traceflag"),
    (c_void_p, "p_tracep"),
    (c_int, "p_siglist"),
    (c_void_p, "p_textvp"),
    (c_int, "p_holdcnt p_sigmask p_sigignore p_sigcatch"),
    (c_byte, "p_priority p_usrpri p_nice"),
    (c_char * 17, "p_comm"),
    (c_void_p, "p_pgrp p_addr"),
    (c_short, "p_xstat p_acflag"),
    (c_void_p, "p_ru"),
)
_Pcred = _struct((c_char * 72, "pc_lock"), (c_void_p, "pc_ucred"), (c_int, "p_ruid p_svuid p_rgid p_svgid p_refcnt"))
_Ucred = _struct((c_int, "cr_ref cr_uid"), (c_short, "cr_ngroups"), (c_uint * 16, "cr_groups"))
_Vmspace = _struct((c_int, "dummy"), (c_void_p, "dummy2"), (c_int * 5, "dummy3"), (c_void_p * 3, "dummy4"))
_Eproc = _struct(
    (c_void_p, "e_paddr e_sess"),
    (_Pcred, "e_pcred"),
    (_Ucred, "e_ucred"),
    (_Vmspace, "e_vm"),
    (c_int, "e_ppid e_pgid"),
    (c_short, "e_jobc"),
    (c_int, "e_tdev e_tpgid"),
    (c_void_p, "e_tsess"),
    (c_char * 8, "e_wmesg"),
    (c_int, "e_xsize"),
    (c_short, "e_xrssize e_xccount e_xswrss"),
    (c_int, "e_flag"),
    (c_char * 12, "e_login"),
    (c_int * 4, "e_spare"),
)
KinfoProc = _struct((_ExternProc, "kp_proc"), (_Eproc, "kp_eproc"))


class MacOS:
    """The C library of a simulated Mac. `started` overrides start times by pid, in microseconds since the epoch."""

    def __init__(self):
        self.started = {}
        self.sysctl = ctypes.CFUNCTYPE(
            c_int, ctypes.POINTER(c_int), c_uint, c_void_p, ctypes.POINTER(c_size_t), c_void_p, c_size_t
        )(self._sysctl)
        self.devname_r = ctypes.CFUNCTYPE(c_void_p, c_int, ctypes.c_uint16, c_void_p, c_int)(self._devname_r)

    def install(self, monkeypatch):
        monkeypatch.setattr(processes, "sys", SimpleNamespace(platform="darwin"))
        monkeypatch.setattr(processes, "_libc", lambda: self)
        monkeypatch.setattr(processes, "_tty_paths", {})
        monkeypatch.setattr(processes, "_read_proc", None)

    def _sysctl(self, name, length, out, size, new, _new_size):
        if name[:3] != [1, 14, 1] or length != 4 or new or size[0] < ctypes.sizeof(KinfoProc):
            return -1
        try:
            fields = Path(f"/proc/{name[3]}/stat").read_bytes().rpartition(b")")[2].split()
        except OSError:
            size[0] = 0
            return 0
        size[0] = ctypes.sizeof(KinfoProc)
        ctypes.memset(out, 0x55, size[0])
        record = KinfoProc.from_address(out)
        proc, eproc, device = record.kp_proc, record.kp_eproc, int(fields[4])
        started = self.started.get(name[3], BOOTED_US + int(fields[19]) * 10_000)
        proc.p_starttime = _Timeval(*divmod(started, 1_000_000))
        proc.p_stat = 5 if fields[0] == b"Z" else 2
        eproc.e_ppid = int(fields[1])
        eproc.e_tdev = _PTY_MAJOR << 24 | device & 0xFF | device >> 12 & 0xFFF00 if device else -1
        eproc.e_tpgid = int(fields[5]) if device else 0
        return 0

    def _devname_r(self, device, kind, out, _length):
        if device >> 24 != _PTY_MAJOR or kind != stat.S_IFCHR:
            return None
        name = b"pts/%d\0" % (device & 0xFFFFFF)  # the name that tmux reports here; a Mac has `ttys003`
        ctypes.memmove(out, name, len(name))
        return out


@pytest.fixture
def macos(monkeypatch):
    """Run the test on simulated macOS."""
    library = MacOS()
    library.install(monkeypatch)
    return library


@pytest.fixture(params=["linux", "macos"])
def each_system(request, monkeypatch):
    """Run the test on Linux and on simulated macOS."""
    if request.param == "macos":
        MacOS().install(monkeypatch)
