"""Install this build on the other machine. Everything is downloaded here, and copied through ssh.

Each archive is unpacked beside its place and then renamed, so a failure leaves what was there, and a repeat skips
Python and tmux once they have arrived.
"""

import contextlib
import re
import secrets
import shlex
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from fleettrio import __version__
from fleettrio._util.build_id import build_id
from fleettrio._util.own_copy import DATA, PACKAGES
from fleettrio._util.sizes import format_progress, format_size
from fleettrio._util.versions import predates
from fleettrio.deploy.downloads import conda
from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.ssh.archive import LAST, Archive, pack
from fleettrio.ssh.bundle import make_bundle
from fleettrio.ssh.platforms import PYTHON
from fleettrio.ssh.probe import Machine, probe
from fleettrio.ssh.shell import ConnectError, Login, ScriptFailed

_SPECS = {"Python": f"python {PYTHON}.*", "tmux": "tmux"}
_BYTECODE_FACTOR = 1.5
"""How much a bundle grows when it is compiled."""
_UMASK = "umask u+rwx,go-w"
_FULL = re.compile("No space left on device|Dis[ck] quota exceeded|Quota exceeded")
"""The C libraries' texts for ENOSPC and EDQUOT, which tar's exit code does not tell from other errors."""
_AGAIN = "then run the same command again"


def install(login: Login, machine: Machine, reporter: Reporter) -> Machine:
    """Return the machine as it is after the installation. After a `ConnectError`, it has the build that it had."""
    where = login.destination
    missing = [name for name, found in (("Python", machine.python), ("tmux", machine.tmux)) if not found]
    _check(where, machine, missing)
    reporter.note(f"installing {_listed(['fleettrio', *missing])} in ~/{DATA} on {where}")
    installer = _Installer(login, machine.data, reporter)
    with installer.step(f"preparing {where}"):
        installer.free_space()  # a read-only home folder should fail before any download
    if missing:
        installer.add_runtime(machine, missing)
        machine = probe(login)
    installer.add_build(machine)
    if not (machine := probe(login)).command:
        raise ConnectError("step-failed", f"the new copy on {where} is damaged already", f"check its disk, {_AGAIN}")
    return machine


def _check(where: str, machine: Machine, missing: list[str]) -> None:
    platform = machine.platform
    if predates(__version__, machine.copy_version):
        message = f"fleettrio {machine.copy_version} on {where} needs repair, but this host has only {__version__}"
        raise ConnectError("newer", message, f"upgrade fleettrio here, {_AGAIN}")
    if platform.problem:
        message = f"`connect` cannot install fleettrio on {where} ({platform}): {platform.problem}"
        hint = (
            "install it there yourself, with `uv tool install .` in a copy of its source "
            f"(some dependencies may need Rust and C compilers), {_AGAIN}"
        )
        raise ConnectError("unsupported-platform", message, hint)
    # conda-forge does not build for musl, and its programs for macOS are signed while they are relocated.
    if missing and (platform.libc == "musl" or (platform.libc == "macOS" and sys.platform != "darwin")):
        message = f"{where} ({platform}) has no usable {' or '.join(missing)}, and this host cannot supply one for it"
        command = f"apk add python3~{PYTHON} tmux" if platform.libc == "musl" else f"brew install python@{PYTHON} tmux"
        raise ConnectError("unsupported-platform", message, f"run `{command}` there, {_AGAIN}")


def _listed(names: list[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))


