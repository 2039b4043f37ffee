"""Complete a `wait` result from a daemon of release 0.3.0 or earlier, which lacks `finished` and `stored`."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any

import msgspec

from fleettrio.client.effects import Operation
from fleettrio.client.errors import CallFailed
from fleettrio.errors import is_failure
from fleettrio.schema import BodyOf, InboxMessage, MessageView, Show, Waited

__all__ = ("complete",)

_Call = Callable[[str, msgspec.Struct], Operation[Any]]


def complete(waited: Waited, until: str, call: _Call, *, framed: bool = False) -> Operation[None]:
    """Fill in the missing fields. While the daemon still returns replies itself, leave the others to a later call."""
    waited.finished = []
    has_no_more = until != "answer" or not waited.answers
    for position, view in enumerate(waited.messages):
        if is_failure(view.exit_code) or (has_no_more and (waited.done or view.answered_by)):
            waited.finished.append(position)
            if view.answered_by and until == "answer":
                with contextlib.suppress(CallFailed):  # it was pruned
                    waited.stored += yield from _stored_reply(view, view.answered_by, call, framed)


def _stored_reply(sent: MessageView, reply_id: str, call: _Call, framed: bool) -> Operation[list[InboxMessage]]:
    views: list[MessageView] = (yield from call("show", Show(reply_id))).messages
    view = next((view for view in views if view.direction == "in" and view.state != "failed"), None)
    if view is None:
        return []
    reply = InboxMessage(
        **{name: getattr(view, name) for name in InboxMessage.__struct_fields__ if hasattr(view, name)},
        intent="directive",
        auto=sent.reason == "auto",
        repeat=True,
        wants_reply=False,
        body=(yield from call("body", BodyOf(reply_id))).body,
        framed=(yield from call("framed", BodyOf(reply_id))).text if framed else "",
    )
    return [reply]
