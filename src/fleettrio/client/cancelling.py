"""Interpret the result of `cancel`, for the command and the MCP tool."""

from fleettrio.errors import FAILED, WAITING
from fleettrio.schema import MessageView, Shown

_CANCELLED = frozenset({"recalled", "superseded", "expired"})
_MAY_BE_RUNNING = frozenset({"injecting", "injected", "unconfirmed"})
_TOO_LATE = _MAY_BE_RUNNING | {"drained", "failed", "answered", "ended"}
"""States in which a recall has no effect, because the message was delivered or has failed."""
_FETCHED = ("offered", "deliveries")
"""The reasons of an unconfirmed message that a client fetched itself, so that there is no turn to interrupt."""


def cancel_exit_code(shown: Shown) -> int:
    """Return 0 if the message was recalled or interrupted for every recipient, else `FAILED` or `WAITING`."""
    remaining = _remaining(shown)
    return FAILED if any(view.state in _TOO_LATE for view in remaining) else WAITING if remaining else 0


def why_too_late(shown: Shown) -> tuple[str, bool]:
    """Explain a `FAILED` result, and return whether a turn may still be working on the message."""
    late = [view for view in _remaining(shown) if view.state in _TOO_LATE]
    view = min(late, key=lambda view: (view.is_head, view.state not in _MAY_BE_RUNNING))
    outcomes = {
        "failed": "had already failed",
        "answered": f"was already answered by {view.recipient}",
        "unconfirmed": f"may already have been delivered to {view.recipient}",
    }
    outcome = outcomes.get(view.state, f"was already delivered to {view.recipient}")
    may_be_running = view.state in _MAY_BE_RUNNING and view.reason not in _FETCHED
    return f"too late to cancel {view.short}: it {outcome}", may_be_running


def _remaining(shown: Shown) -> list[MessageView]:
    """Return the records of the recipients for which the message was neither recalled nor interrupted."""
    done = {view.gid for view in shown.messages if view.state in _CANCELLED or view.recipient in shown.interrupted}
    return [view for view in shown.messages if view.gid not in done and not (view.is_head and shown.interrupted)]
