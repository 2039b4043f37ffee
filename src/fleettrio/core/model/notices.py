"""Recognise the gateway's notices about tasks. They are warnings with an `InboxRow.subject`.

An *outcome notice* tells a sender that a request gets no answer (`core.notify.outcomes`). A *wake-up* starts the next
turn of a waiting task (`core.tasks.waiting`). A *probe* tries an unavailable model (`core.tasks.availability`).
"""

from collections.abc import Iterable

from fleettrio.core.model.actions import Action, StoreMessage
from fleettrio.core.model.rows import InboxRow, Key
from fleettrio.ids import Gid, MsgId

WAKE_UP, PROBE = "wake-up", "probe"
"""The subjects of every wake-up and every probe."""


def queued_notice(actions: Iterable[Action]) -> InboxRow | None:
    """Return the notice that these actions of `Scheduler.warn` have queued, if any."""
    return next((action.row for action in actions if type(action) is StoreMessage), None)


def subject_of(request: Key) -> str:
    """Return the subject of the outcome notice about a request."""
    return " ".join(request)


def request_of(row: InboxRow, gateway: Gid) -> Key | None:
    """Return the request that `row` is about, if it is an outcome notice from `gateway`."""
    if row.sender != gateway or row.subject in ("", WAKE_UP, PROBE):
        return None
    msg_id, _, recipient = row.subject.partition(" ")
    return MsgId(msg_id), Gid(recipient)
