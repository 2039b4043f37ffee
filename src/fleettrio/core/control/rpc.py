"""Remote procedure calls between gateways.

    caller:  pending ──result or error──► done    (timeout, client gone: send a cancel, drop a late response)
    callee:  call ──stored, executed──► answered  (duplicate call: same response, not executed again)
                                           │ cancel
                                           ▼
                                         undone, if the procedure has an undo function

Rules:
1. Every call completes once, without polling: with its response, or with an error at its deadline. No result is assumed
   for a host that does not respond.
2. A response is accepted only from the host that was called.
3. A call to this host runs the same procedure without the broker.
4. A cancel undoes a completed call, or prevents the call if it arrives first. Cancels are not resent, so one can be
   lost with the connection.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import msgspec

from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import NOT_LIVE, NOT_LIVE_HINT, Links
from fleettrio.core.model.actions import Action, Fail, Resolve
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import CallEnded, RpcRequested
from fleettrio.core.model.rows import InboxRow, InboxState
from fleettrio.core.model.timers import Timers
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.ids import HostId, MsgId, Now, Seconds, TraceId
from fleettrio.wire.bodies import RpcBody, RpcCall
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import VerifiedEnvelope

__all__ = ("Procedure", "ProcedureError", "Response", "Rpc", "RpcResult", "Undo")

K = TypeVar("K")
V = TypeVar("V")
DEFAULT_TIMEOUT_S = 30.0
MAX_CACHED = 1_024
"""Number of responses kept for duplicate and cancelled calls. Far more than can be in flight."""


class ProcedureError(Exception):
    """Raised by a procedure to reject a call. The caller gets the message; the exception never leaves the core."""


class Response(msgspec.Struct, frozen=True):
    """The outcome of a call: a `value` or an `error` message. `reached` is false if the host never responded."""

    value: Any = None
    error: str = ""
    reached: bool = True


class RpcResult(msgspec.Struct, frozen=True):
    """Result of a client's call to another gateway."""

    value: Any


Procedure = Callable[[HostId, Mapping[str, Any], Now], tuple[Any, list[Action]]]
"""Runs a call from a host and returns its result (a plain value, not None) and actions. May raise `ProcedureError`."""
Undo = Callable[[Any, Now], list[Action]]
"""Reverts a procedure, given its result. Does nothing if the state has changed since."""
Callback = Callable[[Response, Now], list[Action]]


class _PendingCall(msgspec.Struct, frozen=True):
    host: HostId
    callback: Callback
    trace_id: TraceId
    call: int | None


class _CompletedCall(msgspec.Struct, frozen=True):
    host: HostId
    name: str
    response: bytes


