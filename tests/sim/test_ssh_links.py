"""The guarantees hold across ssh links that are cut, and while the laptop sleeps (`tests.sim.ssh_links`)."""

from tests.sim.seeds import check_seeds
from tests.sim.ssh_links import run_ssh_links


def test_messages_wait_for_their_link():
    runs = check_seeds(run_ssh_links, 3)
    assert any(run.fault_counts["waited-for-a-link"] for run in runs)
