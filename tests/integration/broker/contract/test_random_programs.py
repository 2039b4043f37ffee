"""Seeded random sequences of operations produce the same transcript on RabbitMQ and on the model."""

import contextlib
import random

import pytest
import trio

from fleettrio.core.model.topology import Binding
from fleettrio.daemon.broker.port import ConsumerCancelled, ConsumerLocked, RawDelivery
from fleettrio.daemon.broker.session import BROKER_CANCELLED
from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.contract.backends import ModelRunner, RabbitRunner
from tests.integration.broker.contract.context import Client, Context, Scenario
from tests.integration.broker.contract.scenarios.queues import declare_dlq, dlx_queue, queue
from tests.support.amqp_paths import IO_PATHS
from tests.support.session_items import ItemReceiver, consume_items

STEPS = 30
SEEDS = range(3)
QUEUES = (
    dlx_queue("refusing", max_length=3, overflow="reject-publish"),
    dlx_queue("dropping", max_length_bytes=6, overflow="drop-head"),
    dlx_queue("returning", dead_letter_routing_key="again"),
    queue("plain"),
)
NAMES = [each.name for each in QUEUES]
BINDINGS = (
    Binding("refusing", "amq.topic", "*.both"),
    Binding("dropping", "amq.topic", "#"),
    Binding("plain", "amq.topic", "for.#"),
)
KEYS = ("for.both", "for.nobody", "both", "x.both")


class Actor:
    """One session of a program, with its consumers and unacknowledged deliveries."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.unacked: list[RawDelivery] = []
        self.consuming: dict[str, ItemReceiver[RawDelivery]] = {}

    def drain(self) -> None:
        """Record all pending events and deliveries, queue by queue."""
        session = self.client.session
        while session.events.statistics().current_buffer_used:
            event = session.events.receive_nowait()
            assert isinstance(event, ConsumerCancelled)
            self.client.record("cancelled", event.queue)
            del self.consuming[event.queue]
            if event.reason != BROKER_CANCELLED:
                self.unacked = [each for each in self.unacked if each.queue != event.queue]
        for name in sorted(self.consuming):
            with contextlib.suppress(trio.WouldBlock):
                while True:
                    self.on_delivery(self.consuming[name].receive_nowait())

    def on_delivery(self, got: RawDelivery) -> None:
        self.client.record_delivery(got)
        self.client.record_deaths(got)
        self.unacked.append(got)


class Program:
    """A random sequence of operations by two sessions."""

    def __init__(self, ctx: Context, seed: int) -> None:
        self.ctx = ctx
        self.rng = random.Random(seed)
        self.actors: list[Actor] = []
        self.bodies = 0

    async def run(self) -> None:
        for name in ("alpha", "beta"):
            self.actors.append(Actor(await self.ctx.session(name, lossy=True)))
        await declare_dlq(self.actors[0].client)
        await self.actors[0].client.declare(*QUEUES, *BINDINGS)
        operations = (
            self.publish,
            self.consume,
            self.stop,
            self.settle,
            self.get,
            self.release,
            self.delete,
            self.lose,
        )
        for _ in range(STEPS):
            (operation,) = self.rng.choices(operations, (8, 5, 2, 8, 2, 1, 1, 1))
            await operation(self.rng.choice(self.actors))
            await self.observe()

    async def observe(self) -> None:
        """Wait for traffic in flight, then record the deliveries and queue lengths."""
        for actor in self.actors:
            await actor.client.round_trip()
        await self.actors[0].client.wait_idle()
        for actor in self.actors:
            await actor.client.round_trip()
            actor.drain()
        counts = [await self.actors[0].client.session.message_count(name) for name in (*NAMES, "dead")]
        self.ctx.record("counts", [str(count) for count in counts])

    async def publish(self, actor: Actor) -> None:
        messages = []
        for _ in range(self.rng.randint(1, 3)):
            self.bodies += 1
            exchange, to = self.rng.choice([("", self.rng.choice(NAMES)), ("amq.topic", self.rng.choice(KEYS))])
            messages.append(actor.client.message(f"{self.bodies}", to=to, exchange=exchange))
        await actor.client.publish(*messages)

    async def consume(self, actor: Actor) -> None:
        name, prefetch = self.rng.choice(NAMES), self.rng.randint(1, 3)
        exclusive = self.rng.random() < 0.3
        if name in actor.consuming:
            return
        session = actor.client.session
        try:
            received = await consume_items(session, name, prefetch=prefetch, capacity=50, exclusive=exclusive)
        except ConsumerLocked:
            actor.client.record("locked", name)
            # The refusal closed the channel, which requeued its unacknowledged deliveries.
            actor.unacked = [each for each in actor.unacked if each.queue != name]
        else:
            actor.client.record("consumes", name, prefetch, exclusive)
            actor.consuming[name] = received

    async def stop(self, actor: Actor) -> None:
        if actor.consuming:
            name = self.rng.choice(sorted(actor.consuming))
            requeued = [each for each in actor.unacked if each.queue == name and self.rng.random() < 0.5]
            self.rng.shuffle(requeued)
            await actor.client.session.stop_consuming(name, requeue=[each.tag for each in requeued])
            await actor.client.wait_idle()
            actor.drain()
            actor.client.record("stopped", name, [each.body.decode() for each in requeued])
            actor.unacked = [each for each in actor.unacked if each not in requeued]
            del actor.consuming[name]

    async def settle(self, actor: Actor) -> None:
        for _ in range(self.rng.randint(1, 3)):
            if actor.unacked:
                got = actor.unacked.pop(self.rng.randrange(len(actor.unacked)))
                is_ack = self.rng.random() < 0.6
                (actor.client.session.ack if is_ack else actor.client.session.reject)(got.tag)
                actor.client.record("acks" if is_ack else "rejects", got.queue, got.body.decode())

    async def get(self, actor: Actor) -> None:
        got = await actor.client.session.get(self.rng.choice(NAMES))
        if got is not None:
            actor.client.record_delivery(got)
            actor.client.session.ack(got.tag)

    async def release(self, actor: Actor) -> None:
        name = self.rng.choice(NAMES)
        for _ in range(self.rng.randint(1, 3)):
            if (got := await actor.client.session.get(name)) is not None:
                actor.client.record_delivery(got)
        await actor.client.session.release(name)
        actor.client.record("requeued", name)

    async def delete(self, actor: Actor) -> None:
        name = self.rng.choice(NAMES)
        if_empty = self.rng.random() < 0.5
        if name in actor.consuming:
            return
        deleted = await actor.client.session.delete_queue(name, if_empty=if_empty)
        actor.client.record("deletes", name, deleted)
        if deleted:
            await self.observe()
            for each in self.actors:
                each.unacked = [got for got in each.unacked if got.queue != name]
            await actor.client.declare(*QUEUES, *BINDINGS)

    async def lose(self, actor: Actor) -> None:
        actor.client.record("is lost")
        await actor.client.lose()
        await actor.client.close()
        self.actors[self.actors.index(actor)] = Actor(await self.ctx.session(actor.client.name, lossy=True))


def program(seed: int) -> Scenario:
    async def scenario(ctx: Context) -> None:
        await Program(ctx, seed).run()

    return scenario


@pytest.mark.release_variants
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("io_path", IO_PATHS)
@pytest.mark.needs_rabbitmq("compares the model with RabbitMQ's own rules")
def test_random_program_matches_on_rabbitmq_and_model(broker: BrokerNode, vhost: str, io_path: str, seed: int) -> None:
    assert RabbitRunner(broker, vhost, io_path).run(program(seed)) == ModelRunner().run(program(seed))
