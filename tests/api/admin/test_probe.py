"""`doctor --probe` without an agent to probe."""

import pytest

from fleettrio.testing.hosts import Host


@pytest.fixture
def host(fleet):
    return fleet["alpha"]


def test_probe_without_a_running_agent_suggests_starting_one(host: Host) -> None:
    done = host.cli("doctor", "--probe", "opencode")
    assert done.code == 3
    assert "fleettrio opencode" in " ".join(done.text.split())


def test_unknown_harness_is_a_usage_error_that_lists_the_choices(host: Host) -> None:
    done = host.cli("doctor", "--probe", "vim")
    assert done.code == 2
    assert all(name in done.err for name in ("'vim'", "claude", "codex", "opencode")), done.err
