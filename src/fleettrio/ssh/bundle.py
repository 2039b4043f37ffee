"""Collect this build of fleettrio and its dependencies for another machine."""

import importlib.metadata
import json
import os
import shutil
import zlib
from collections.abc import Iterable, Mapping
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from fleettrio import __version__
from fleettrio._util.own_copy import MANIFEST, PACKAGES
from fleettrio.deploy.downloads.child import Reporter
from fleettrio.deploy.downloads.pip import install_wheels
from fleettrio.ssh.platforms import Platform
from fleettrio.ssh.probe import Python
from fleettrio.ssh.shell import ConnectError

_PACKAGE = Path(__file__).parents[1]
_UNPINNED = ("pip",)
"""The pip that came with this machine's Python may not support the other one's."""


def make_bundle(folder: Path, platform: Platform, python: Python, reporter: Reporter) -> None:
    """Fill `folder` with the packages and their manifest. May raise `DownloadError` or `OSError`."""
    packages, needs = folder / PACKAGES, _own_requirements()
    markers, asked = platform.markers(python.version), set[str]()
    options = ["--no-deps", "--implementation=cp", f"--python-version={python.version}"]
    options += (f"--platform={tag}" for tag in platform.wheel_tags())
    known = _by_name(importlib.metadata.distributions())
    # What a package requires is known only once it is here, so one that only the other machine needs may add a round.
    while wanted := {name: each for name, each in requirements(needs, known, markers).items() if name not in asked}:
        what = "more dependencies" if asked else "fleettrio's dependencies"
        wheels = folder.with_name(f"wheels-{len(asked)}")
        install_wheels(wheels, [*options, *wanted.values()], what=what, reporter=reporter)
        shutil.rmtree(wheels / "bin", ignore_errors=True)  # scripts for this machine's Python
        shutil.copytree(wheels, packages, copy_function=os.replace, dirs_exist_ok=True)
        asked |= wanted.keys()
        known |= _by_name(importlib.metadata.distributions(path=[str(packages)]))
    _add_own_files(packages, python, needs)
    files = sorted(path for path in packages.rglob("*") if path.is_file())
    listed = {str(path.relative_to(folder)): zlib.crc32(path.read_bytes()) for path in files}
    (folder / MANIFEST).write_text(json.dumps(listed))


def requirements(
    needs: Iterable[str], known: Mapping[str, importlib.metadata.Distribution], markers: Mapping[str, str]
) -> dict[str, str]:
    """Return `needs` and all that they require on a machine with `markers`, by name, and pinned if they are `known`.

    pip would evaluate the markers for this machine, whatever its options say.
    """
    found: dict[str, Requirement] = {}
    visited: set[tuple[str, str]] = set()
    waiting = [(text, "") for text in needs]
    while waiting:
        text, extra = waiting.pop()
        need = Requirement(text)
        if need.marker and not need.marker.evaluate({**markers, "extra": extra}):
            continue
        name = canonicalize_name(need.name)
        found.setdefault(name, need).specifier &= need.specifier
        for each in ("", *need.extras):
            if name in known and (name, each) not in visited:
                visited.add((name, each))
                waiting += ((further, each) for further in known[name].requires or ())
    return {name: f"{name}{_versions(name, found[name], known.get(name))}" for name in sorted(found)}


def _versions(name: str, need: Requirement, known: importlib.metadata.Distribution | None) -> str:
    version = known.version.partition("+")[0] if known and name not in _UNPINNED else ""  # no index has a local part
    return f"=={version}" if version and need.specifier.contains(version, prereleases=True) else str(need.specifier)


def _by_name(found: Iterable[importlib.metadata.Distribution]) -> dict[str, importlib.metadata.Distribution]:
    """Index distributions. Of two with one name, the first is the one that is imported."""
    named = ((each.name, each) for each in found if each.read_text("METADATA") or each.read_text("PKG-INFO"))
    return {canonicalize_name(name): each for name, each in reversed(list(named))}


def _own_requirements() -> list[str]:
    try:
        return importlib.metadata.requires("fleettrio") or []
    except importlib.metadata.PackageNotFoundError:
        message = f"fleettrio runs from {_PACKAGE} without being installed, so its dependencies are unknown"
        hint = "install it with `uv tool install .` or `pipx install .` in its source folder"
        raise ConnectError("not-installed", message, hint) from None


def _add_own_files(packages: Path, python: Python, needs: Iterable[str]) -> None:
    def skipped(_: str, names: list[str]) -> list[str]:
        extension = (name for name in names if name.startswith(("_fast.", "_fast_parts")))
        return ["__pycache__", *(name for name in extension if name != f"_fast{python.suffix}")]

    own = packages / "fleettrio"
    shutil.copytree(_PACKAGE, own, ignore=skipped, copy_function=_copy_if_file, ignore_dangling_symlinks=True)
    for folder in (own, *(path for path in own.rglob("*") if path.is_dir())):
        folder.chmod(0o700)  # the installation may be read-only
    lines = ["Metadata-Version: 2.1", "Name: fleettrio", f"Version: {__version__}"]
    (info := packages / f"fleettrio-{__version__}.dist-info").mkdir()
    (info / "METADATA").write_text("".join(f"{line}\n" for line in (*lines, *map("Requires-Dist: {}".format, needs))))


def _copy_if_file(source: str, target: str) -> None:
    if os.path.isfile(source):
        shutil.copyfile(source, target)
