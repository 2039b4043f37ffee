"""The product and version that a broker announces when a connection opens."""

import msgspec

from fleettrio._util.versions import predates

LAVINMQ_SYNCS_FROM = "2.9"
"""The first LavinMQ that writes a message to the disk before it confirms it."""


class BrokerSoftware(msgspec.Struct, frozen=True):
    """A broker's software. Both fields are empty while it is unknown, and it is then taken for RabbitMQ."""

    product: str = ""
    version: str = ""

    @property
    def is_lavinmq(self) -> bool:
        return self.product == LAVINMQ.product

    @property
    def control_program(self) -> str:
        """The program with which the broker's administrator manages it."""
        return "lavinmqctl" if self.is_lavinmq else "rabbitmqctl"

    @property
    def confirms_before_sync(self) -> bool:
        """Whether a power cut can lose messages that the broker has confirmed."""
        return self.is_lavinmq and predates(self.version, LAVINMQ_SYNCS_FROM)

    @property
    def stops_at_full_queue(self) -> bool:
        """Whether one full queue keeps a message from the other queues that it is routed to."""
        return self.is_lavinmq and predates(self.version, "2.9")


LAVINMQ = BrokerSoftware("LavinMQ")
