"""Find out which broker the fleet uses, so that printed commands name its control program."""

from fleettrio.cli.common.connect import try_connect
from fleettrio.client.errors import CallFailed, ConnectionLost
from fleettrio.core.model.broker_software import BrokerSoftware
from fleettrio.schema import Empty, Status


def fleet_broker_software() -> BrokerSoftware:
    """Ask the daemon, which knows once it has reached the broker. Without an answer, the software is unknown."""
    try:
        client = try_connect(warns=False)
        if client is None:
            return BrokerSoftware()
        with client:
            status: Status = client.call("status", Empty())
    except CallFailed, ConnectionLost:
        return BrokerSoftware()
    return BrokerSoftware(status.broker_product)
