"""The frames that the model broker sends to a client."""

import msgspec

from tests.support.broker_model.message import Message


class Delivered(msgspec.Struct, frozen=True):
    """`basic.deliver` or `basic.get-ok`."""

    channel: int
    consumer: str
    """The consumer tag, or empty in the reply to a `get`."""
    queue: str
    delivery: int
    redelivered: bool
    message: Message


class Confirmed(msgspec.Struct, frozen=True):
    """The ack or nack for a channel's publish `number`."""

    channel: int
    number: int
    ok: bool


class Returned(msgspec.Struct, frozen=True):
    """`basic.return`: publish `number` matched no queue. Its confirm follows."""

    channel: int
    number: int
    message: Message


class Cancelled(msgspec.Struct, frozen=True):
    """`basic.cancel`: the broker cancelled a consumer because its queue was deleted."""

    channel: int
    consumer: str


class ChannelClosed(msgspec.Struct, frozen=True):
    """`channel.close`: the broker closed a channel because of an error."""

    channel: int
    code: int
    text: str


class Blocked(msgspec.Struct, frozen=True):
    """`connection.blocked`: the broker stopped reading from the connection."""

    reason: str


class Unblocked(msgspec.Struct, frozen=True):
    """`connection.unblocked`: the broker resumed reading from the connection."""


class ConnectionClosed(msgspec.Struct, frozen=True):
    """The connection was closed or lost."""

    text: str


Frame = Delivered | Confirmed | Returned | Cancelled | ChannelClosed | Blocked | Unblocked | ConnectionClosed
