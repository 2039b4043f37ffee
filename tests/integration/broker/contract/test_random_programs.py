"""Programs that nobody thought of: drawn from a seed, played on the broker and on the model, step by step alike."""

from __future__ import annotations

import contextlib
import random

import pytest
import trio

from fleettrio.broker.port import ConsumerCancelled, ConsumerLocked, RawDelivery
from fleettrio.core.model.topology import Binding
from fleettrio.testing.broker_node import BrokerNode
from tests.integration.broker.contract.backends import ModelLane, RabbitLane
from tests.integration.broker.contract.scenarios.props import make_graveyard, mortal, queue
from tests.integration.broker.contract.stage import Player, Scenario, Stage
from tests.support.amqp_paths import IO_PATHS
from tests.support.session_items import ItemReceiver, consume_items

STEPS = 30
SEEDS = range(3)
QUEUES = (
    mortal("refusing", max_length=3, overflow="reject-publish"),
    mortal("dropping", max_length_bytes=6, overflow="drop-head"),
    mortal("returning", dead_letter_routing_key="again"),
    queue("plain"),
)
NAMES = [each.name for each in QUEUES]
BINDINGS = (
    Binding("refusing", "amq.topic", "*.both"),
    Binding("dropping", "amq.topic", "#"),
    Binding("plain", "amq.topic", "for.#"),
)
KEYS = ("for.both", "for.nobody", "both", "x.both")


class Someone:
    """One session of a program: what it consumes, what it has in hand."""

    def __init__(self, player: Player) -> None:
        self.player = player
        self.in_hand: list[RawDelivery] = []
        self.consuming: dict[str, ItemReceiver[RawDelivery]] = {}

    def drain(self) -> None:
        """Tell everything that came, queue by queue."""
        session = self.player.session
        while session.events.statistics().current_buffer_used:
            event = session.events.receive_nowait()
            assert isinstance(event, ConsumerCancelled)
            self.player.tell("cancelled", event.queue)
            del self.consuming[event.queue]
            if "gone" not in event.reason:
                self.in_hand = [each for each in self.in_hand if each.queue != event.queue]
        for name in sorted(self.consuming):
            with contextlib.suppress(trio.WouldBlock):
                while True:
                    self.took(self.consuming[name].receive_nowait())

    def took(self, got: RawDelivery) -> None:
        self.player.tell_delivery(got)
        self.player.tell_deaths(got)
        self.in_hand.append(got)


class Program:
    def __init__(self, stage: Stage, seed: int) -> None:
        self.stage = stage
        self.rng = random.Random(seed)
        self.people: list[Someone] = []
        self.bodies = 0

    async def run(self) -> None:
        for name in ("alpha", "beta"):
            self.people.append(Someone(await self.stage.session(name, lossy=True)))
        await make_graveyard(self.people[0].player)
        await self.people[0].player.make(*QUEUES, *BINDINGS)
        acts = (self.publish, self.consume, self.stop, self.settle, self.get, self.release, self.delete, self.lose)
        for _ in range(STEPS):
            (act,) = self.rng.choices(acts, (8, 5, 2, 8, 2, 1, 1, 1))
            await act(self.rng.choice(self.people))
            await self.look()

    async def look(self) -> None:
        """Let everything arrive, and tell it."""
        for someone in self.people:
            await someone.player.answer()
        await self.people[0].player.wait_a_moment()
        for someone in self.people:
            await someone.player.answer()
            someone.drain()
        counts = [await self.people[0].player.session.message_count(name) for name in (*NAMES, "dead")]
        self.stage.tell("counts", [str(count) for count in counts])

    async def publish(self, someone: Someone) -> None:
        messages = []
        for _ in range(self.rng.randint(1, 3)):
            self.bodies += 1
            exchange, to = self.rng.choice([("", self.rng.choice(NAMES)), ("amq.topic", self.rng.choice(KEYS))])
            messages.append(someone.player.message(f"{self.bodies}", to=to, exchange=exchange))
        await someone.player.publish(*messages)

    async def consume(self, someone: Someone) -> None:
        name, prefetch = self.rng.choice(NAMES), self.rng.randint(1, 3)
        exclusive = self.rng.random() < 0.3
        if name in someone.consuming:
            return
        session = someone.player.session
        try:
            received = await consume_items(session, name, prefetch=prefetch, capacity=50, exclusive=exclusive)
        except ConsumerLocked:
            someone.player.tell("locked", name)
            # Its channel is closed, and what was in hand on it has gone back.
            someone.in_hand = [each for each in someone.in_hand if each.queue != name]
        else:
            someone.player.tell("consumes", name, prefetch, exclusive)
            someone.consuming[name] = received

    async def stop(self, someone: Someone) -> None:
        if someone.consuming:
            name = self.rng.choice(sorted(someone.consuming))
            back = [each for each in someone.in_hand if each.queue == name and self.rng.random() < 0.5]
            self.rng.shuffle(back)
            await someone.player.session.stop_consuming(name, requeue=[each.tag for each in back])
            await someone.player.wait_a_moment()
            someone.drain()
            someone.player.tell("stopped", name, [each.body.decode() for each in back])
            someone.in_hand = [each for each in someone.in_hand if each not in back]
            del someone.consuming[name]

    async def settle(self, someone: Someone) -> None:
        for _ in range(self.rng.randint(1, 3)):
            if someone.in_hand:
                got = someone.in_hand.pop(self.rng.randrange(len(someone.in_hand)))
                is_good = self.rng.random() < 0.6
                (someone.player.session.ack if is_good else someone.player.session.reject)(got.tag)
                someone.player.tell("acks" if is_good else "rejects", got.queue, got.body.decode())

    async def get(self, someone: Someone) -> None:
        got = await someone.player.session.get(self.rng.choice(NAMES))
        if got is not None:
            someone.player.tell_delivery(got)
            someone.player.session.ack(got.tag)

    async def release(self, someone: Someone) -> None:
        name = self.rng.choice(NAMES)
        for _ in range(self.rng.randint(1, 3)):
            if (got := await someone.player.session.get(name)) is not None:
                someone.player.tell_delivery(got)
        await someone.player.session.release(name)
        someone.player.tell("gave back", name)

    async def delete(self, someone: Someone) -> None:
        name = self.rng.choice(NAMES)
        if_empty = self.rng.random() < 0.5
        if name in someone.consuming:
            return
        deleted = await someone.player.session.delete_queue(name, if_empty=if_empty)
        someone.player.tell("deletes", name, deleted)
        if deleted:
            await self.look()
            for each in self.people:
                each.in_hand = [got for got in each.in_hand if got.queue != name]
            await someone.player.make(*QUEUES, *BINDINGS)

    async def lose(self, someone: Someone) -> None:
        someone.player.tell("is lost")
        await someone.player.lose()
        await someone.player.close()
        self.people[self.people.index(someone)] = Someone(await self.stage.session(someone.player.name, lossy=True))


def program(seed: int) -> Scenario:
    async def play(stage: Stage) -> None:
        await Program(stage, seed).run()

    return play


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("lane", IO_PATHS)
def test_a_program_of_chance_ends_alike_on_broker_and_model(
    broker: BrokerNode, vhost: str, lane: str, seed: int
) -> None:
    assert RabbitLane(broker, vhost, lane).play(program(seed)) == ModelLane().play(program(seed))
