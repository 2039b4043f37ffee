"""Messages survive when a lead does not pull them for longer than the broker's consumer timeout.

`make faults` waits 200 s with a realistic timeout of 60 s. By default both are scaled down to seconds. A separate
client, the witness, holds a delivery without acknowledging it, to prove that the timeout is in effect.
"""

import time
from collections.abc import Iterator

import pytest
import trio

from fleettrio.core.model.topology import Queue
from fleettrio.daemon.broker.port import BrokerSession
from fleettrio.schema import Confirm, Pull, Pulled
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.raw_client import RawClient, properties
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS
from tests.support.e2e.broker_admin import run_as_admin
from tests.support.e2e.calls import attach

IS_LONG = ROUNDS >= 20
TIMEOUT_MS, CHECK_EVERY_MS, WAIT_S = (60_000, 5_000, 200.0) if IS_LONG else (5_000, 500, 12.0)
WITNESS_S = 2 * TIMEOUT_MS / 1000 + 90
TASKS = 6


@pytest.fixture(scope="module")
def fleet(broker: BrokerNode) -> Iterator[Fleet]:
    """Start two hosts whose AMQP channels have a short consumer timeout."""
    broker.set_consumer_timeout(TIMEOUT_MS, CHECK_EVERY_MS)
    try:
        with Fleet(broker, "alpha", "beta") as fleet:
            yield fleet
    finally:
        broker.set_consumer_timeout()


def wait_for_witness(fleet: Fleet) -> None:
    """Hold a delivery until the broker requeues it because of the consumer timeout."""
    assert fleet.broker is not None
    port = fleet.broker.port

    async def hold(session: BrokerSession) -> None:
        await session.declare((), (Queue("witness", {}),), ())
        with RawClient(port, fleet.vhost) as raw:
            raw.publish("", "witness", properties(), b"held")
        assert await session.get("witness") is not None
        with trio.fail_after(WITNESS_S):
            while not await session.message_count("witness"):  # noqa: ASYNC110 - there is no event to wait for
                await trio.sleep(0.1)
        await session.delete_queue("witness", if_empty=False)

    run_as_admin(fleet, hold)


@pytest.mark.needs_rabbitmq("changes the node's consumer timeout")
def test_unpulled_replies_survive_consumer_timeout_and_crash_in_order(fleet: Fleet) -> None:
    alpha, beta = fleet["alpha"], fleet["beta"]
    lead, worker = attach(alpha, "lead"), attach(beta, "worker", takes="pull")
    wait_until("alpha lists the worker", lambda: alpha.agent("worker@beta"))
    sent = [alpha.ok("send", "worker@beta", f"task {n}", "--json", token=lead).json() for n in range(TASKS)]
    wait_until("all tasks are queued", lambda: (found := beta.agent("worker@beta")) and found.waiting == TASKS)
    beta.ok("inbox", "--take", token=worker)
    losses = alpha.log.count("session lost")

    first, *others = (done["messages"][0]["short"] for done in sent)
    started = time.monotonic()
    beta.ok("reply", first, "answer 0", token=worker)
    wait_until("the first reply is queued", lambda: (found := alpha.agent("lead@alpha")) and found.waiting == 1)
    wait_for_witness(fleet)
    wait_until("the first reply has outlasted the timeout", lambda: time.monotonic() - started > WAIT_S, WAIT_S + 90)
    assert alpha.log.count("session lost") == losses, "alpha must not hold unacknowledged deliveries"
    for number, task in enumerate(others, 1):
        if number == TASKS // 2:
            alpha.kill()
        beta.ok("reply", task, f"answer {number}", token=worker)
    alpha.up()

    received: list[str] = []
    with alpha.client(lead) as client:
        while len(received) < TASKS:
            pulled: Pulled = client.call("pull", Pull(wait_s=50))
            assert pulled.messages, f"only {received} arrived"
            assert not any(message.repeat for message in pulled.messages)
            received += [message.body.decode() for message in pulled.messages]
            client.call("confirm", Confirm(pulled.cursor))
        assert received == [f"answer {number}" for number in range(TASKS)]
        assert client.call("pull", Pull()).messages == []
