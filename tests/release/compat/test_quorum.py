"""A host of release 0.1.0 keeps its classic queues in a fleet whose other queues are quorum queues."""

from fleettrio.core.model.topology import DLX
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.raw_client import RawClient, properties
from fleettrio.testing.steady_traffic import SteadyTraffic
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call


def test_released_host_exchanges_messages_and_reports_dead_letters(broker, release_0_1):
    class MixedFleet(Fleet):
        def _prepare_broker(self):
            super()._prepare_broker()
            self["old"].configure(self.uri(), *self.logins["old"])
            self["old"].env["PYTHONPATH"] = str(release_0_1)

    with MixedFleet(broker, "old", "new", queue_type="quorum") as fleet:
        old, new = fleet["old"], fleet["new"]
        with SteadyTraffic(old, new, "there") as there, SteadyTraffic(new, old, "back") as back:
            there.wait_flowing()
            back.wait_flowing()
        assert (there.violations(), back.violations()) == ({}, {})
        with RawClient(broker.port, fleet.vhost) as client:
            client.publish(DLX, "", properties(), b"dead")
        wait_until("the dead letter is listed", lambda: call(old, "dlq_list").letters)
