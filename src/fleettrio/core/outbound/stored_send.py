"""Store a send request in a job, and restore it when the message is to be built."""

from collections.abc import Mapping
from typing import Any

import msgspec

from fleettrio.core.model.calls import NO_CALL
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.requests import SendRequested
from fleettrio.core.model.rows import ScheduledJob
from fleettrio.ids import Gid, Now, TraceId
from fleettrio.wire.plain import load_plain

_MAX_REQUEST_BYTES = 2 * 1024 * 1024
_NOT_OPTIONS = {
    *("sender", "to", "body", "msg_ids", "trace_id", "step", "worktree", "shared"),  # stored in another form
    *("call", "kind", "queue", "key", "known", "replaces"),  # needed only until the send is accepted
}
_OPTIONS = tuple(name for name in SendRequested.__struct_fields__ if name not in _NOT_OPTIONS)


def load_request(encoded: bytes) -> dict[str, Any]:
    """Decode the request of a job. Raises `MalformedEnvelope`."""
    request: dict[str, Any] = load_plain(encoded, what="scheduled job", limit=_MAX_REQUEST_BYTES, depth=4)
    return request


def store_send(send: SendRequested, step: HopContext, announced: Mapping[Gid, tuple[str, str]]) -> dict[str, Any]:
    """Return the request for a job. `announced` holds the repository and commit of the recipients known so far."""
    request: dict[str, Any] = {
        "to": list(send.to),
        "body": send.body,
        "ids": list(send.msg_ids),
        "trace": step.trace_id or send.trace_id,
        "depth": step.depth,
        **{name: value for name in _OPTIONS if (value := getattr(send, name)) is not None},
    }
    if send.worktree is not None:
        request["worktree"] = {**msgspec.structs.asdict(send.worktree), "announced": announced}
        request["shared"] = sorted(send.shared)
    return request


def restore_send(job: ScheduledJob, request: Mapping[str, Any], now: Now) -> SendRequested:
    """Return the send that `store_send` stored. No client waits for it."""
    worktree = None
    if stored := request.get("worktree"):
        age_ms = stored.get("age_ms", 0) + max(0, now.wall - job.made_at)
        worktree = msgspec.convert({**stored, "age_ms": age_ms}, WorktreeSnapshot)
    return SendRequested(
        call=NO_CALL,
        sender=job.sender,
        to=tuple(request["to"]),
        body=request["body"],
        msg_ids=tuple(request["ids"]),
        trace_id=TraceId(request["trace"]),
        step=HopContext(request["depth"], TraceId(request["trace"])),
        queue=not request.get("live"),
        worktree=worktree,
        shared=frozenset(request.get("shared", ())),
        **{name: request[name] for name in _OPTIONS if name in request},
    )
