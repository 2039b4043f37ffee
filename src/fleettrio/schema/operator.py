"""The operator's activity summary and notification channels."""

import msgspec

from fleettrio.schema.base import Empty, Methods
from fleettrio.schema.messages import MessageView

__all__ = ("ActivitySummary", "Notified", "Notify", "NotifyChannel")


class ActivitySummary(msgspec.Struct, kw_only=True):
    """The caller's queued messages, and the events since the operator was last active."""

    away_since: int = 0
    """When the operator was last active, if over 15 minutes ago and this call is from a terminal; otherwise 0."""
    meanwhile: list[str] = []
    """One line for each event since `away_since`."""
    mail: list[MessageView] = []
    """The caller's queued messages: questions first, then the newest messages."""
    waiting: int = 0
    """Total number of queued messages, including any not listed."""


class Notify(msgspec.Struct, forbid_unknown_fields=True):
    """Return the status of the operator's notification channels."""

    test: bool = False
    """Send a test notification on every channel first."""


class NotifyChannel(msgspec.Struct):
    """A notification channel."""

    name: str
    """`command`, `bell` or `url`."""
    problem: str
    """The error from the last attempt; empty if there was none."""


class Notified(msgspec.Struct):
    """The notification settings and the status of each channel."""

    on: list[str]
    """The events that trigger a notification; empty if no channel is configured."""
    ways: list[NotifyChannel]
    """The configured channels."""


METHODS: Methods = {
    "beside": (Empty, ActivitySummary),
    "notify": (Notify, Notified),
}
