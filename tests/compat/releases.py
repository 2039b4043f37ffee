"""The released commits, and hosts that change from one installation to another."""

import pytest

from fleettrio.bench import releases
from fleettrio.testing.fleet import Fleet
from tests.architecture.sources import ROOT

BODY = "two lines\nwith ünïcode\n"
SCHEMAS = {"0.1": 6, "0.2": 7, "0.3": 8}
"""The store schema of each release."""
BEFORE_0_3 = ("0.1", "0.2")
"""The releases without encryption, attachments, steering, calls, batches and replaced hosts."""
before_0_3 = pytest.mark.parametrize("released", BEFORE_0_3, indirect=True)


def unpack(release, folder):
    """Copy a release's source and manual from git history into `folder`, and return that."""
    return releases.unpack(ROOT, release, folder)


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
