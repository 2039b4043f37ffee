"""The ports of an open broker session, and the dispatch of the core's broker actions to them. Nothing here blocks."""

from collections.abc import Callable
from typing import Protocol

import msgspec
import trio

from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.model import actions as do
from fleettrio.core.model.events import (
    Event,
    LinkActive,
    PublishNotWritten,
    PublishWritten,
)
from fleettrio.core.model.kinds import lane_of
from fleettrio.core.model.tiers import Lane, Tier
from fleettrio.daemon.broker.port import CONTENT_TYPE, BrokerSession, RawPublish
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.daemon.runtime.window import PublishWindow
from fleettrio.ids import Seconds

InboxRequest = do.OpenInbox | do.PauseInbox | do.CloseInbox
BrokerAction = do.Publish | do.Republish | do.Ack | do.Reject | InboxRequest


class Sink[T](Protocol):
    """A non-blocking work queue. Like a memory channel, it raises `trio.WouldBlock` when it is full."""

    def send_nowait(self, value: T) -> None: ...


class LanePorts(msgspec.Struct, frozen=True):
    """One lane of an open session. A publish passes through `publishes`, to be signed, and `window` to `broker`."""

    broker: BrokerSession
    publishes: Sink[do.Publish]
    window: PublishWindow


class SessionPorts(msgspec.Struct, frozen=True):
    """The parts of an open broker session that the executor dispatches actions to."""

    control: LanePorts
    data: LanePorts
    inboxes: Sink[InboxRequest]
    end: Callable[[str], None]
    dead_letters_denied: bool = False
    """This host has the `report` grant, but its broker login may not read the dead-letter queue."""
    dead_letters_error: str = ""
    """The broker's explanation, if the cluster node of the dead-letter queue is down."""
    survey: BrokerSurvey = msgspec.field(default_factory=BrokerSurvey)

    @property
    def broker(self) -> BrokerSession:
        """The data lane's connections, for inspecting and browsing queues."""
        return self.data.broker

    def activity(self) -> LinkActive:
        """Return the event that brings the core up to date before it evaluates confirm deadlines."""
        received_at = max(self.control.broker.last_received, self.data.broker.last_received)
        return LinkActive(received_at, self.data.window.progress_at)


def to_broker(action: BrokerAction, session: SessionPorts | None, link: BrokerLink) -> Event | None:
    """Dispatch `action` to `session`. `link` is the core's record of that session's publishes."""
    if isinstance(action, do.Publish):
        return publish(action, session, link)
    if isinstance(action, do.Republish):
        return _republish(action, session)
    if session is None:
        return None
    if isinstance(action, (do.Ack, do.Reject)):
        settle(action, session)
    else:
        session.inboxes.send_nowait(action)
    return None


def settle(action: do.Ack | do.Reject, session: SessionPorts) -> None:
    broker = session.data.broker if action.tag.epoch == session.data.broker.epoch else session.control.broker
    (broker.ack if type(action) is do.Ack else broker.reject)(action.tag)


def publish(action: do.Publish, session: SessionPorts | None, link: BrokerLink) -> Event | None:
    if session is None:
        return session_ended(action.id)
    if link.purpose(action.id) is None:
        return None  # The session ended during the commit, and the core has already failed this publish.
    lane = session.data if lane_of(action.envelope.kind) is Lane.DATA else session.control
    try:
        lane.publishes.send_nowait(action)
    except trio.WouldBlock:
        return backlog_full(action.id)
    except trio.BrokenResourceError:
        return session_ended(action.id)
    return None


def _republish(action: do.Republish, session: SessionPorts | None) -> Event | None:
    """Publish an already signed message directly. It needs no commit, so it bypasses the publisher task."""
    if session is None:
        return session_ended(action.id)
    raw = RawPublish(
        id=action.id,
        exchange=action.exchange,
        routing_key=action.routing_key,
        mandatory=True,
        persistent=action.persistent,
        expiration_ms=action.expiration_ms,
        content_type=CONTENT_TYPE,
        headers=action.headers,
        body=action.body,
    )
    lane, tier = (session.data, Tier.BULK) if action.lane is Lane.DATA else (session.control, Tier.CONTROL)
    refused = lane.window.publish([(tier, raw)], Seconds(trio.current_time()))
    return backlog_full(action.id) if refused else PublishWritten((action.id,))


def session_ended(publish_id: int) -> PublishNotWritten:
    return PublishNotWritten(publish_id, "broker-unreachable", "the session ended")


def backlog_full(publish_id: int) -> PublishNotWritten:
    """Return the event for a publish that its lane has no room for."""
    return PublishNotWritten(publish_id, "busy", "too many messages are queued for the broker")
