"""A proxy that makes an older RabbitMQ check permissions on passive declares, as 4.2.6 and later do.

Upstream's `rabbit_channel.erl` checks the permission before it looks for the resource, and refuses with the error of an
ordinary declare. So the proxy clears the `passive` flag of each declare that the rule forbids, and the real broker
sends that error.
"""

import re

import pamqp.frame
from pamqp import commands

from fleettrio.testing.proxy import Proxy

RULES = {"4.2.6": ("configure",), "4.2.7": ("configure", "write", "read")}
"""The permissions of which a passive declare needs one. 4.3.0 behaves like 4.2.6, and later versions like 4.2.7."""

_START_OK, _DECLARES = b"\0\x0a\0\x0b", (b"\0\x28\0\x0a", b"\0\x32\0\x0a")


def strict_proxy(broker, version, rights_of):
    """Return a proxy to `broker`. `rights_of` maps a user name to its `Permissions`, or to None for full ones."""
    return Proxy(broker.port, lambda to_broker: _Rewriter(RULES[version], rights_of) if to_broker else lambda _: None)


class _Rewriter:
    def __init__(self, needed, rights_of):
        self._needed, self._rights_of = needed, rights_of
        self._rights = None
        self._buffer = b""

    def __call__(self, data):
        self._buffer += data
        frames = []
        while len(self._buffer) >= 8:
            size = 8 if self._buffer.startswith(b"AMQP") else 8 + int.from_bytes(self._buffer[3:7], "big")
            if len(self._buffer) < size:
                break
            frames.append(self._rewrite(self._buffer[:size]))
            self._buffer = self._buffer[size:]
        return b"".join(frames)

    def _rewrite(self, frame):
        if frame[0] != 1 or frame[7:11] not in (_START_OK, *_DECLARES):
            return frame
        _, channel, method = pamqp.frame.unmarshal(frame)
        if isinstance(method, commands.Connection.StartOk):
            self._rights = self._rights_of(method.response.split("\0")[1])
            return frame
        name = method.queue if isinstance(method, commands.Queue.Declare) else method.exchange
        if self._rights is None or any(re.search(getattr(self._rights, each), name) for each in self._needed):
            return frame
        method.passive = False
        return pamqp.frame.marshal(method, channel)
