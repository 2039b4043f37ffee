"""Build fleet files that the owner's commands would not, and observe the revisions of hosts."""

import msgspec

from fleettrio.identity.keys import read_owner_key
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.fleetfile import read_fleet, sign_fleet


def resigned(owner, data, *, revisions, seed=None, **changes):
    """Return the fleet file `data`, that many revisions later, signed by `owner` or with another `seed`."""
    fleet = read_fleet(data, pinned_owner=None)
    changed = msgspec.structs.replace(fleet, rev=fleet.rev + revisions, **changes)
    return sign_fleet(changed, seed or read_owner_key(owner.paths).seed_bytes)


def revision(host):
    """Return the revision of the fleet file that `host` has installed."""
    return read_fleet(host.paths.fleet_file.read_bytes(), pinned_owner=None).rev


def wait_revision(host, peer, rev):
    """Wait until `host` has heard that `peer` has installed revision `rev`."""
    wait_until(
        f"{host.name} sees revision {rev} on {peer}",
        lambda: any((view.host, view.fleet_rev) == (peer, rev) for view in host.status().fleet.hosts),
    )


def host_rows(host):
    """Return the rows of `host list --json` by host id."""
    return {row["host"]: row for row in host.ok("host", "list", "--json").json()["hosts"]}
