"""Queues and exchanges that the scenarios share."""

from fleettrio.core.model.topology import Binding, Exchange, Queue
from tests.integration.broker.contract.context import Client

DLX = Exchange("dlx", "fanout")
DEAD = Queue("dead", {"x-queue-type": "classic"})
DEAD_BINDING = Binding("dead", "dlx", "")


def queue(name: str = "inbox", **arguments: str | int) -> Queue:
    """Describe a durable classic queue. A keyword such as `max_length` becomes the argument `x-max-length`."""
    given = {f"x-{argument.replace('_', '-')}": value for argument, value in arguments.items()}
    return Queue(name, {"x-queue-type": "classic", **given})


def rejecting_queue(name: str = "inbox", **arguments: str | int) -> Queue:
    return queue(name, overflow="reject-publish", **arguments)


def dlx_queue(name: str = "inbox", **arguments: str | int) -> Queue:
    """Describe a queue whose dead letters go to the queue `dead`."""
    return queue(name, dead_letter_exchange="dlx", **arguments)


async def declare_dlq(client: Client) -> None:
    await client.declare(DLX, DEAD, DEAD_BINDING)
