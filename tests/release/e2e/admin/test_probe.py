"""`doctor --probe` sends one marked message through the real transport and reports one of three outcomes."""

from collections.abc import Iterator

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from tests.support.e2e.calls import attach, view
from tests.support.e2e.hooked_agent import HookedAgent


@pytest.fixture
def host(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


def test_probe_that_starts_a_turn_is_seen(host: Host, room: TmuxRoom) -> None:
    agent = HookedAgent.start(room, host, "seen")

    done = host.cli("doctor", "--probe", "claude", "--json")

    found = done.json()
    assert (done.code, found["outcome"], found["agent"]) == (0, "seen", "seen")
    assert len(agent.wait_saw(found["id"])) == 1


def test_probe_without_an_observed_turn_is_not_known(host: Host, room: TmuxRoom) -> None:
    HookedAgent.start(room, host, "deaf", "--swallow", "9")

    done = host.cli("doctor", "--probe", "claude", "--json")

    assert (done.code, done.json()["outcome"]) == (5, "not-known")


def test_undeliverable_probe_is_recalled_with_the_reason(host: Host, room: TmuxRoom) -> None:
    agent = HookedAgent.start(room, host, "drafting", kind="codex")
    agent.draft("half a thought")

    done = host.cli("doctor", "--probe", "codex", "--limit", "8s", "--json")

    found = done.json()
    assert (done.code, found["outcome"]) == (3, "not-delivered")
    assert "draft" in found["detail"]
    assert view(host, found["id"]).state == "recalled"
    assert agent.turns() == []


def test_only_the_operator_can_probe(host: Host, room: TmuxRoom) -> None:
    HookedAgent.start(room, host, "victim")
    token = attach(host, "prober")
    assert host.cli("doctor", "--probe", "claude", token=token).code == 3
