"""The simulation's broker: `tests.support.broker_model` with dropped, duplicated and forged messages."""

from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

import msgspec

from fleettrio._accel import unpack_bundle
from fleettrio.core.model.topology import CONTROL, DLX, MSG, OPS, ROSTER
from fleettrio.wire.envelope import decode_envelope
from tests.sim.network import SlowConnection
from tests.sim.wiretap import TRANSFER_KINDS
from tests.support.broker_model.broker import ModelBroker, ModelConnection
from tests.support.broker_model.message import Message
from tests.support.broker_model.session import MemoryBroker

if TYPE_CHECKING:
    from tests.sim.forger import Forger
    from tests.sim.world import World

TICK_MS = 1_000
DUPLICATE_DELAYS_S = (0.01, 1.0, 8.0, 30.0)


def members_of(message: Message) -> list[Message]:
    """Return the members of a bundle as separate messages, or else `message` itself."""
    members = () if "fleet" in message.headers else unpack_bundle(message.body)
    return [
        msgspec.structs.replace(message, headers={"fleet": header, "sig": sig, "proof": proof}, body=body)
        for header, sig, proof, body in members
    ] or [message]


class _LazyMemoryBroker(MemoryBroker):
    """Runs the model's timers only after a gap of over a second. Queues still expire messages when accessed."""

    def __init__(self, model: ModelBroker, world: World) -> None:
        super().__init__(model)
        self._world = world

    def pass_time(self) -> None:
        now = int((1_000.0 + self._world.now) * 1000)
        if now - self.model.now > TICK_MS:
            self.model.advance(now)
        self.model.now = now


class Broker(ModelBroker):
    """A model broker that injects faults while routing, including the loss of messages that it has confirmed."""

    def __init__(self, world: World, vhost: str = "world") -> None:
        super().__init__(vhost=vhost)
        self._world = world
        self.memory = _LazyMemoryBroker(self, world)
        self.heartbeats: deque[tuple[float, Message]] = deque(maxlen=64)
        """Recent heartbeats and their times, kept for replay."""
        self.forger: Forger | None = None
        """Sees routed messages and may inject its own."""
        self.created_at = 0
        """The wall time of the latest rebuild."""

    def connect(self, name: str = "") -> ModelConnection:
        connection = SlowConnection(self, name)
        self.connections.append(connection)
        return connection

    def route(self, message: Message) -> tuple[bool, bool]:
        faults = self._world.faults
        if message.exchange == DLX:  # a refused member of a bundle
            return super().route(message)
        members = members_of(message)
        if len(members) > 1:
            faults.fault_counts["bundle"] += 1
        kinds = [*map(self._world.wiretap.observe, members)]
        if kinds[0] in TRANSFER_KINDS and self._disturb_transfer(message):
            return True, True
        if message.exchange == ROSTER and message.routing_key.endswith("._gateway"):
            self.heartbeats.append((self._world.now, message))
        if message.exchange in (MSG, OPS) and self.forger is not None:
            for member in members:
                self.forger.observe(member)
        if faults.fires("lost-receipt" if message.exchange == CONTROL else "drop"):
            self._record_drop(message)
            return True, True
        routed, is_accepted = super().route(message)
        for member in members:
            if not (routed and is_accepted) and (header := member.headers.get("fleet")):
                self._world.history.record_fault("rejected", decode_envelope(header).msg_id)
        if routed and is_accepted and faults.fires("duplicate"):
            self._world.after(self._world.rng.choice(DUPLICATE_DELAYS_S), self._duplicate(message))
        return routed, is_accepted

    def _record_drop(self, message: Message) -> None:
        for member in members_of(message):
            self._world.history.record_drop(member.headers.get("fleet"))

    def _disturb_transfer(self, message: Message) -> bool:
        """Possibly repeat, delay or lose a part of a file transfer. Return whether it must not be routed now."""
        world = self._world
        is_late = world.faults.fires("late-transfer")
        if is_late or world.faults.fires("repeated-transfer"):
            world.after(world.files_rng.choice(DUPLICATE_DELAYS_S), self._duplicate(message))
        return is_late or world.faults.fires("lost-transfer")

    def rebuild(self) -> None:
        """Lose every message, including those that a connection has yet to acknowledge."""
        for connection in [*self.connections]:
            connection.lose("closed")
        for queue in self.queues.values():
            while entry := queue.take(self.now):
                self._record_drop(entry.message)
        self.created_at = self._world.wall_ms

    def fill_random_queue(self, seconds: float) -> None:
        """Make a random queue reject publishes for `seconds`, as if it were full."""
        queue = self._world.rng.choice([queue for queue in self.queues.values() if not queue.name.startswith("fleet")])
        self.fill_queue(queue.name, seconds)

    def fill_queue(self, name: str, seconds: float) -> None:
        queue = self.queues[name]
        queue.force_full = True

        async def restore() -> None:
            queue.force_full = False

        self._world.after(seconds, restore)

    def _duplicate(self, message: Message) -> Callable[[], Awaitable[None]]:
        """Return a step that publishes an identical copy."""

        async def publish() -> None:
            self.put(message)

        return publish

    def put(self, message: Message) -> None:
        """Route a message without injecting faults."""
        super().route(message.received())
