"""Synchronous questions and their answers."""

import msgspec

from fleettrio.limits import MAX_POLL_S
from fleettrio.schema.base import Depth, Line, Methods, Seconds
from fleettrio.schema.messages import Waited
from fleettrio.schema.sends import SendResult

__all__ = ("METHODS", "Answer", "Ask")


class Ask(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Ask a question and wait for the answer. The recipient must be listening, unless it sent a model's task."""

    to: Line
    """The recipient, as `name` or `name@host`."""
    body: bytes
    timeout_s: float = 600.0
    """Seconds until the question expires; at most one hour."""
    wait: bool = True
    """If false, return immediately. The answer is then injected into the caller's current turn."""
    limit_s: Seconds = MAX_POLL_S
    """Seconds that this call blocks; at most 50. If `done` is false, continue with `wait` on the question's id."""
    key: Line = ""
    """Idempotency key, as for `send`."""
    depth: Depth | msgspec.UnsetType = msgspec.UNSET
    """Start a new trace at this depth, as for `send`."""


class Answer(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Answer an open question that was addressed to the caller."""

    id: Line
    """The question's id."""
    body: bytes
    key: Line = ""
    """Idempotency key, as for `send`."""


METHODS: Methods = {
    "ask": (Ask, Waited),
    "answer": (Answer, SendResult),
}
