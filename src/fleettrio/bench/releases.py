"""Install earlier releases from a checkout's git history, for comparisons and compatibility tests."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from fleettrio.errors import FleetTrioError

__all__ = ("BUILD_FILES", "RELEASES", "ReleaseUnavailable", "install", "unpack")

RELEASES = {
    "0.1": "b999cd1e82f0800d7c3ff1b3945349247b82c469",
    "0.2": "2bdfd84031c4d14793afc69b0ab06f25f8c6c642",  # reports its version as 0.1.0
    "0.3": "6d97f228daa4134a56e7ee907b8c5d920c7ab778",
    "0.4": "a3f798d4fbfc2f60e791107a26f7cd81112ed9f0",
    "0.5": "1b99fe20853889f15dc4ddc9d3853d2a20970225",
}
BUILD_FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE")


class ReleaseUnavailable(FleetTrioError):
    """A release cannot be read from git or cannot be built."""


def unpack(checkout: Path, release: str, folder: Path) -> Path:
    """Copy a release's source and manual into `folder`, and return that. Raises `ReleaseUnavailable`."""
    commit = RELEASES[release]
    command = ["git", "-C", str(checkout), "archive", commit, "src", "docs", *BUILD_FILES]
    archive = _run(f"read commit {commit[:7]} (try `git fetch --unshallow`)", command)
    _run(f"unpack commit {commit[:7]}", ["tar", "-C", str(folder), "-xf", "-"], archive)
    return folder


def install(source: Path, *, is_compiled: bool = False) -> Path:
    """Build and install a wheel, and return the directory to put on PYTHONPATH. Raises `ReleaseUnavailable`."""
    target = source / "installed"
    options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", "--target", str(target)]
    command = [sys.executable, "-m", "pip", "install", *options, str(source)]
    _run("build the release", command, FLEETTRIO_EXTENSIONS="yes" if is_compiled else "no")
    locate = [sys.executable, "-P", "-c", "import fleettrio; print(fleettrio.__file__)"]
    if not Path(os.fsdecode(_run("import the release", locate, PYTHONPATH=str(target)))).is_relative_to(target):
        raise ReleaseUnavailable("the editable installation shadows the release")
    return target


def _run(what: str, command: list[str], stdin: bytes = b"", **env: str) -> bytes:
    try:
        done = subprocess.run(command, input=stdin, env={**os.environ, **env}, capture_output=True, check=False)
    except OSError as error:
        raise ReleaseUnavailable(f"cannot {what}: {command[0]}: {error.strerror}") from None
    if done.returncode:
        reason = " ".join(done.stderr.decode("utf-8", "replace").split())[-300:]
        raise ReleaseUnavailable(f"cannot {what}: {reason}")
    return done.stdout
