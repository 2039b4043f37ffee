"""A message that keeps crashing its pull client leaves the queue."""

import pytest

from fleettrio.core.model.outcome import may_get_reply
from fleettrio.core.model.requests import CallEnded
from fleettrio.core.model.settings import InboxLimits
from tests.support.core.builders import pair


def queued(limit):
    world, alpha, beta = pair(limits=InboxLimits(deliveries=limit))
    ids = [beta.send("lead@alpha") for _ in range(2)]
    world.settle()
    return world, alpha, beta, ids


def crash(host, *, hung_up=True):
    assert len(host.pull("lead").keys) == 2
    host.run(CallEnded(None, "s", gone=True, hung_up=hung_up))


def test_only_the_oldest_offered_message_is_counted_and_the_count_survives_a_restart():
    world, alpha, beta, (poison, good) = queued(3)
    crash(alpha)
    crash(alpha)
    alpha.start()
    alpha.open()
    crash(alpha)
    world.settle()
    sent = beta.sent(poison)
    assert (sent.state, sent.reason, may_get_reply(sent)) == ("unconfirmed", "deliveries", False)
    assert (alpha.row(good, "lead").disconnects, alpha.drain("lead")) == (0, [good])
    reply = alpha.reply(poison, "lead")
    world.settle()
    assert beta.sent(poison).answered_by == reply


@pytest.mark.parametrize("event", ["lease", "killed", "stopped", "no limit"])
def test_what_does_not_count(event):
    _, alpha, _, ids = queued(0 if event == "no limit" else 1)
    if event == "lease":
        alpha.pull("lead")
        alpha.wait(121)
    elif event == "killed":
        alpha.pull("lead")
        alpha.start()
    else:
        crash(alpha, hung_up=event == "no limit")
    assert alpha.drain("lead") == ids
