"""Turn an unpacked bundle into the current build. `connect` runs this from the bundle, on the other machine.

Everything that fleettrio records about its own location, in services, hooks and MCP command lines, goes through the
link `current`. An upgrade therefore looks like `pip install` into one virtual environment, but takes effect at once.
"""

import compileall
import contextlib
import fcntl
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import venv
import zlib
from collections.abc import Iterator
from pathlib import Path

from fleettrio import __version__
from fleettrio._util.own_copy import COMMANDS, LINKS, MANIFEST, ORIGIN, PACKAGES, PROGRAMS
from fleettrio._util.process_list import all_processes

_SITE_MODULE = "_fleettrio_copy"
_SITE_CODE = """import os, sys
def start():
    # A framework build for macOS resolves the links in its own path.
    if sys.prefix != {current!a} and os.path.realpath(sys.prefix) == os.path.realpath({current!a}):
        sys.prefix = sys.exec_prefix = {current!a}
        sys.executable = sys.prefix + "/bin/python"
    sys.path.insert(0, sys.prefix + "/{packages}")  # before PYTHONPATH, which may be meant for another Python
"""
_LAUNCHER = """#!/bin/sh
# Written by `fleettrio connect`.
build={current}
case $PATH in "$build/{commands}":*) ;; *) PATH=$build/{commands}:$PATH; export PATH ;; esac
exec "$build/bin/python" -P -m {module} "$@"
"""
_TRIAL = """
import os, sys
import fleettrio.cli.main, fleettrio.daemon.main, fleettrio.daemon.mcp.server, fleettrio.ssh.far_end
from fleettrio import _accel
from fleettrio._util.build_id import build_id
if build_id() != sys.argv[1]:
    sys.exit("the files that were copied are not those of build " + sys.argv[1])
print(_accel.IMPLEMENTATION)
"""
_NOT_COMPILED = re.compile(rf"/{PACKAGES}/(pip|pygments/lexers|fleettrio/(bench|demo|testing))/|/_?tests/[^/]*$")
"""Large folders that are rarely used. Python compiles their modules when they are."""
_TRIAL_LIMIT_S = 300


def activate(data: Path, unpacked: Path, build_id: str, made_for: str, tmux: str) -> None:
    """Finish the build in `unpacked`, run it, and only then make it current. On failure, nothing of it remains.

    `tmux` is put first on its PATH, unless it is empty.
    """
    build, current = data / "builds" / unpacked.name.removeprefix("partial-"), data / "current"
    with _locked(data):
        build.parent.mkdir(exist_ok=True)
        unpacked.rename(build)
        try:
            _furnish(build, current, made_for, tmux)
            compileall.compile_dir(build / PACKAGES, quiet=2, rx=_NOT_COMPILED)
            _try(build, build_id)
            _write_manifest(build)
            _link_programs(current)
            if current.is_symlink():
                _point(data / "previous", os.readlink(current))
            _point(current, str(build.relative_to(data)))
        finally:
            if not _is_same(current, build):
                shutil.rmtree(build, ignore_errors=True)
        _remove_old_builds(data)


@contextlib.contextmanager
def _locked(data: Path) -> Iterator[None]:
    with open(data / "builds.lock", "ab") as file:
        with contextlib.suppress(OSError):  # some network file systems have no locks
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _furnish(build: Path, current: Path, made_for: str, tmux: str) -> None:
    """Add the virtual environment and the programs."""
    venv.create(build, symlinks=True)
    for script in (build / "bin").glob("[Aa]ctivate*"):
        script.unlink()  # they would name the build's own folder
    site = next(build.glob("lib/python*/site-packages"))
    (site / f"{_SITE_MODULE}.py").write_text(_SITE_CODE.format(current=str(current), packages=PACKAGES))
    (site / "fleettrio.start").write_text(f"{_SITE_MODULE}:start\n")
    (build / COMMANDS).mkdir()
    for name, module in PROGRAMS.items():
        text = _LAUNCHER.format(current=shlex.quote(str(current)), commands=COMMANDS, module=module)
        with open(os.open(build / "bin" / name, os.O_WRONLY | os.O_CREAT, 0o777), "wb") as file:
            file.write(os.fsencode(text))
        (build / COMMANDS / name).symlink_to(f"../bin/{name}")
    if tmux:
        (build / COMMANDS / "tmux").symlink_to(tmux)
    (build / ORIGIN).write_bytes(os.fsencode(f"{__version__}\n{made_for}\n{os.uname().nodename}\n"))


def _try(build: Path, build_id: str) -> None:
    """Load the daemon and the command line, and drop an extension that does not load. Exit if they fail."""
    for name, checksum in json.loads((build / MANIFEST).read_bytes()).items():
        if zlib.crc32((build / name).read_bytes()) != checksum:
            sys.exit(f"{name} was damaged while it was copied")
    env = {name: value for name, value in os.environ.items() if name != "FLEETTRIO_NO_EXTENSIONS"}
    argv = [str(build / "bin" / "python"), "-P", "-c", _TRIAL, build_id]
    done = subprocess.run(argv, env=env, input=b"", capture_output=True, timeout=_TRIAL_LIMIT_S, check=False)
    if done.returncode:
        lines = os.fsdecode(done.stderr).strip().splitlines() or [f"exit code {done.returncode}"]
        sys.exit(f"the new build does not run: {lines[-1]}")
    if done.stdout.split()[-1:] != [b"compiled"]:
        for extension in (build / PACKAGES / "fleettrio").glob("_fast.*"):
            extension.unlink()


def _write_manifest(build: Path) -> None:
    """List the files that were added or removed here, too."""
    listed = json.loads((build / MANIFEST).read_bytes())
    listed = {name: checksum for name, checksum in listed.items() if (build / name).exists()}
    added = [*build.glob(f"{COMMANDS}/fleettrio*"), *build.glob("lib/python*/site-packages/*fleettrio*")]
    listed |= {str(path.relative_to(build)): zlib.crc32(path.read_bytes()) for path in added}
    (build / MANIFEST).write_text(json.dumps(listed))


def _link_programs(current: Path) -> None:
    """Link the programs into the user's folder for them. Nothing depends on that, so a failure is only printed."""
    for name in PROGRAMS:
        link, target = Path.home() / LINKS / name, current / "bin" / name
        try:
            link.parent.mkdir(parents=True, exist_ok=True)
            if not (link.is_symlink() and link.readlink() == target):
                link.symlink_to(target)
        except OSError as error:
            print(f"~/{LINKS}/{name} was not linked: {error.strerror}")


def _point(link: Path, target: str) -> None:
    new = link.with_name(f"{link.name}.new")
    new.unlink(missing_ok=True)
    new.symlink_to(target)
    new.replace(link)


def _is_same(link: Path, build: Path) -> bool:
    return os.path.realpath(link) == os.path.realpath(build)


def _remove_old_builds(data: Path) -> None:
    """Keep the current and the previous build, and any that a command line names, as that of a sandbox does."""
    named = "\0".join(word for each in all_processes(["cmdline"]) for word in each.info["cmdline"] or ())
    for build in (data / "builds").iterdir():
        is_linked = any(_is_same(data / link, build) for link in ("current", "previous"))
        if not is_linked and f"/builds/{build.name}" not in named:
            shutil.rmtree(build, ignore_errors=True)


if __name__ == "__main__":
    try:
        activate(Path(sys.argv[1]), Path(sys.argv[2]), *sys.argv[3:])
    except (OSError, subprocess.TimeoutExpired) as problem:
        sys.exit(str(problem))
