"""The released commits, and hosts that change from one installation to another."""

import fcntl
import functools
import importlib.metadata
import shutil
import sys
from pathlib import Path

import pytest

from fleettrio._util.versions import predates
from fleettrio.bench import releases
from fleettrio.testing.fleet import Fleet
from tests.architecture.sources import ROOT

BODY = "two lines\nwith ünïcode\n"
SCHEMAS = {"0.1": 6, "0.2": 7, "0.3": 8, "0.4": 9, "0.5": 9}
"""The store schema of each release."""
LATEST = list(releases.RELEASES)[-1]
BEFORE_0_3 = ("0.1", "0.2")
"""The releases without encryption, attachments, steering, calls, batches and replaced hosts."""


def peer(release, *values):
    """Return the parameters of a case with a live peer. CI runs only those of the latest release."""
    return pytest.param(release, *values, marks=() if release == LATEST else pytest.mark.release)


def _with_each(selected, all_in_ci):
    return pytest.mark.parametrize("released", [each if all_in_ci else peer(each) for each in selected], indirect=True)


def before(release, *, all_in_ci=False):
    """Run a test with each release that predates this one."""
    return _with_each([each for each in releases.RELEASES if predates(each, release)], all_in_ci)


def since(release, *, all_in_ci=False):
    """Run a test with this release and each later one. Set `all_in_ci` for interfaces, stored data and runs."""
    return _with_each([each for each in releases.RELEASES if not predates(each, release)], all_in_ci)


def unpack(release, folder):
    """Copy a release's source and manual from git history into `folder`, and return that."""
    return releases.unpack(ROOT, release, folder)


def install_once(folder, copy_source):
    """Return the installation in `folder`. The first process that needs it builds it, while the others wait."""
    folder.parent.mkdir(exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            copy_source(folder)
            releases.install(folder)
            (folder / "complete").touch()
    return folder / "installed"


def installed(release):
    """Return a release's installation, with bytecode. Its parent has the source and the manual. Do not change them.

    It is kept in the virtual environment, where later runs find it and the machines of a test network can read it.
    """
    return install_once(Path(sys.prefix, "releases", releases.RELEASES[release]), functools.partial(unpack, release))


def version_of(installation):
    (distribution,) = importlib.metadata.distributions(path=[str(installation)])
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
