"""Limit the rate of notifications, and send those that follow from the list of what needs the operator.

Rules:
1. Only the configured events are notified, each at most once for a subject in `Settings.notify_interval_s`.
2. A notification that this suppresses is *deferred*. After the interval, it is sent if its cause is still listed.
3. Each item of a managed host is notified once for as long as the daemon runs. Its own host has no say in that.
4. Notifications of one subject that are due together are sent as one, which counts the others.
"""

from collections.abc import Collection, Iterable, Iterator

import msgspec

from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.actions import Notify
from fleettrio.core.model.events import Event
from fleettrio.core.state.recent import Recent
from fleettrio.ids import HostId, Now, Seconds

MAX_SUBJECTS = 1_024
MAX_ITEMS = 16_384
MAX_AT_ONCE = 8
"""The notifications for one list. The others follow with the next, so that none overflows the notifier's queue."""
_EVENTS = {
    **dict.fromkeys(("blocked", "unavailable", "stalled", "inactive"), "blocked"),
    **dict.fromkeys(("question", "message"), "reply"),
    **dict.fromkeys(("task", "unknown"), "failed"),
}

_Subject = tuple[str, str]
"""An event, and the agent, trace or host that it concerns."""


class Listed(msgspec.Struct, frozen=True, kw_only=True):
    """An item of `schema.attention`."""

    id: str
    since: int
    kind: str
    host: HostId
    agent: str
    reason: str
    cause: str
    """The message, the held trace or else the kind and the agent, such as `blocked worker@beta`."""
    text: str


class AttentionListed(Event, frozen=True):
    """The current list, from this host and `hosts`. It may lack what has happened since `began`."""

    items: tuple[Listed, ...]
    hosts: frozenset[HostId]
    began: Seconds


class NotificationLimit:
    """Every notification passes through here."""

    def __init__(self, host: HostId, wanted: Iterable[str], interval_s: float) -> None:
        self._host = host
        self._wanted = frozenset(wanted)
        self._interval_s = interval_s
        self._sent_at = Recent[Seconds](MAX_SUBJECTS)
        self._told = Recent[bool](MAX_ITEMS)
        self.deferred: dict[tuple[_Subject, str], tuple[Notify, Seconds]] = {}
        """By subject and cause, with the time at which each was suppressed."""

    def notify(self, notification: Notify, subject: str, cause: str | None, now: Now) -> Iterator[Notify]:
        """Yield the notification, or defer it. An empty `cause` always holds, and None is never sent later."""
        key = notification.what, subject
        if notification.what not in self._wanted:
            return
        self.deferred.pop((key, cause or ""), None)
        if self._is_due(key, now):
            self._sent_at.put(key, now.mono)
            yield notification
        elif cause is not None:
            self.deferred[key, cause] = notification, now.mono
            if len(self.deferred) > MAX_ITEMS:
                del self.deferred[next(iter(self.deferred))]

    def lift(self, what: str, subject: str) -> None:
        """Let the next notification of this subject through."""
        self._sent_at.drop((what, subject))

    def on_listed(self, event: AttentionListed, other_causes: Collection[str], now: Now) -> list[Notify]:
        """Return the deferred notifications that are due and still hold, and those for new items of other hosts."""
        causes = {"", *other_causes, *(item.cause for item in event.items if item.host == self._host)}
        self.deferred = {key: kept for key, kept in self.deferred.items() if key[1] in causes or kept[1] >= event.began}
        due: dict[_Subject, list[Notify]] = {}

        def admit(subject: _Subject, notification: Notify) -> bool:
            if not self._is_due(subject, now) or (subject not in due and len(due) == MAX_AT_ONCE):
                return False
            due.setdefault(subject, []).append(notification)
            return True

        for (subject, cause), (notification, _) in [*self.deferred.items()]:
            if cause in causes and admit(subject, notification):
                del self.deferred[subject, cause]
        for item in event.items:
            what, told = LOOP if item.reason == LOOP else _EVENTS.get(item.kind, ""), (item.id, str(item.since))
            if item.host != self._host and what in self._wanted:
                subject = what, f"{item.host} {item.kind} {item.agent}"
                if self._told.get(told) or admit(subject, Notify(what=what, text=item.text)):
                    self._told.put(told, True)
        for subject in due:
            self._sent_at.put(subject, now.mono)
        return [_as_one(notifications) for notifications in due.values()]

    def _is_due(self, subject: _Subject, now: Now) -> bool:
        last = self._sent_at.get(subject)
        return last is None or now.mono >= last + self._interval_s


def _as_one(notifications: list[Notify]) -> Notify:
    *others, last = notifications
    return msgspec.structs.replace(last, text=f"(latest of {len(notifications)}) {last.text}") if others else last
