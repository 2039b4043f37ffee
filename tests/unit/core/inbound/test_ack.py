"""Acknowledgement by id covers exactly the named messages, whatever has become of their lease."""

import pytest

from fleettrio.core.inbound.pull import LEASE_S
from fleettrio.core.model import requests as ask
from tests.support.core.builders import pair


@pytest.mark.parametrize(("work_s", "other_state"), [(0, "offered"), (LEASE_S + 1, "waiting")])
def test_one_message_of_an_offer_is_acknowledged_even_after_its_lease(work_s, other_state) -> None:
    world, alpha, beta = pair()
    first, second = (beta.send("lead@alpha", sender="worker", body=body) for body in (b"one", b"two"))
    world.settle()
    alpha.pull("lead")
    alpha.wait(work_s)
    alpha.run(ask.Acknowledged(alpha.call(), alpha.gid("lead"), (second,)))
    world.settle()
    assert (alpha.state(first, "lead"), beta.sent_state(second)) == (other_state, "drained")
    alpha.wait(LEASE_S + 1)
    assert [msg_id for msg_id, _ in alpha.pull("lead").keys] == [first]
