"""A push agent can poll its inbox. Delivery is at most once, and the sender sees the outcome."""

from collections.abc import Iterator

import pytest

from fleettrio.schema import Confirm, Pull, Pulled
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, outcome, send, view, wait_state


@pytest.fixture(scope="module")
def solo(room: TmuxRoom) -> Iterator[Host]:
    with Fleet(None, "solo", env=room.env) as standalone:
        yield standalone["solo"]


def busy_agent(room: TmuxRoom, solo: Host, name: str) -> tuple[StandIn, str]:
    """Attach an agent that is in the middle of a turn. Return the agent and its token."""
    agent = room.place("--mode", "working")
    wait_until(f"{name} is on the screen", lambda: "stand-in agent" in room.screen(agent.pane))
    return agent, attach(solo, name, pane=agent.target, harness="script")


def test_message_polled_by_busy_agent_is_not_typed_later(room: TmuxRoom, solo: Host) -> None:
    agent, token = busy_agent(room, solo, "taker")
    first, second = send(solo, "taker", "look at src").short, send(solo, "taker", "and at docs").short
    taken = solo.ok("inbox", "--take", "--limit", "1", "--json", token=token).json()["messages"]
    assert [(message["short"], message["text"]) for message in taken] == [(first, "look at src")]
    assert (*outcome(solo, first), view(solo, first).via) == ("injected", "", "poll")
    agent.finish()
    wait_state(solo, second, "injected")
    assert [first in turn for turn in agent.turns()] == [False]


def test_poll_that_disconnects_before_confirming_is_unconfirmed_and_not_redelivered(room: TmuxRoom, solo: Host) -> None:
    agent, token = busy_agent(room, solo, "loser")
    short = send(solo, "loser", "only once").short
    with solo.client(token) as client:
        pulled: Pulled = client.call("pull", Pull())
        assert [message.short for message in pulled.messages] == [short]
        assert outcome(solo, short)[0] == "waiting"
    wait_until("the disconnect is detected", lambda: outcome(solo, short) == ("unconfirmed", "not-observed"))
    assert solo.ok("inbox", "--take", "--json", token=token).json()["messages"] == []
    agent.finish()
    after = send(solo, "loser", "another").short
    wait_state(solo, after, "injected")
    assert all("only once" not in turn for turn in agent.turns())


def test_poll_in_flight_during_daemon_crash_is_not_redelivered(room: TmuxRoom, solo: Host) -> None:
    _, token = busy_agent(room, solo, "survivor")
    short = send(solo, "survivor", "in the middle").short
    with solo.client(token) as client:
        pulled: Pulled = client.call("pull", Pull())
        solo.kill()
    assert len(pulled.messages) == 1
    solo.up()
    assert outcome(solo, short) == ("unconfirmed", "crashed")
    with solo.client(token) as client:
        again: Pulled = client.call("pull", Pull())
        assert again.messages == []
        client.call("confirm", Confirm(pulled.cursor))
