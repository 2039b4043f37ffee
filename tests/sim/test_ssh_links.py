"""The guarantees hold across ssh links that are cut, and while the laptop sleeps (`tests.sim.ssh_links`)."""

from tests.sim.ssh_links import run_ssh_links


def test_messages_wait_for_their_link():
    runs = list(map(run_ssh_links, range(12)))
    assert [run for run in runs if run.violations] == []
    assert any(run.fault_counts["waited-for-a-link"] for run in runs)
