"""The released commits, and hosts that change from one installation to another."""

import compileall
import fcntl
import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from fleettrio._util.versions import predates
from fleettrio.daemon.broker import stepped_loop
from fleettrio.ssh.platforms import PYTHON
from fleettrio.testing.fleet import Fleet
from tests.architecture.sources import ROOT
from tests.support.mirror import RELEASED_LIBRARIES, unpack_wheel

BODY = "two lines\nwith ünïcode\n"
RELEASES = {
    "0.1": "b999cd1e82f0800d7c3ff1b3945349247b82c469",
    "0.2": "2bdfd84031c4d14793afc69b0ab06f25f8c6c642",  # reports its version as 0.1.0
    "0.3": "6d97f228daa4134a56e7ee907b8c5d920c7ab778",
    "0.4": "a3f798d4fbfc2f60e791107a26f7cd81112ed9f0",
    "0.5": "1b99fe20853889f15dc4ddc9d3853d2a20970225",
    "0.6": "4ece0bdf6b4b42171fdc24c5e339f86673089b5c",
    "0.7": "6d570101f94764f85b55c45664e68ed6c47d282a",
}
SCHEMAS = {"0.1": 6, "0.2": 7, "0.3": 8, "0.4": 9, "0.5": 9, "0.6": 9, "0.7": 10}
"""The store schema of each release."""
*_, OUTDATED, LATEST = RELEASES
"""The newest release below the floor, and the one with which the working tree exchanges messages."""
BUILD_FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE")
_PORTS = (
    ("runs/**/store.py", '?mode=rw", 60,', '?mode=rw", timeout=60,'),
    ("ssh/platforms.py", 'PYTHONS = ("3.13",', f'PYTHONS = ("{PYTHON}",'),
)
_SCRIPT = "#!{python}\nimport sys\nfrom {module} import {function}\nsys.exit({function}())\n"
_NOT_COMPILED = re.compile("/fleettrio/(bench|dashboard|demo|testing)/")
"""Large folders that few tests load from a release."""


def each_of(*selected):
    """Run a test with these releases as the fixture `released`."""
    return pytest.mark.parametrize("released", selected, indirect=True)


def sampled(releases, *values):
    """Return a case with `values` for each release. CI runs only the oldest and the newest."""
    first, *between, last = releases
    marks = dict.fromkeys(between, pytest.mark.release)
    return [pytest.param(each, *values, marks=marks.get(each, ())) for each in (first, *between, last)]


def since(release, *, all_in_ci=True):
    """Run a test with this release and each later one. Without `all_in_ci`, CI runs only the latest."""
    skipped = () if all_in_ci else pytest.mark.release
    later = (each for each in RELEASES if not predates(each, release))
    return each_of(*(pytest.param(each, marks=() if each == LATEST else skipped) for each in later))


def unpack(release, folder):
    """Copy a release's source and manual from git history into `folder`. A shallow clone lacks them."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASES[release], "src", "docs", *BUILD_FILES])
    subprocess.run(["tar", "-C", folder, "-xf", "-"], input=archive, check=True)


def install_once(folder, install):
    """Return the subfolder `installed`, which `install(folder)` fills. One process does so, while the others wait."""
    target = folder / "installed"
    folder.parent.mkdir(exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            install(folder)
            _assert_importable(target)
            (folder / "complete").touch()
    return target


def _assert_importable(installation):
    locate = [sys.executable, "-P", "-c", "import fleettrio; print(fleettrio.__file__)"]
    found = subprocess.check_output(locate, env=os.environ | {"PYTHONPATH": str(installation)}, text=True)
    assert Path(found).is_relative_to(installation), "the editable installation shadows the release"


def _port_to_this_python(target):
    """Patch a release that predates this Python, and give it its own AMQP libraries and a stand-in for trio-asyncio."""
    for pattern, old, new in _PORTS:
        for file in target.glob(f"fleettrio/{pattern}"):
            file.write_text(file.read_text().replace(old, new))
    for library in RELEASED_LIBRARIES:
        unpack_wheel(library, target)
    stand_in = f"{Path(stepped_loop.__file__).read_text()}\nTrioEventLoop = _SteppedLoop\n"
    (target / "trio_asyncio/__init__.py").write_text(stand_in)


def _write_metadata(target, project):
    (version,) = re.findall(r'(?m)^__version__ = "(.+)"', (target / "fleettrio/__init__.py").read_text())
    lines = ["Metadata-Version: 2.1", "Name: fleettrio", f"Version: {version}"]
    lines += [f"Requires-Dist: {requirement}" for requirement in project["dependencies"]]
    folder = target / f"fleettrio-{version}.dist-info"
    folder.mkdir()
    (folder / "METADATA").write_text("".join(f"{line}\n" for line in lines))


def _write_scripts(target, project):
    (target / "bin").mkdir()
    for name, entry_point in project["scripts"].items():
        module, function = entry_point.split(":")
        script = target / "bin" / name
        script.write_text(_SCRIPT.format(python=sys.executable, module=module, function=function))
        script.chmod(0o755)


def installed(release):
    """Return a release's installation, with bytecode. Its parent has the source and the manual. Do not change them.

    It is kept in the virtual environment, where later runs find it and the machines of a test network can read it.
    """

    def install(folder):
        """Lay out the files as pip would. Building and installing a wheel takes several times as long."""
        unpack(release, folder)
        target = (folder / "src").rename(folder / "installed")
        (folder / "src").symlink_to(target.name)
        project = tomllib.loads((folder / "pyproject.toml").read_text())["project"]
        _write_metadata(target, project)
        _write_scripts(target, project)
        if predates(release, "0.7"):
            _port_to_this_python(target)
        compileall.compile_dir(target, quiet=1, rx=_NOT_COMPILED)

    return install_once(Path(sys.prefix, "releases", RELEASES[release]), install)


def version_of(installation):
    (distribution,) = importlib.metadata.distributions(name="fleettrio", path=[str(installation)])
    return distribution.version


def mixed_fleet(broker, installation, *others, upgraded="alpha", **options):
    """Return a fleet of `alpha`, `beta` and `others`, in which every host but `upgraded` runs a release.

    It starts no process but the daemons. Use `ReleasedFleet` if it matters who wrote the keys or the stores.
    """
    fleet = Fleet(broker, "alpha", "beta", *others, **options)
    for name in fleet.hosts.keys() - {upgraded}:
        fleet[name].env["PYTHONPATH"] = str(installation)
    return fleet


def restart_with(host, installation):
    host.stop()
    host.env["PYTHONPATH"] = str(installation)
    host.up()


class ReleasedFleet(Fleet):
    """`alpha` and other hosts of one release, which writes their keys and fleet files through its command line."""

    def _join(self):
        self["alpha"].ok("init", "--new-fleet", "compat")
        for host in self._initial_hosts[1:]:
            self.add(host)
        self.carry(*self._initial_hosts[1:])