class _Installer:
    def __init__(self, login: Login, data: str, reporter: Reporter) -> None:
        self._login, self._where, self._data, self._reporter = login, login.destination, data, reporter
        self._step = ""

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Show a step, and name it in whatever ends it."""
        self._step = name
        self._reporter.progress(name)
        try:
            yield
        except DownloadError as error:
            raise ConnectError("download", str(error), error.hint) from None
        except ScriptFailed as error:
            if _FULL.search(error.errors):
                raise self._disk_full("its disk or your quota is full") from None
            raise
        except OSError as error:
            hint = f"check the free space in {tempfile.gettempdir()} (TMPDIR selects another folder), {_AGAIN}"
            raise ConnectError("step-failed", f"{name} failed: {error}", hint) from None
        except KeyboardInterrupt:
            self._reporter.note(f"interrupted while {name}; run the same command to resume")
            raise

    def free_space(self) -> int | None:
        """Remove what interrupted copies have left, and return the free bytes, if the file system reports them."""
        data = shlex.quote(self._data)
        script = (
            f"{_UMASK}; mkdir -p {data}; cd {data}; : >> builds.lock; rm -rf partial-* || :; LC_ALL=C df -P -k . || :"
        )
        found = re.search(r" ([1-9]\d{0,17}) +\d+ +(\d{1,18}) +\d+% ", self._login.run(self._step, script))
        return int(found[2]) * 1024 if found else None

    def add_runtime(self, machine: Machine, names: list[str]) -> None:
        what, platform = _listed(names), machine.platform
        # The version keeps an older Python in place for the processes that still run on it.
        prefix = f"{self._data}/runtime/{'-'.join(names).replace('Python', f'python{PYTHON}')}"
        final = shlex.quote(prefix)
        trials = {"Python": "python3 -I -c 'import ctypes, sqlite3, ssl, venv'", "tmux": "tmux -V"}
        script = f'mkdir -p runtime; rm -rf {final}; mv "$new" {final}'
        script += "".join(f"; {final}/bin/{trials[name]}" for name in names)
        with contextlib.ExitStack() as stack:
            with self.step(f"downloading {what}"):
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleettrio-")), "runtime")
                target = conda.target_of(platform.system, platform.processor, platform.release)
                specs = [_SPECS[name] for name in names]
                conda.install_packages(folder, specs, target, final_prefix=prefix, what=what, reporter=self._reporter)
                # conda-forge's list of authorities would hide the machine's own, which may include a company's.
                (folder / "ssl/cert.pem").unlink(missing_ok=True)
                self._reporter.progress(f"packing {what}")
                archive = pack(folder)
            self._copy(what, archive, archive.unpacked, script)

    def add_build(self, machine: Machine) -> None:
        if not (python := machine.python) or not machine.tmux:
            message = f"the Python or tmux that was copied to {self._where} does not run there"
            raise ConnectError("step-failed", message, f"install them there, {_AGAIN}")
        start = shlex.join([python.path, "-B", "-E", "-s", "-m", "fleettrio.ssh.activate", self._data])
        words = shlex.join([build_id(), machine.platform.kind, "" if machine.is_tmux_first else machine.tmux])
        with contextlib.ExitStack() as stack:
            with self.step("downloading fleettrio's dependencies"):
                folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fleettrio-")), "build")
                make_bundle(folder, machine.platform, python, self._reporter)
                self._reporter.progress("packing fleettrio")
                archive = pack(folder)
            script = f'cd "$new/{PACKAGES}"; {start} "$new" {words}'
            output = self._copy("fleettrio", archive, int(archive.unpacked * _BYTECODE_FACTOR), script)
        for line in output.splitlines()[:5]:
            self._reporter.note(f"on {self._where}, {line}")

    def _copy(self, what: str, archive: Archive, needed: int, finish: str) -> str:
        """Unpack `archive` in a folder `$new`, and run the script `finish`, which moves it."""
        new = shlex.quote(f"{self._data}/partial-{build_id()}-{secrets.token_hex(3)}")
        script = f"""{_UMASK}; cd {shlex.quote(self._data)}; new={new}
            trap 'rm -rf "$new"' EXIT; trap 'exit 1' HUP PIPE TERM
            LC_ALL=C mkdir "$new"; (cd "$new"; unset TAR_OPTIONS; LC_ALL=C tar -xzf -)
            [ -f "$new/{LAST}" ] || {{ echo "the archive was cut short" >&2; exit 1; }}
            rm "$new/{LAST}"; {finish}"""
        with self.step(f"copying {what} to {self._where}"):
            if (free := self.free_space()) is not None and free < needed:
                raise self._disk_full(f"it needs {format_size(needed)}, and {format_size(free)} is free")
            self._reporter.note(f"{self._step} ({format_size(archive.size)})")
            return self._login.run(self._step, script, self._counted(what, archive))

    def _counted(self, what: str, archive: Archive) -> Iterator[bytes]:
        done = 0
        for chunk in archive.chunks():
            self._reporter.progress(f"{self._step}: {format_progress(done, archive.size)}")
            done += len(chunk)
            yield chunk
        self._reporter.progress(f"setting up {what} on {self._where}")

    def _disk_full(self, detail: str) -> ConnectError:
        hint = f"free some space for ~/{DATA} on {self._where}, or link that folder to another disk, {_AGAIN}"
        return ConnectError("disk-full", f"{self._step} failed: {detail}", hint)
