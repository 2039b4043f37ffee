"""The released commits, and hosts that change from one installation to another."""

from fleettrio.bench import releases
from fleettrio.testing.fleet import Fleet
from tests.architecture.sources import ROOT

BODY = "two lines\nwith ünïcode\n"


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
