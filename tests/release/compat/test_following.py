"""A release before 0.4.0 neither asks for replies nor resends them, but works with a host that does."""

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import before, mixed_fleet
from tests.support.e2e.calls import attach, send, take, take_ids
from tests.support.e2e.following import acknowledged_task, answer, waited


@before("0.4")
def test_released_host_that_lost_its_store_ends_the_wait_and_gets_no_copy_of_a_reply(broker, released):
    more = "[timers]\nbeat_s = 0.5\n[limits]\ninbox_messages = 1\n"
    with mixed_fleet(broker, released, more=more) as fleet:
        new, old = fleet
        token = attach(new, "w", seen_from=old)
        request = send(old, "w@alpha").msg_id
        assert take_ids(new, token) == [request]
        note = send(new, "human@beta").msg_id
        wait_until("its inbox is full", lambda: new.agent("human@beta").full)
        reply = answer(new, request, token)
        assert [message.msg_id for message in take(old, None, 2)] == [note, reply]
        assert not old.status().refused

        task, _ = acknowledged_task(new, old)
        old.stop()
        for file in old.paths.state_dir.glob("store.db*"):
            file.unlink()
        old.up()
        assert waited(new, task) == (FAILED, "ledger-lost", [])
