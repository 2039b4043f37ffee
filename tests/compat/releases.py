"""The released commits, and hosts that change from one installation to another."""

import subprocess

import pytest

from fleettrio.testing.fleet import Fleet
from tests.architecture.sources import ROOT

RELEASES = {
    "0.1": "b999cd1e82f0800d7c3ff1b3945349247b82c469",
    "0.2": "2bdfd84031c4d14793afc69b0ab06f25f8c6c642",  # reports its version as 0.1.0
}
BODY = "two lines\nwith ünïcode\n"
BUILD_FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE")


def unpack(release, folder):
    """Copy a release's source and manual from git history into `folder`, and return that."""
    commit = RELEASES[release]
    archive = subprocess.run(["git", "archive", commit, "src", "docs", *BUILD_FILES], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.fail(f"cannot read commit {commit}; try `git fetch --unshallow`: {archive.stderr.decode()}")
    subprocess.run(["tar", "-xf", "-"], input=archive.stdout, cwd=folder, check=True)
    return folder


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
