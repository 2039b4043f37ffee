"""Record everything that a broker's clients publish, as the broker's administrator could."""

import base64
import contextlib
import dataclasses
import functools
import re
import struct

from fleettrio.core.model.topology import MSG, Binding, InboxQueue, Queue, inbox_queue
from fleettrio.testing.proxy import Proxy
from fleettrio.testing.raw_client import RawClient
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.envelope import decode_envelope
from fleettrio.wire.headers import read_content_header
from tests.support.e2e.broker_admin import run_as_admin

_PROTOCOL_HEADER, _FRAME_HEADER = 8, 7
_METHOD, _HEADER, _BODY = 1, 2, 3
_PUBLISH = struct.pack(">HH", 60, 40)
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{64,}")


@dataclasses.dataclass(frozen=True)
class Published:
    """One AMQP publish. `content_header` holds the properties, including the header table."""

    exchange: str
    key: str
    content_header: bytes
    body: bytes

    @functools.cached_property
    def headers(self):
        return read_content_header(self.content_header).headers

    @functools.cached_property
    def envelope(self):
        """The envelope on the wire, or None if there is none, as for a fleet file."""
        return self.headers.fleet and decode_envelope(self.headers.fleet)

    def replay(self, fleet):
        with RawClient(fleet.broker.port, fleet.vhost) as raw:
            assert raw.publish(self.exchange, self.key, self.content_header[12:], self.body) == "ack"


class TappedBroker:
    """A context manager that replaces a `BrokerNode`. Every connection to its `port` is recorded."""

    prefers_tls = False

    def __init__(self, broker):
        self._broker = broker
        self._proxy = Proxy(broker.port, self._record)
        self._streams = []
        self._parsers = []
        self.port = self._proxy.port

    def __getattr__(self, name):
        return getattr(self._broker, name)

    def __enter__(self):
        self._proxy.__enter__()
        return self

    def __exit__(self, *error):
        self._proxy.__exit__(*error)

    def _record(self, to_broker):
        stream = bytearray()
        self._streams.append(stream)
        if to_broker:
            self._parsers.append(_publishes(stream))
        return stream.extend

    def published(self, **fields):
        """Return the publishes so far, or only those whose envelopes have these attributes."""
        found = [item for parser in list(self._parsers) for item in next(parser)]
        return [item for item in found if all(getattr(item.envelope, name, None) == fields[name] for name in fields)]

    def wait_published(self, **fields):
        return wait_until(f"a message with {fields} is published", lambda: self.published(**fields))[0]

    def readable(self):
        """Return all traffic in both directions, and each body without the frame headers that interrupt it."""
        streams = [bytes(stream) for stream in list(self._streams)]
        return decoded(b"\0".join([*streams, *(item.body for item in self.published())]))


def _publishes(stream):
    """Parse what a client has sent so far and yield all its complete publishes, again and again as `stream` grows."""
    at = _PROTOCOL_HEADER
    pending = {}
    found = []
    while True:
        start = at + _FRAME_HEADER
        while start > len(stream):
            yield found
        kind, channel, size = struct.unpack(">BHI", stream[at:start])
        at = start + size + 1
        while at > len(stream):
            yield found
        payload = bytes(stream[start : start + size])
        if kind == _METHOD and payload.startswith(_PUBLISH):
            end = 7 + payload[6]
            pending[channel] = [payload[7:end].decode(), payload[end + 1 : end + 1 + payload[end]].decode()]
        elif kind in (_HEADER, _BODY):
            pending[channel].append(payload)
            exchange, key, header, *parts = pending[channel]
            if sum(map(len, parts)) == read_content_header(header).body_size:
                found.append(Published(exchange, key, header, b"".join(parts)))


def decoded(data):
    """Return `data`, followed by the contents of any base64 in it, however deeply that is nested."""
    runs = [run + b"A" * (-len(run) % 4) for run in _BASE64.findall(data)]
    return b"\0".join([data, *(decoded(base64.b64decode(run)) for run in runs)])


@contextlib.contextmanager
def withheld(fleet, host, gid):
    """Have the broker confirm the messages for an agent during the block, but never deliver them."""
    _, bindings = inbox_queue(host.name, InboxQueue(gid))
    sink = Binding("withheld", MSG, gid)

    async def divert(session):
        await session.declare((), (Queue(sink.queue, {}),), (sink,))
        await session.unbind(bindings)

    async def restore(session):
        await session.declare((), (), bindings)
        await session.delete_queue(sink.queue, if_empty=False)

    run_as_admin(fleet, divert)
    try:
        yield
    finally:
        run_as_admin(fleet, restore)
