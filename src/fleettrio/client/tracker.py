"""The client's side of a wait, for the command line, batches, MCP and Python. It does no I/O.

The daemon says when the wait for a message is over, with which status, and supplies its reply. The interfaces only
format what the tracker has collected.

Rules:
1. A finished message's `exit_code` is its result. It is 0 for an answered message only if its whole reply is here.
2. Of the copies that compete for one claim, only the winner counts.
3. The worst status decides the result of the whole wait, even that of an unfinished message whose delivery is in doubt.
4. Each change in what a message waits for, and each piece of its progress, is reported once.

`cli.quick` depends on this module, so it must not import anything that is slow to load.
"""

from __future__ import annotations

from fleettrio.errors import FAILED, WAITING, is_failure, worst_code

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from fleettrio.schema import InboxMessage, MessageView, Waited

ViewKey = tuple[str, str]
NO_BODY = "no-body"
"""Reason code: the message was answered, but the daemon cannot supply the reply."""
INCOMPLETE = "incomplete"
"""Reason code: the message was answered, but a part of the reply may be missing."""
_QUEUED = frozenset({"accepted", "written", "outcome-unknown", "waiting", "held", "unknown", "queued", "scheduled"})
_OVERLAP = 200
"""The number of characters by which the end of the known progress is found in a text whose middle was cut."""


def view_key(view: MessageView) -> ViewKey:
    """Identify a message to one recipient. Only a broadcast has several, and that of a pool's task can change."""
    return view.msg_id, view.gid if view.to else ""


def contest_of(view: MessageView) -> object:
    """Return a value that only the copies which compete for one claim have in common."""
    return (view.claim, view.trace_id, view.ts) if view.claim else view.msg_id


def losers(views: Iterable[MessageView]) -> set[str]:
    """Return the ids of the copies that have lost to another, which is not a failure.

    A copy that is still queued has lost once another is answered. If all of them were refused, someone else holds
    the claim, and none counts as a loser.
    """
    contests: dict[object, list[MessageView]] = {}
    for view in views:
        if view.claim:
            contests.setdefault(contest_of(view), []).append(view)
    lost: set[str] = set()
    for copies in contests.values():
        is_won = any(view.answered_by for view in copies)
        beaten = [view for view in copies if (not view.answered_by if is_won else view.reason == "claimed-by")]
        if len(beaten) < len(copies):
            lost.update(view.msg_id for view in beaten)
    return lost


def is_queued(view: MessageView) -> bool:
    """Return whether a message has yet to be delivered, for a cause that its status text gives."""
    return view.state in _QUEUED and view.kind not in ("SPAWN", "STOP", "ASK")


class Change:
    """News about an awaited message: it waits for something else, or its recipient has written more `progress`."""

    __slots__ = ("has_new_reason", "progress", "view")

    def __init__(self, view: MessageView, has_new_reason: bool, progress: str) -> None:
        self.view = view
        self.has_new_reason = has_new_reason
        self.progress = progress

    @property
    def is_hold(self) -> bool:
        return self.has_new_reason and self.view.state == "held" and bool(self.view.reason)


