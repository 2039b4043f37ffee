"""Two agents review each other across hosts with the default grants and limits, and a loop is still held."""

import secrets

import pytest

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, inbox, outcome, send, take

REVIEWER = """
grep -o 'turn [0-9]* of [0-9]*' | {
  read -r _ turn _ last
  if [ "$turn" -lt "$last" ]; then to=$0; else to=human@alpha; fi
  "$@" send "$to" "turn $((turn + 1)) of $last" < /dev/null
}
"""


@pytest.fixture
def reviewers(fleet):
    """Attach two push agents that pass a turn back and forth, and return the address and token of each."""
    alpha, beta = fleet["alpha"], fleet["beta"]
    name = f"r{secrets.token_hex(3)}"
    return [
        (f"{name}@{host.name}", attach(host, name, command=["sh", "-c", REVIEWER, f"{name}@{other.name}", *COMMAND]))
        for host, other in ((alpha, beta), (beta, alpha))
    ]


def held_turn(host, token):
    """Wait until the loop guard holds a turn of the review, and return its number and its trace."""
    (held,) = wait_until("a turn is held", lambda: [view for view in inbox(host, token) if view.reason == "loop"], 240)
    return int(held.preview.split()[1]), held.trace_id


def test_review_of_30_turns_finishes_unattended(fleet, reviewers):
    alpha = fleet["alpha"]
    request = send(alpha, reviewers[0][0], "turn 0 of 30")
    # The reviewers never reply, so the operator also gets the notice that the first turn has no answer.
    wait_until("the review reports back", lambda: len(inbox(alpha)) > 1, 240)
    bodies = [message.body for message in take(alpha, None)]
    assert [body for body in bodies if request.short.encode() not in body] == [b"turn 31 of 30"]
    assert (len(bodies), outcome(alpha, request.msg_id)) == (2, ("ended", "no answer"))


def test_endless_review_is_held_at_each_budget(fleet, reviewers):
    alpha, beta = fleet["alpha"], fleet["beta"]
    (first, first_token), (_, second_token) = reviewers
    send(alpha, first, "turn 0 of 1000")
    turn, trace_id = held_turn(beta, second_token)
    assert turn == 1 + 50
    beta.ok("resume", trace_id, "--budget", "5")  # alpha refuses the request, and learns the budget from a message
    assert held_turn(alpha, first_token)[0] == turn + 5
