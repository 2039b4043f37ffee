"""Messages written without a broker connection arrive once, even after a crash."""

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.proxy import Proxy
from tests.support.e2e.calls import attach, send, take, wait_state


@pytest.mark.release_variants
@pytest.mark.parametrize("outage", ["refused", "silent"])
def test_reply_and_queued_sends_arrive_once_after_a_crash(broker, outage):
    with Proxy(broker.port) as proxy, Fleet(broker, "alpha", "beta") as fleet:
        alpha, beta = fleet["alpha"], fleet["beta"]
        beta.stop()
        beta.configure(fleet.uri(proxy.port), *fleet.logins["beta"])
        beta.up()
        lead, worker = attach(alpha, "lead", seen_from=beta), attach(beta, "worker", seen_from=alpha)
        task = send(alpha, "worker@beta", "task", token=lead)
        take(beta, worker)
        if outage == "silent":
            proxy.black_hole()
        else:
            proxy.refuse()
            proxy.cut()
            beta.wait_broker("connecting")

        def queue(*arguments):
            (view,) = beta.ok(*arguments, "--json", token=worker).json()["messages"]
            assert view["state"] == "queued"
            return view["msg_id"]

        reply = queue("reply", task.short, "the result")
        first, cancelled, last = (queue("send", "lead@alpha", text, "--queue") for text in ("one", "two", "three"))
        assert beta.cli("send", "lead@alpha", "plain", token=worker).code == 8
        assert beta.ok("cancel", cancelled, "--json", token=worker).json()["messages"][0]["state"] == "recalled"
        beta.kill()
        proxy.cut()
        proxy.forward()
        beta.up()

        assert [message.msg_id for message in take(alpha, lead, 3)] == [reply, first, last]
        wait_state(alpha, task.msg_id, "answered")
        wait_state(beta, last, "drained")
        beta.kill()
        beta.up()
        marker = send(beta, "lead@alpha", "marker", token=worker)
        assert [message.msg_id for message in take(alpha, lead)] == [marker.msg_id]
