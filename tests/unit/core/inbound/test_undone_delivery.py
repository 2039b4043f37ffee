"""A delivery or a cancellation that did not take place leaves no trace."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.actions import OpenInbox
from fleettrio.core.model.settings import InboxLimits
from tests.support.core.builders import pair
from tests.support.core.hook_delivery import HookClient


def test_an_inbox_that_a_rollback_has_filled_resumes_once_it_has_room():
    _, _, beta = pair(limits=InboxLimits(messages=1))
    msg_id = beta.send("worker@beta", expires_in_ms=5_000)
    beta.store_broken = True
    beta.cancel(msg_id)
    beta.store_broken = False
    beta.run(ev.SessionClosed(1, "store"), ev.StoreRecovered())
    beta.open()
    assert beta.gateway.ledger.is_full(beta.gid("worker"))
    beta.clock.advance(10)
    actions = beta.gateway.expire(beta.clock.now)
    assert [one.owner.gid for one in actions if isinstance(one, OpenInbox)] == [beta.gid("worker")]


@pytest.mark.parametrize("store_fails", [False, True])
def test_a_hook_that_takes_over_a_message_does_not_count_as_its_write(store_fails):
    """That would begin a turn, which an interrupt could then name."""
    world, alpha, beta = pair()
    gid = beta.gid("worker")
    task = alpha.send("worker@beta")
    world.settle()
    beta.store_broken = store_fails
    beta.run(ev.AgentReserved(gid, task))
    beta.store_broken = False
    beta.run(ev.StoreRecovered() if store_fails else ev.Injected(gid, task, "nothing-written", "tmux"))
    world.clock.advance(0.01)
    HookClient(beta).rewake()
    assert beta.row(task, "worker").state == "injecting"
    assert beta.gateway.turns.current(gid, beta.clock.now) is None
