"""Baseline for the upper bound: a plain socket, pre-encoded frames and the minimum that AMQP requires."""

import socket
from collections.abc import Iterator

import job
from pamqp import body, commands, frame, header

METHOD, BODY = 1, 3
DELIVER, ACK = (60).to_bytes(2, "big") + (60).to_bytes(2, "big"), (60).to_bytes(2, "big") + (80).to_bytes(2, "big")


class Connection:
    """An AMQP connection with one channel in confirm mode."""

    def __init__(self) -> None:
        self._socket = socket.create_connection((job.HOST, job.PORT))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._rest = b""
        self.write(b"AMQP\x00\x00\x09\x01")
        self._answer()
        self.ask(commands.Connection.StartOk({}, "PLAIN", f"\0{job.USER}\0{job.PASSWORD}", "en_US"), 0)
        self.write(frame.marshal(commands.Connection.TuneOk(2047, 131_072, 0), 0))
        self.ask(commands.Connection.Open(job.VHOST), 0)
        self.ask(commands.Channel.Open())
        self.ask(commands.Confirm.Select())
        self.ask(commands.Basic.Qos(prefetch_count=job.WINDOW))

    def write(self, data: bytes) -> None:
        self._socket.sendall(data)

    def read(self) -> Iterator[tuple[int, bytes]]:
        """Read once and yield the type and payload of each completed frame."""
        chunk = self._socket.recv(1 << 20)
        if not chunk:
            raise SystemExit("the broker closed the connection")
        data, at = self._rest + chunk, 0
        while len(data) - at >= 8:
            after = at + 8 + int.from_bytes(data[at + 3 : at + 7], "big")
            if after > len(data):
                break
            yield data[at], data[at + 7 : after - 1]
            at = after
        self._rest = data[at:]

    def ask(self, method: frame.FrameTypes, channel: int = 1) -> None:
        """Send a method and wait for its answer."""
        self.write(frame.marshal(method, channel))
        self._answer()

    def _answer(self) -> None:
        while not list(self.read()):
            pass

    def close(self) -> None:
        self.ask(commands.Connection.Close(200, "", 0, 0), 0)


class Message:
    """The pre-encoded frames of a publish, in which only the sequence number varies."""

    def __init__(self, key: str) -> None:
        content = job.body(0)
        properties = commands.Basic.Properties(headers=job.HEADERS, delivery_mode=2)
        method = commands.Basic.Publish(exchange=job.EXCHANGE, routing_key=key, mandatory=True)
        payload = frame.marshal(body.ContentBody(content), 1)
        self._prefix = (
            frame.marshal(method, 1) + frame.marshal(header.ContentHeader(0, len(content), properties), 1) + payload[:7]
        )
        self._suffix = payload[15:]

    def numbered(self, numbers: range) -> bytes:
        return b"".join(self._prefix + number.to_bytes(8, "big") + self._suffix for number in numbers)


def ack_up_to(tag: int) -> bytes:
    return frame.marshal(commands.Basic.Ack(tag, True), 1)


def delivery_tag(method: bytes) -> int:
    at = 5 + method[4]
    return int.from_bytes(method[at : at + 8], "big")


def confirmed(method: bytes, before: int) -> int:
    """Return the number of confirmed publishes after this Basic.Ack. The broker confirms them in order."""
    tag, is_multiple = int.from_bytes(method[4:12], "big"), method[12] & 1
    return tag if is_multiple else before + 1


def publish() -> None:
    connection, message = Connection(), Message(job.HOP)
    sent = done = 0
    meter = job.Meter()
    while done < job.COUNT:
        free = min(job.WINDOW - (sent - done), job.COUNT - sent)
        if free:
            connection.write(message.numbered(range(sent, sent + free)))
            sent += free
        for kind, content in connection.read():
            if kind == METHOD and content.startswith(ACK):
                done = confirmed(content, done)
    meter.end()
    connection.close()


def consume() -> None:
    connection, received = Connection(), job.Received()
    connection.write(frame.marshal(commands.Basic.Consume(queue=job.HOP), 1))
    job.ready()
    tag, is_done = 0, False
    while not is_done:
        acked = tag
        for kind, content in connection.read():
            if kind == METHOD and content.startswith(DELIVER):
                next_tag = delivery_tag(content)
            elif kind == BODY:
                tag, is_done = next_tag, received.record(content)
        if tag > acked:
            connection.write(ack_up_to(tag))
    received.report()
    connection.close()


def serve() -> None:
    connection, message, answered = Connection(), Message(job.ANSWER), 0
    connection.write(frame.marshal(commands.Basic.Consume(queue=job.ASK), 1))
    job.ready()
    while answered < job.COUNT + job.WARMUP:
        for kind, content in connection.read():
            if kind == BODY:
                number = job.number_of(content)
                connection.write(message.numbered(range(number, number + 1)))
            elif kind == METHOD and content.startswith(ACK):
                answered = confirmed(content, answered)
                connection.write(ack_up_to(answered))
    connection.close()


def call() -> None:
    connection, message, trips = Connection(), Message(job.ASK), job.RoundTrips()
    connection.ask(commands.Basic.Consume(queue=job.ANSWER))
    is_done = False
    while not is_done:
        number = trips.begin()
        connection.write(message.numbered(range(number, number + 1)))
        waiting = {"confirm", "answer"}
        while waiting:
            for kind, content in connection.read():
                if kind == BODY:
                    assert job.number_of(content) == number
                    connection.write(ack_up_to(number + 1))
                    waiting.discard("answer")
                elif kind == METHOD and content.startswith(ACK):
                    waiting.discard("confirm")
        is_done = trips.end()
    trips.report()
    connection.close()


job.run({"publish": publish, "consume": consume, "serve": serve, "call": call})
