"""Install packages from conda-forge into a new folder, for this machine or another one.

py-rattler is as large as all of fleettrio's dependencies together, so it is downloaded for each use and then deleted.
It can crash at exit, so it runs in a child process, `rattler_script.py`.
"""

import contextlib
import json
import math
import os
import platform
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from fleettrio._util.files import make_folder
from fleettrio._util.locks import take_lock
from fleettrio._util.sizes import format_progress, format_size
from fleettrio.deploy.downloads.child import DownloadError, Reporter, run_child
from fleettrio.deploy.downloads.pip import install_wheels

RATTLER = "py-rattler==0.30.*"
_SUBDIRS = {
    ("Linux", "x86_64"): "linux-64",
    ("Linux", "aarch64"): "linux-aarch64",
    ("Linux", "ppc64le"): "linux-ppc64le",
    ("Darwin", "x86_64"): "osx-64",
    ("Darwin", "arm64"): "osx-arm64",
}
_NETWORK = "check the network; CONDA_CHANNELS selects a mirror, HTTPS_PROXY a proxy and SSL_CERT_FILE its certificate"
_DISK = "free some disk space or correct the folder's permissions, then run the same command again"
_HINTS = {
    "index": _NETWORK,
    "transfer": _NETWORK,
    "no-package": "the system may be too old, or the mirror in CONDA_CHANNELS incomplete",
    "checksum": "run the same command again; if this repeats, a mirror or proxy is changing the file",
    "disk": _DISK,
    "unpack": _DISK,
}


class Target(msgspec.Struct, frozen=True):
    """The kind of machine that will run the packages."""

    subdir: str
    """conda's name for the system and processor, such as `linux-64`."""
    version: str
    """The version of glibc or of macOS."""

    @property
    def virtual_packages(self) -> dict[str, str]:
        if self.subdir.startswith("osx"):
            return {"__unix": "0", "__osx": self.version}
        return {"__unix": "0", "__linux": "4.18", "__glibc": self.version}


def target_of(system: str, processor: str, version: str) -> Target:
    """Return the target for the words of `uname -sm` and the version of glibc or macOS, which is empty for musl.

    Raise `DownloadError` if conda-forge does not build for it.
    """
    subdir = _SUBDIRS.get((system, processor))
    if subdir is None or not version:
        detail = " without glibc" if subdir else ""
        raise DownloadError("unsupported-platform", f"conda-forge has no packages for {system} {processor}{detail}")
    return Target(subdir, version)


def local_target() -> Target:
    """Return the target for this machine. May raise `DownloadError`."""
    here = os.uname()
    if here.sysname == "Darwin":
        version = platform.mac_ver()[0]
        if version == "10.16":  # what macOS 11 and later tell a Python that was built for an earlier one
            version = f"{int(here.release.partition('.')[0]) - 9}.0"
        return target_of(here.sysname, here.machine, version)
    library, version = platform.libc_ver()
    return target_of(here.sysname, here.machine, version if library == "glibc" else "")


def install_packages(
    folder: Path,
    specs: Sequence[str],
    target: Target,
    *,
    final_prefix: str = "",
    what: str,
    reporter: Reporter,
    finish: Callable[[Path], None] = lambda _: None,
) -> None:
    """Create `folder` with the packages and their dependencies, to be run from `final_prefix`, or else where they are.

    `folder` appears complete or not at all. Nothing is done if it has contents already, as after a concurrent call.
    Its parent holds the temporary files and a lock. `what` names the packages for the user, and `finish` may change
    their files before the folder appears. May raise `DownloadError`.
    """
    try:
        make_folder(folder.parent)
        with _lock(folder, what, reporter):
            if folder.is_dir() and any(folder.iterdir()):
                return
            with _scratch(folder) as scratch:
                install_wheels(scratch / "tool", [RATTLER], what="the installer py-rattler (18 MiB)", reporter=reporter)
                _run_rattler(scratch, specs, target, final_prefix or str(folder), what, reporter)
                finish(scratch / "prefix")
                (scratch / "prefix").rename(folder)
    except OSError as error:
        raise DownloadError("disk", f"cannot install {what} in {folder}: {error.strerror}", _DISK) from error


def _lock(folder: Path, what: str, reporter: Reporter) -> contextlib.AbstractContextManager[object]:
    try:
        return take_lock(folder)
    except BlockingIOError:
        reporter.note(f"waiting for another command that is downloading {what}")
        return take_lock(folder, wait_s=math.inf)


@contextlib.contextmanager
def _scratch(folder: Path) -> Iterator[Path]:
    """Yield a temporary folder beside `folder`, and delete those of killed commands. The caller holds the lock."""
    prefix = f".{folder.name}.partial-"
    for entry in folder.parent.iterdir():
        if entry.name.startswith(prefix):
            shutil.rmtree(entry, ignore_errors=True)
    with tempfile.TemporaryDirectory(prefix=prefix, dir=folder.parent, ignore_cleanup_errors=True) as scratch:
        yield Path(scratch).absolute()


def _run_rattler(
    scratch: Path, specs: Sequence[str], target: Target, final_prefix: str, what: str, reporter: Reporter
) -> None:
    request = {
        "scratch": str(scratch),
        "specs": list(specs),
        "subdir": target.subdir,
        "virtual_packages": target.virtual_packages,
        "final_prefix": final_prefix,
    }
    reason, problem = "unpack", ""

    def on_line(line: str) -> None:
        nonlocal reason, problem
        try:
            event = json.loads(line)
        except ValueError:
            event = None
        match event:
            case ["plan", int(count), int(size), str(source)]:
                reporter.note(f"downloading {what} from {source} ({count} packages, {format_size(size)})")
            case ["downloaded", int(done), int(size)]:
                reporter.progress(f"downloading {what}: {format_progress(done, size)}")
            case ["step", str(text)]:
                reporter.progress(text)
            case ["failed", str(reason), str(problem)]:
                pass
            case _:
                problem = line

    script = Path(__file__).with_name("rattler_script.py")
    env = {**os.environ, "RATTLER_CACHE_DIR": str(scratch / "cache"), "TMPDIR": str(scratch)}
    if code := run_child([sys.executable, "-I", "-B", str(script), json.dumps(request)], env, on_line):
        raise DownloadError(reason, f"cannot install {what}: {problem or f'exit code {code}'}", _HINTS[reason])
