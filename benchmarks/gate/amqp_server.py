"""Serve the model broker over AMQP on a Unix socket, one step at a time.

RabbitMQ groups deliveries and confirms by timing. This server answers everything that has arrived in one write, so the
real AMQP adapter sees the same reads in every run. It implements only what a healthy session uses.
"""

import contextlib
import pathlib
import socket
import struct
from collections.abc import Iterator
from typing import Any

import pamqp.frame
from pamqp.commands import Basic, Channel, Confirm, Connection, Exchange, Queue

from benchmarks.gate.cachegrind import CountingFailed
from benchmarks.gate.streams import Stream
from fleettrio.daemon.broker.connection import Refused
from fleettrio.deploy.broker.definitions import topology_definitions
from tests.support.broker_model.broker import ModelBroker, ModelChannel
from tests.support.broker_model.frames import ChannelClosed, Confirmed, Delivered, Returned
from tests.support.broker_model.message import Message

_METHOD, _HEADER, _BODY = 1, 2, 3
_PREFIX = struct.Struct(">BHI")
_FRAME_MAX = 131_072
_GREETING = b"AMQP\x00\x00\x09\x01"
_CAPABILITIES = ("publisher_confirms", "basic.nack", "consumer_cancel_notify", "connection.blocked")


class AmqpServer:
    """A broker with the fleet's shared exchanges and queues, which listens on `path` until `close`."""

    def __init__(self, path: pathlib.Path) -> None:
        self._model = ModelBroker()
        self._peers: list[_Peer] = []
        self._listener = socket.create_server(str(path), family=socket.AF_UNIX)
        self._listener.setblocking(False)
        self.received = 0
        """The bytes received from all clients."""
        shared, setup = topology_definitions("/"), self._model.connect().open_channel()
        for exchange in shared["exchanges"]:
            setup.declare_exchange(exchange["name"], exchange["type"], durable=exchange["durable"])
        for queue in shared["queues"]:
            setup.declare_queue(queue["name"], queue["arguments"], durable=queue["durable"])
        for binding in shared["bindings"]:
            setup.bind(binding["destination"], binding["source"], binding["routing_key"])

    @property
    def publishes(self) -> int:
        """The messages published by all clients."""
        return sum(peer.publishes for peer in self._peers)

    def step(self) -> bool:
        """Handle everything that has arrived and write the results. Return whether any bytes moved."""
        with contextlib.suppress(BlockingIOError):
            while True:
                self._peers.append(_Peer(Stream(self._listener.accept()[0]), self._model))
        received = sum(peer.read() for peer in self._peers)
        self.received += received
        return bool(sum(peer.write() for peer in self._peers) or received)

    def close(self) -> None:
        self._listener.close()
        for peer in self._peers:
            peer.stream.close()


