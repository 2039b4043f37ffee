"""A host below the floor gets no new work, but what it has sent is still delivered and answered."""

from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import OUTDATED, each_of, mixed_fleet, restart_with
from tests.support.e2e.calls import attach, send, take_texts, wait_state


@each_of(OUTDATED)
def test_send_fails_at_once_but_a_queued_message_arrives(broker, released, current):
    with mixed_fleet(broker, released) as fleet:
        new, old = fleet
        reader = attach(new, "reader", seen_from=old)
        worker = attach(old, "worker", groups=["crew"], seen_from=new)
        new.stop()
        queued = send(old, "reader@alpha", "queued").msg_id
        new.up()
        wait_until("its next heartbeat has arrived", lambda: "host-outdated" in [c.reason for c in new.status().checks])

        refused = new.cli("send", "worker@beta", "new")
        assert (refused.code, "update fleettrio on beta" in refused.err) == (FAILED, True), refused.err
        broadcast = new.cli("broadcast", "--group", "crew", "to all", "--json").json()["messages"]
        assert (broadcast[-1]["state"], broadcast[-1]["reason"]) == ("failed", "host-outdated")

        assert take_texts(new, reader) == {"queued": queued}
        new.ok("reply", queued, "done", token=reader)
        wait_state(old, queued, "answered")
        wait_until("it has refused its copy of the broadcast", lambda: old.status().refused == {"undecryptable": 1})

        restart_with(old, current)
        wait_until("the update is seen", lambda: len({host.version for host in new.status().fleet.hosts}) == 1)
        new.ok("send", "--retry", broadcast[0]["msg_id"])
        send(new, "worker@beta", "new")
        assert list(take_texts(old, worker, 2)) == ["to all", "new"]