class Tracker:
    """The statuses and replies of the messages that one caller awaits."""

    def __init__(self, until: str, views: Iterable[MessageView] = ()) -> None:
        self.until = until
        self.views = {view_key(view): view for view in views}
        """The last known status of each message that has been reported."""
        self.open = {key for key, view in self.views.items() if _may_change(view)}
        self.replies: list[InboxMessage] = []
        self._reasons: dict[ViewKey, tuple[str, str]] = {}
        self._progress: dict[ViewKey, str] = {}
        """These two are what `changes` has reported."""

    @property
    def ids(self) -> list[str]:
        """The ids to wait for."""
        return sorted({msg_id for msg_id, _ in self.open})

    @property
    def pending(self) -> list[MessageView]:
        return [view for key, view in self.views.items() if key in self.open]

    @property
    def outcomes(self) -> list[MessageView]:
        """The statuses, without those of the copies that lost a claim."""
        lost = losers(self.views.values())
        return [view for view in self.views.values() if view.msg_id not in lost]

    @property
    def exit_code(self) -> int:
        return worst_code({view.exit_code for view in self.outcomes}) or (WAITING if self.open else 0)

    def awaits(self, view: MessageView) -> bool:
        return view_key(view) in self.open

    def changes(self, *, with_queued: bool = False) -> list[Change]:
        """Return the news since the previous call. With `with_queued`, the ordinary causes of queueing count too.

        The end of a reason is news as well. A reply contains its task's progress, so that is not reported any more.
        """
        changes = []
        for key, view in self.views.items():
            if view.answered_by:
                continue
            before = self._reasons.get(key, ("", ""))
            reason = self._reasons[key] = _reason_of(view, with_queued) if key in self.open else before
            has_new_reason = reason != before and any((*reason, before[0]))
            progress = _added(self._progress.get(key, ""), view.progress)
            self._progress[key] = view.progress
            if has_new_reason or progress:
                changes.append(Change(view, has_new_reason, progress))
        return changes

    def update(self, view: MessageView) -> None:
        """Record the status of a message, unless it is finished."""
        if self.awaits(view) or view.is_head:
            self.views[view_key(view)] = view

    def add_outcome(self, view: MessageView, reply: InboxMessage | None) -> None:
        """Record one outcome from `watch`."""
        if self.awaits(view):
            self.update(view)
            self._finish([view_key(view)], [reply] if reply else [])

    def add_waited(self, waited: Waited) -> list[InboxMessage]:
        """Record a result of `wait`, and return the replies that are new."""
        assert waited.finished is not None
        for view in waited.messages:
            if view_key(view) not in self.views and not view.is_head:
                self.open.add(view_key(view))
            self.update(view)
        known = len(self.replies)
        self._finish([view_key(waited.messages[at]) for at in waited.finished], [*waited.answers, *waited.stored])
        return self.replies[known:]

    def _finish(self, keys: Iterable[ViewKey], replies: Sequence[InboxMessage]) -> None:
        if self.until == "answer":
            known = {reply.msg_id for reply in self.replies}
            self.replies += [reply for reply in replies if reply.msg_id not in known]
        replied = {(reply.re or "", gid): reply for reply in replies for gid in (reply.sender_gid, "")}
        for key in self.open & {*keys, *replied}:
            self.open.remove(key)
            view = self.views[key]
            if view.answered_by and self.until == "answer" and key not in replied:
                view.exit_code, view.reason = FAILED, NO_BODY
                view.sentence = "answered, but the reply was erased, pruned or not delivered"
            elif self.until == "answer" and key in replied and replied[key].incomplete:
                view.exit_code, view.reason = FAILED, INCOMPLETE
                view.sentence = "answered, but the reply is incomplete; its line `[incomplete: …]` says why"
            elif view.answered_by or key in replied:
                view.exit_code = 0
        if any(view.claim and view.answered_by for view in self.views.values()):
            lost = losers(self.views.values())  # a batch has no status yet for a copy that is still queued
            self.open = {key for key in self.open if key in self.views and key[0] not in lost}


def _reason_of(view: MessageView, with_queued: bool) -> tuple[str, str]:
    """Return what a message waits for, as a code and a text. A longer elapsed time is not a new reason."""
    code = view.wait_reason
    if code in ("unavailable", "no-member"):  # the detail has a reset time, but no elapsed time
        return code, view.detail
    text = view.sentence if with_queued and is_queued(view) else view.detail if code else ""
    return code, view.waits_for or "".join(char for char in text if not char.isdigit())


def _added(known: str, progress: str) -> str:
    """Return the part of a task's progress that follows `known`."""
    if progress.startswith(known):
        return progress[len(known) :].strip()
    return (progress.partition(known[-_OVERLAP:])[2] or progress).strip()


def _may_change(view: MessageView) -> bool:
    """Return whether to wait at all. A broadcast's parent only sums up its recipients."""
    return not view.is_head and (bool(view.answered_by) or not is_failure(view.exit_code))
