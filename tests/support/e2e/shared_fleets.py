"""Fail the test that damages a shared fleet, instead of the tests that follow it."""

import pytest

from fleettrio.testing.fleet import Fleet, FleetHost
from fleettrio.testing.hosts import Host
from fleettrio.testing.settling import is_frozen, settle, statuses, wait_done
from fleettrio.testing.waiting import BOUND_S


def connections(hosts):
    """Return a host and a name for each daemon that responds, and for each of its connections to a broker."""
    found = []
    for host, status in statuses(host for host in hosts if not is_frozen(host)).items():
        lead = status.fleet.coordination
        states = {"daemon": "connected", "broker": status.broker, "coordinator": lead and lead.broker}
        found += [(host, what) for what, state in states.items() if state == "connected"]
    return found


def check_intact(before, limit_s=BOUND_S):
    """Wait until a fleet has all the `connections` that it had before, and has settled."""
    hosts = list(dict.fromkeys(host for host, _ in before))

    def lost():
        now = connections(hosts)
        return [(host.name, what) for host, what in before if (host, what) not in now]

    wait_done("the shared fleet is as connected as before the test", lost, limit_s)
    settle(hosts, limit_s)


@pytest.fixture(autouse=True)
def shared_fleets_stay_intact(request):
    """This runs after the fixtures of wider scopes and before the test's own, so every running fleet is shared."""
    values = request.node.funcargs.values()
    machines = [value for value in values if isinstance(value, Host) and not isinstance(value, FleetHost)]
    before = [connections(fleet) for fleet in (*Fleet.running, machines)]
    yield
    for each in before:
        check_intact(each)
