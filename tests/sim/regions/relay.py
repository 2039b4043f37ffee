"""A simulated relay process: the real state machine on model brokers, over connections that delay and fail.

This is a step-by-step version of `fleettrio.daemon.regions`.
"""

import dataclasses
import functools

from fleettrio.core.model import actions as do
from fleettrio.core.model.tiers import Lane
from fleettrio.core.model.topology import EXCHANGES
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawDelivery
from fleettrio.daemon.regions.routing import model, topology
from fleettrio.daemon.regions.routing.context import Context
from fleettrio.daemon.regions.routing.links import wanted_connections
from fleettrio.daemon.regions.routing.relay import Relay
from fleettrio.daemon.regions.routing.sender import PREFETCH
from fleettrio.ids import Tag
from fleettrio.wire.relay import Batch
from fleettrio.wire.signing import Verifier
from tests.support.broker_model.broker import ModelConnection
from tests.support.broker_model.frames import ChannelClosed, Confirmed, Delivered, Returned
from tests.support.broker_model.message import Message

HEARTBEAT_TIMEOUT_S = 20.0


@dataclasses.dataclass
class Wire:
    """The network between a relay and a broker."""

    rtt_s: float
    state: str = "up"
    """`cut` resets connections. `silent` discards their traffic until they time out."""
    data_delay_s: float = 0.0
    """The maximum extra delay on a data connection, which lets other connections overtake it."""
    bytes_per_s: float = float("inf")
    """The rate at which each connection can publish."""
    loss: float = 0.0
    """The fraction of packets that the broker drops, as it does from a full link queue."""
    max_bytes: float = float("inf")
    max_messages: float = float("inf")
    """The link's broker rejects a packet that is larger, or has more messages. The second limit loses no message."""

    def rejects(self, raw, packet):
        return len(raw.body) > self.max_bytes or len(getattr(packet, "messages", ())) > self.max_messages


class Session(ModelConnection):
    def __init__(self, process, broker, wire, lane):
        super().__init__(broker, "relay")
        broker.connections.append(self)
        self.process, self.wire, self.lane = process, wire, lane
        self.epoch = len(process.all_sessions)
        process.all_sessions.append(self)
        self.broken_at = None
        self.consumers, self._events, self._ids, self._returned = {}, {}, {}, set()
        self._busy_until = {"in": 0.0, "out": 0.0}
        self.channel = self.open_channel(confirms=True)
        for exchange in (*EXCHANGES, topology.RELAY_EXCHANGE):
            self.channel.declare_exchange(exchange.name, exchange.type)

    def declare(self, queues, bindings):
        for q in queues:
            flags = {"durable": q.durable, "exclusive": q.exclusive, "auto_delete": q.auto_delete}
            self.channel.declare_queue(q.name, arguments=q.arguments, **flags)
        for binding in bindings:
            self.channel.bind(binding.queue, binding.exchange, binding.routing_key)

    def subscribe(self, queue, binding, to_event):
        self.declare([queue], [binding])
        self.consume(queue.name, to_event)

    def consume(self, queue, to_event):
        channel = self.consumers[queue] = self.open_channel()
        self._events[channel.number] = channel, to_event
        channel.consume(queue, prefetch=PREFETCH, exclusive=True)

    def release(self, queue):
        if not (channel := self.consumers.pop(queue)).is_closed:  # otherwise `ChannelClosed` is on its way
            channel.close()

    def stall(self, direction, seconds):
        self._busy_until[direction] = max(self._busy_until[direction], self.process.world.now) + seconds

    def publish(self, raw):
        self.stall("out", (len(raw.body) + 350) / self.wire.bytes_per_s)
        if self.process.world.rng.random() >= self.wire.loss:
            fields = {name: getattr(raw, name) for name in Message.__struct_fields__ if name != "copies"}
            fields["expiration_ms"] = raw.expiration_ms or None
            self._ids[self.channel.publish(Message(**fields), mandatory=raw.mandatory)] = raw.id

    def reject(self, sent):
        """Report a rejection. As in `SessionPublisher`, later packets wait until a new channel is open."""
        if isinstance(sent.packet, Batch) and len(sent.packet.messages) == 1:
            self.process.world.history.record_drop(sent.packet.messages[0].fleet)
        self.stall("out", self.wire.rtt_s)
        self._transmit("out", functools.partial(self.process.post, model.PublishesSettled((), (sent,))))

    def settle(self, action):
        channel, _ = self._events[action.tag.channel]
        (channel.ack if isinstance(action, do.Ack) else channel.reject)(action.tag.delivery)

    def read(self, operation):
        self._transmit("out", functools.partial(super().read, operation))

    def send_frame(self, frame):
        self._transmit("in", functools.partial(self._receive, frame))

    def _transmit(self, direction, step):
        world = self.process.world
        delay = self.wire.rtt_s / 2 + (world.rng.random() * self.wire.data_delay_s if self.lane is Lane.DATA else 0)
        at = self._busy_until[direction] = max(world.now + delay, self._busy_until[direction] + 1e-6)

        async def arrive():
            if self.wire.state != "up" and self.broken_at is None:
                self.broken_at = world.now
            if not self.is_lost and self.broken_at is None:
                self.broker.memory.pass_time()
                step()

        world.after(at - world.now, arrive)

    def _receive(self, frame):
        match frame:
            case Delivered(message=message):
                tag = Tag(self.epoch, frame.channel, frame.delivery)
                address = frame.queue, message.exchange, message.routing_key
                delivery = RawDelivery(tag, *address, frame.redelivered, message.read_headers(), message.body)
                self.process.post(self._events[frame.channel][1]([delivery]))
            case ChannelClosed():  # the consumer timeout, when the run skips ahead
                self.process.region.crash_relay(0.2)
            case Returned(_, number, _):
                self._returned.add(number)
            case Confirmed(_, number, is_accepted):
                status = PublishStatus.UNROUTABLE if number in self._returned else PublishStatus.CONFIRMED
                if (publish_id := self._ids.pop(number)) in self.process.awaited:
                    result = PublishResult(publish_id, status if is_accepted else PublishStatus.NACKED)
                    self.process.post(model.PublishesSettled([result]))