class Rpc:
    """Calls procedures on other gateways and serves the procedures registered here."""

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        immediate: ImmediateSender,
        timers: Timers,
        control_server: ControlServer,
    ) -> None:
        self._me = me
        self._links = links
        self._immediate = immediate
        self._timers = timers
        self._control_server = control_server
        self._pending: dict[MsgId, _PendingCall] = {}
        self._completed: OrderedDict[MsgId, _CompletedCall] = OrderedDict()
        self._cancelled: OrderedDict[tuple[HostId, MsgId], None] = OrderedDict()
        """Cancels that arrived before their calls."""
        self._procedures: dict[str, Procedure] = {}
        self._undo_functions: dict[str, Undo] = {}
        self.counts: Counter[str] = Counter()
        """Counts of `late` responses, which no call was waiting for, and of calls `cancelled` by their caller."""
        control_server.register(Kind.RPC, self._serve, self._fail_interrupted, self._resend_response)
        self.handlers: Handlers = {RpcRequested: self._on_client_call}
        self.timer_handlers: TimerHandlers = {"rpc": self._on_timeout}

    def register(self, name: str, procedure: Procedure, undo: Undo | None = None) -> None:
        """Serve calls of `name`. `undo` reverts a completed call that the caller has cancelled."""
        self._procedures[name] = procedure
        if undo is not None:
            self._undo_functions[name] = undo

    # --- outgoing calls

    def call(
        self,
        host: HostId,
        name: str,
        args: Mapping[str, Any],
        callback: Callback,
        now: Now,
        *,
        msg_id: MsgId,
        trace_id: TraceId,
        limit_s: float = DEFAULT_TIMEOUT_S,
        call: int | None = None,
    ) -> list[Action]:
        """Call the procedure `name` on `host` and pass the response to `callback`."""
        if host == self._me.host:
            value, error, actions = self._execute(host, name, args, now)
            return [*actions, *callback(Response(value, error), now)]
        if refused := self._immediate.check_sendable(0, Kind.RPC, host, now):
            return callback(
                Response(error=f"cannot call {host}: {refused.message}", reached=refused.code != NO_BROKER), now
            )
        self._pending[msg_id] = _PendingCall(host, callback, trace_id, call)
        self._timers.set(("rpc", msg_id), Seconds(now.mono + limit_s))
        envelope = control(self._me, Kind.RPC, host, trace_id=trace_id, now=now)
        envelope = msgspec.structs.replace(envelope, msg_id=msg_id)
        body = RpcBody(call=RpcCall(name=name, args=args)).to_bytes()
        return [self._links.publish(ForControl(), envelope, body)]

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        """Cancel the remote calls made for a client call that has ended."""
        gone = [
            msg_id for msg_id, entry in self._pending.items() if entry.call is not None and entry.call == event.call
        ]
        return [action for msg_id in gone for action in self._cancel(msg_id, now)]

    def _on_client_call(self, event: RpcRequested, now: Now) -> list[Action]:
        def callback(response: Response, _: Now) -> list[Action]:
            if response.error:
                code, reason = (FAILED, "refused") if response.reached else (NO_BROKER, "host-silent")
                hint = "" if response.reached else f"`fleettrio ping {event.host}`"
                return [Fail(event.call, code, reason, response.error, hint)]
            return [Resolve(event.call, RpcResult(response.value))]

        problem = self._links.link_for(event.host, Kind.RPC).send_error()
        if problem and problem[0] == NOT_LIVE:
            return [Fail(event.call, NO_BROKER, *problem, NOT_LIVE_HINT)]
        return self.call(
            event.host,
            event.name,
            event.args,
            callback,
            now,
            msg_id=event.msg_id,
            trace_id=event.trace_id,
            limit_s=event.limit_s,
            call=event.call,
        )

    def _on_timeout(self, name: tuple[str, ...], now: Now) -> list[Action]:
        entry = self._pending.get(MsgId(name[0]))
        if entry is None:
            return []
        cancelled = self._cancel(MsgId(name[0]), now)
        return [
            *cancelled,
            *entry.callback(Response(error=f"{entry.host} did not respond in time", reached=False), now),
        ]

    def _cancel(self, msg_id: MsgId, now: Now) -> list[Action]:
        entry = self._pending.pop(msg_id)
        self._timers.cancel(("rpc", msg_id))
        if not self._links.link_for(entry.host, Kind.RPC).is_open:
            return []
        return [self._publish(entry.host, msg_id, entry.trace_id, RpcBody(cancel=True), now)]

    # --- incoming calls, cancels and responses

    def arrive(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Handle a call, cancel or response from another host. Raises `MalformedEnvelope` for an invalid body."""
        body, re = RpcBody.from_bytes(message.body), message.envelope.re
        if body.call is not None:
            return self._control_server.accept(message, now)
        if body.cancel:
            self.counts["cancelled"] += 1
            return self._undo(message.envelope.host, re, now) if re is not None else []
        entry = self._pending.get(re) if re is not None else None
        if entry is None or re is None or entry.host != message.envelope.host:
            self.counts["late"] += 1
            return []
        del self._pending[re]
        self._timers.cancel(("rpc", re))
        if body.error is not None:
            return entry.callback(Response(error=f"{entry.host}: {body.error}"), now)
        return entry.callback(Response(value=body.result), now)

    def _undo(self, host: HostId, msg_id: MsgId, now: Now) -> list[Action]:
        done = self._completed.get(msg_id)
        if done is None:
            _cache(self._cancelled, (host, msg_id), None)
            return []
        undo, response = self._undo_functions.get(done.name), RpcBody.from_bytes(done.response)
        if undo is None or done.host != host or response.error is not None:
            return []
        return undo(response.result, now)

    def _serve(self, message: VerifiedEnvelope, row: InboxRow, now: Now) -> list[Action]:
        call = RpcBody.from_bytes(message.body).call
        assert call is not None
        if (row.from_host, row.msg_id) in self._cancelled:
            return self._control_server.finish(row, now, InboxState.DONE, reason="cancelled", send_receipt=False)
        value, error, actions = self._execute(row.from_host, call.name, call.args, now)
        response = RpcBody(error=error) if error else RpcBody(result=value)
        _cache(self._completed, row.msg_id, _CompletedCall(row.from_host, call.name, response.to_bytes()))
        done = self._control_server.finish(row, now, InboxState.DONE, reason=call.name, send_receipt=False)
        return [*actions, *done, self._publish(row.from_host, row.msg_id, row.trace_id, response, now)]

    def _execute(self, host: HostId, name: str, args: Mapping[str, Any], now: Now) -> tuple[Any, str, list[Action]]:
        """Run a procedure and return its result, error message and actions."""
        procedure = self._procedures.get(name)
        if procedure is None:
            return None, f"unknown procedure {name[:64]!r}", []
        try:
            value, actions = procedure(host, args, now)
        except ProcedureError as failure:
            return None, str(failure), []
        return value, "", actions

    def _resend_response(self, row: InboxRow, now: Now) -> list[Action]:
        cached = self._completed.get(row.msg_id)
        response = RpcBody(error="duplicate call; the original response is no longer available")
        if cached is not None and cached.host == row.from_host:
            response = RpcBody.from_bytes(cached.response)
        return [self._publish(row.from_host, row.msg_id, row.trace_id, response, now)]

    def _fail_interrupted(self, row: InboxRow, now: Now) -> list[Action]:
        """Fail a call that a crash left open. It had no effect, since effects and completion share a transaction."""
        return self._control_server.finish(row, now, InboxState.FAILED, reason="crashed", send_receipt=False)

    def _publish(self, host: HostId, re: MsgId, trace_id: TraceId, body: RpcBody, now: Now) -> Action:
        envelope = control(self._me, Kind.RPC, host, trace_id=trace_id, now=now, re=re)
        return self._links.publish(ForControl(), envelope, body.to_bytes())


def _cache(cache: OrderedDict[K, V], key: K, value: V) -> None:
    """Add an entry to a cache, evicting the oldest one beyond `MAX_CACHED`."""
    cache[key] = value
    if len(cache) > MAX_CACHED:
        cache.popitem(last=False)
