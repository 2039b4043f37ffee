"""Tell the copies of a message apart. Of those that compete for one claim, only the winner's outcome counts."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from fleettrio.schema import MessageView

__all__ = ("ViewKey", "losers", "view_key", "without_losers")

ViewKey = tuple[str, str]


def view_key(view: MessageView) -> ViewKey:
    """Identify a message to one recipient. Only a broadcast has several, and that of a pool's task can change."""
    return view.msg_id, view.gid if view.to else ""


def without_losers(views: Collection[MessageView]) -> list[MessageView]:
    lost = losers(views)
    return [view for view in views if view.msg_id not in lost]


def losers(views: Iterable[MessageView]) -> set[str]:
    """Return the ids of the copies that have lost to another of `views`, which is not a failure.

    A copy that is still queued has lost once another is answered. If all of them were refused, someone else holds the
    claim, and none counts as a loser.
    """
    sends: dict[tuple[str, str, int], list[MessageView]] = {}
    for view in views:
        if view.claim:
            sends.setdefault((view.claim, view.trace_id, view.ts), []).append(view)
    lost: set[str] = set()
    for copies in sends.values():
        is_answered = any(view.answered_by for view in copies)
        beaten = [view for view in copies if (not view.answered_by if is_answered else view.reason == "claimed-by")]
        if len(beaten) < len(copies):
            lost.update(view.msg_id for view in beaten)
    return lost