class RelayProcess:
    """One run of a region's relay, until it crashes."""

    def __init__(self, region):
        self.region, self.world = region, region.world
        self.is_dead = False
        self.sessions, self.all_sessions, self.awaited, self._events = {}, [], set(), []
        context = Context(region.section, region.signer, Verifier(region.fleet), self._nonce(), region.clock.now())
        self.relay = Relay(context, region.stored)
        self._roster_due = 0.0
        self._file = region.file
        self._read_fleet_file(is_fetched=True)
        self.home = {
            lane: self._open(model.Connection(model.HOME, lane), region.broker, Wire(0.0002), topology.home_key(lane))
            for lane in Lane
        }
        self.home[Lane.DATA].subscribe(*topology.dead_letter_queue(), model.DeadLettersArrived)
        self.home[Lane.CONTROL].subscribe(*topology.presence_queue(self._nonce()), model.PresenceArrived)
        self.world.after(0, self._tick)

    def die(self):
        self.is_dead = True
        for session in self.sessions.values():
            session.lose()

    def post(self, event):
        if not self._events:
            self.world.after(0.0001, self._handle)
        self._events.append(event)

    async def notice_fleet_file(self):
        self._read_fleet_file(is_fetched=False)

    def _read_fleet_file(self, *, is_fetched):
        if self.region.can_install:
            self.relay.context.verifier.set_fleet(self.region.fleet)
            self._file = self.region.file
        self.post(model.FleetFileRead(self._file, is_fetched))
        self._events.insert(0, self._events.pop())

    def _nonce(self):
        return self.world.rng.randbytes(16).hex()

    def _open(self, connection, broker, wire, key):
        session = self.sessions[connection] = Session(self, broker, wire, connection.lane)
        session.subscribe(*topology.link_queue(key, self._nonce()), model.PacketsArrived)
        self.post(model.ConnectionsChanged(frozenset(self.sessions)))
        return session

    async def _tick(self):
        if self.is_dead:
            return
        self._dial()
        if self.world.now >= self._roster_due and self.region.process:
            self._roster_due = self.world.now + 15
            self.post(model.RosterRead.of(self.region.process.executor.gateway.roster))
        await self._handle()
        self.world.after(self.relay.next_deadline() - self.region.clock.now().mono + 1e-6, self._tick)

    def _dial(self):
        wanted, network = wanted_connections(self.region.section), self.region.network
        for connection, session in list(self.sessions.items()):
            has_failed = session.broken_at is not None and (
                session.wire.state != "silent" or self.world.now > session.broken_at + HEARTBEAT_TIMEOUT_S
            )
            if connection.region and (connection not in wanted or session.wire.state == "cut" or has_failed):
                self.sessions.pop(connection).lose()
                self.post(model.ConnectionsChanged(frozenset(self.sessions)))
        for connection in wanted:
            wire = network.wire(self.region.name, connection.region)
            if connection not in self.sessions and wire.state == "up":
                key = topology.link_key(self.region.name, connection.lane, connection.index)
                self._open(connection, network[connection.region].broker, wire, key)

    async def _handle(self):
        events, self._events = self._events, []
        for action in () if self.is_dead else self.relay.handle(events, self.region.clock.now()):
            if self.world.rng.random() < self.region.crash_chance and self.world.faults.fires_scheduled("relay-crash"):
                self.region.crash_relay(self.world.rng.uniform(0.2, 25))
                return
            self._execute(action)

    def _publish(self, action):
        network, session, sent = self.region.network, self.sessions[action.connection], action.sent
        self.awaited.update(() if action.may_drop else (message.id for message in action.messages))
        for message in action.messages:
            network.observe(self.region, action.connection, message)
            if sent and network.wire(self.region.name, sent.neighbour).rejects(message, sent.packet):
                session.reject(sent)
            else:
                session.publish(message)

    def _execute(self, action):
        match action:
            case do.Ack() | do.Reject():
                self.all_sessions[action.tag.epoch].settle(action)
            case model.Publish(connection) if connection in self.sessions:
                self._publish(action)
            case model.Declare(queues, bindings):
                self.home[Lane.CONTROL].declare(queues, bindings)
            case model.Unbind(bindings):
                for binding in bindings:
                    self.home[Lane.CONTROL].channel.unbind(binding.queue, binding.exchange, binding.routing_key)
            case model.Consume(region, lane):
                to_event = functools.partial(model.MessagesArrived, action)
                self.home[lane].consume(topology.outbound_queue(region, lane).name, to_event)
            case model.Release(region, lane):
                self.home[lane].release(topology.outbound_queue(region, lane).name)
            case model.FetchFleetFile():
                self.region.fetch_fleet_file(functools.partial(self._read_fleet_file, is_fetched=True))
            case do.AppendJournal():
                self.region.on_journal(action)
            case do.RecordSetting(key, value):
                self.region.stored[key] = value
