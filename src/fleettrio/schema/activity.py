"""The progress of pools and batches, the recent traffic of a host, and the requests of its conversations."""

from typing import Annotated

import msgspec

from fleettrio.schema.base import Line, Methods
from fleettrio.schema.messages import MessageView

__all__ = ("Activity", "BatchView", "PoolView", "Progress", "Requests", "RequestsOf", "ShowActivity", "TrafficSample")


class ShowActivity(msgspec.Struct, forbid_unknown_fields=True):
    """Return the progress of this host's pools and batches, and its recent traffic. Operator only.

    Counts that take long to compute are reused for a few seconds.
    """


class Progress(msgspec.Struct, kw_only=True):
    """The number of messages at each stage. Copies that lost a claim are not counted."""

    queued: int = 0
    running: int = 0
    """Fetched, handed to a pool's member on another host, or delivered and awaiting a reply."""
    answered: int = 0
    delivered: int = 0
    """Delivered, and no reply is awaited."""
    failed: int = 0
    """Refused, failed or expired, or the turn ended without a reply."""
    unknown: int = 0
    """May have been delivered, so sending it again may repeat it."""
    cancelled: int = 0
    running_on: dict[str, int] = {}
    """The number of running messages, by the address of their recipient."""
    started_at: int = 0
    """When the first message was sent."""
    updated_at: int = 0
    """When a message was last sent or changed its state."""


class PoolView(msgspec.Struct):
    """The tasks that this host sent to a pool in the last 24 hours, or since its oldest undelivered task."""

    address: str
    members: list[str]
    """The addresses of the agents that match it now."""
    progress: Progress


class BatchView(msgspec.Struct, kw_only=True):
    """The messages that one client sent with `send_many`.

    A batch outlasts a restart of the daemon if its idempotency keys have the form `PREFIX-NUMBER`.
    """

    id: str
    """The id of its first message."""
    sender: str = msgspec.field(name="from")
    to: list[str]
    """Up to five of its recipients or pools."""
    is_open: bool
    """Whether the client is still connected, and may send more."""
    progress: Progress


class TrafficSample(msgspec.Struct):
    """The traffic since the previous sample."""

    at: int
    sent: int
    """Messages from this host that were delivered."""
    received: int
    """Messages that arrived in an inbox on this host."""
    queue_age_ms: int
    """The age of the oldest message that is queued on this host or pending from it, except those for operators."""


class Activity(msgspec.Struct, kw_only=True):
    """Pools and batches are listed with the most recently updated first."""

    pools: list[PoolView]
    batches: list[BatchView]
    """At most 50, from the last 24 hours."""
    traffic: list[TrafficSample]
    """One sample for every 10 s of the last hour in which the daemon ran. The last one is still in progress."""


class RequestsOf(msgspec.Struct, forbid_unknown_fields=True):
    """Return the message that started the exchange of each of these replies or notices. Operator only."""

    ids: Annotated[list[Line], msgspec.Meta(max_length=200)]
    """Full message ids, such as those of `conversations` in `overview`."""


class Requests(msgspec.Struct):
    """The requests that this host still stores, at most one for each trace."""

    requests: list[MessageView]


METHODS: Methods = {
    "activity": (ShowActivity, Activity),
    "requests": (RequestsOf, Requests),
}
