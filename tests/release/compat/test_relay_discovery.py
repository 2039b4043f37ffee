"""A host of release 0.1.0 with the `report` grant is asked whether it is a relay, and refuses the call."""

import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.schema.regions import ShowRegions
from fleettrio.testing.fleet import Fleet


def test_a_released_reporter_is_neither_a_relay_nor_unresponsive(broker, release_0_1):
    fleet = Fleet(broker, "alpha", "beta")
    fleet["alpha"].env["PYTHONPATH"] = str(release_0_1)
    with fleet, fleet["beta"].client() as client:
        for relay, reason in (("", "no-relay"), ("alpha", "not-a-relay")):
            with pytest.raises(CallFailed) as caught:
                client.call("regions", ShowRegions(relay))
            assert caught.value.reason == reason
