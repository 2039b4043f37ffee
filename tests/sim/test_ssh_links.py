"""The guarantees hold across ssh links that are cut, and while the laptop sleeps (`tests.sim.ssh_links`)."""

import pytest

from fleettrio.core.fleet.ssh import LinkOutage, SshRoutes
from tests.sim.ssh_links import run_ssh_links

pytestmark = pytest.mark.slow


def test_messages_wait_for_their_link():
    runs = list(map(run_ssh_links, range(12)))
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts["waited-for-a-link"] for run in runs)


@pytest.mark.parametrize(
    ("method", "bug"),
    [
        ("with_defaults", lambda _self, event, _hosts: event),
        ("outage", lambda self, host, _wall: self.links.get(host) and LinkOutage("the link is down", "")),
    ],
)
def test_a_deliberate_bug_is_detected(method, bug, monkeypatch):
    monkeypatch.setattr(SshRoutes, method, bug)
    assert any(one.startswith("link") for seed in range(10) for one in run_ssh_links(seed).violations)