class _Peer:
    """One client connection. Content headers pass through the model undecoded."""

    def __init__(self, stream: Stream, model: ModelBroker) -> None:
        self.stream = stream
        self.publishes = 0
        self._connection = model.connect()
        self._channels: dict[int, ModelChannel] = {}
        self._numbers: dict[int, int] = {}
        """The model's channel number → the client's."""
        self._prefetch: dict[int, int] = {}
        self._tags: dict[str, str] = {}
        """The model's consumer tag → the client's."""
        self._publish: Any = None
        self._header, self._body = b"", b""

    def read(self) -> int:
        size = self.stream.receive()
        for kind, number, frame in self._frames():
            if kind == _METHOD:
                with contextlib.suppress(Refused):  # the model has queued `channel.close`
                    if (reply := self._call(number, pamqp.frame.unmarshal(frame)[2])) is not None:
                        self._send(number, reply)
            elif kind in (_HEADER, _BODY):
                self._add_content(number, kind, frame[_PREFIX.size : -1])
            else:
                self.stream.outgoing += frame  # a heartbeat
        return size

    def _frames(self) -> Iterator[tuple[int, int, bytes]]:
        data = self.stream.incoming
        if data.startswith(_GREETING):
            del data[: len(_GREETING)]
            properties: Any = {"capabilities": dict.fromkeys(_CAPABILITIES, True)}
            self._send(0, Connection.Start(server_properties=properties))
        while len(data) > _PREFIX.size:
            kind, number, size = _PREFIX.unpack_from(data)
            if len(data) < (end := _PREFIX.size + size + 1):
                return
            yield kind, number, bytes(data[:end])
            del data[:end]

    def _call(self, number: int, method: Any) -> Any:
        """Perform a method and return its reply, if it has one."""
        match method:
            case Connection.StartOk():
                return Connection.Tune(channel_max=2047, frame_max=_FRAME_MAX, heartbeat=60)
            case Connection.Open():
                return Connection.OpenOk()
            case Connection.Close():
                raise CountingFailed(f"a daemon closed its connection to the broker: {method.reply_text}")
            case Connection.TuneOk() | Channel.CloseOk():
                return None
            case Channel.Open():
                self._channels[number] = self._connection.open_channel()
                self._numbers[self._channels[number].number] = number
                return Channel.OpenOk()
            case Channel.Close():
                self._channels[number].close()
                return Channel.CloseOk()
            case Confirm.Select():
                self._channels[number].confirms = True
                return Confirm.SelectOk()
        return (
            self._basic(number, method)
            if method.name.startswith("Basic.")
            else _declare(self._channels[number], method)
        )

    def _basic(self, number: int, method: Any) -> Any:
        channel = self._channels[number]
        match method:
            case Basic.Publish():
                self._publish = method
            case Basic.Ack():
                channel.ack(method.delivery_tag, multiple=method.multiple)
            case Basic.Qos():
                self._prefetch[number] = method.prefetch_count
                return Basic.QosOk()
            case Basic.Consume():
                tag = channel.consume(method.queue, prefetch=self._prefetch.get(number, 0), exclusive=method.exclusive)
                self._tags[tag] = method.consumer_tag or tag
                return Basic.ConsumeOk(self._tags[tag])
            case Basic.Get():
                if (got := channel.get(method.queue)) is None:
                    return Basic.GetEmpty()
                message = got.message
                self._send(number, Basic.GetOk(got.delivery, False, message.exchange, message.routing_key, 0), message)
            case _:
                raise CountingFailed(f"the counting broker does not implement {method.name}")
        return None

    def _add_content(self, number: int, kind: int, payload: bytes) -> None:
        self._header, self._body = (payload, b"") if kind == _HEADER else (self._header, self._body + payload)
        if len(self._body) == int.from_bytes(self._header[4:12]):
            to = self._publish
            message = Message(
                exchange=to.exchange, routing_key=to.routing_key, body=self._body, headers={"raw": self._header}
            )
            self._channels[number].publish(message, mandatory=to.mandatory)
            self.publishes += 1

    def write(self) -> int:
        confirmed = dict[int, int]()
        for frame in self._connection.take():
            match frame:
                case Confirmed(channel, number, True):
                    confirmed[self._numbers[channel]] = number
                case Delivered(channel, consumer, _, tag, redelivered, message):
                    deliver = Basic.Deliver(
                        self._tags[consumer], tag, redelivered, message.exchange, message.routing_key
                    )
                    self._send(self._numbers[channel], deliver, message)
                case Returned(channel, _, message):
                    returned = Basic.Return(312, "NO_ROUTE", message.exchange, message.routing_key)
                    self._send(self._numbers[channel], returned, message)
                case ChannelClosed(channel, code, text):
                    self._send(self._numbers[channel], Channel.Close(code, text, 0, 0))
                case _:
                    raise CountingFailed(f"the counting broker does not implement {frame}")
        for channel, number in confirmed.items():
            self._send(channel, Basic.Ack(number, multiple=True))
        return self.stream.send()

    def _send(self, number: int, method: Any, message: Message | None = None) -> None:
        self.stream.outgoing += pamqp.frame.marshal(method, number)
        if message is not None:
            header, body, limit = message.headers["raw"], message.body, _FRAME_MAX - _PREFIX.size - 1
            assert isinstance(header, bytes)
            parts = [(_HEADER, header), *((_BODY, body[at : at + limit]) for at in range(0, len(body), limit))]
            for kind, payload in parts:
                self.stream.outgoing += _PREFIX.pack(kind, number, len(payload)) + payload + b"\xce"


def _declare(channel: ModelChannel, method: Any) -> Any:
    """Perform a method that changes the topology and return its reply."""
    match method:
        case Exchange.Declare():
            channel.declare_exchange(
                method.exchange, method.exchange_type, durable=method.durable, passive=method.passive
            )
            return Exchange.DeclareOk()
        case Queue.Declare():
            flags = {name: getattr(method, name) for name in ("durable", "exclusive", "auto_delete", "passive")}
            arguments: Any = method.arguments
            return Queue.DeclareOk(method.queue, *channel.declare_queue(method.queue, arguments, **flags))
        case Queue.Bind():
            channel.bind(method.queue, method.exchange, method.routing_key)
            return Queue.BindOk()
        case Queue.Unbind():
            channel.unbind(method.queue, method.exchange, method.routing_key)
            return Queue.UnbindOk()
    raise CountingFailed(f"the counting broker does not implement {method.name}")
