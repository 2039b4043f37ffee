"""Remote procedure calls between gateways.

    caller:  pending ──result or error──► done    (timeout, client gone: send a cancel, drop a late response)
    callee:  call ──stored, executed──► answered  (duplicate call: same response, not executed again)
                                           │ cancel
                                           ▼
                                         undone, if the procedure has an undo function; the cancel is acknowledged

Rules:
1. Every call completes once, without polling: with its response, or with an error at its deadline. No result is assumed
   for a host that does not respond.
2. A response is accepted only from the host that was called.
3. A call to this host runs the same procedure without the broker.
4. A cancel undoes a completed call, or prevents the call if it arrives first. This survives lost connections and
   restarts: the caller resends the cancel (`core.control.cancels`), and the callee stores what to undo in the call's
   ledger row.
5. A call can still be cancelled just after its response, in case the result did not reach the client.
6. A call without an undo function is never cancelled, so after a timeout its effect is unknown.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from fleettrio.core.control.cancels import Cancels
from fleettrio.core.control.client import ImmediateSender
from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import NOT_LIVE, NOT_LIVE_HINT, Links
from fleettrio.core.model.actions import Action, DropJob, Fail, RecordJob, Resolve
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import Handlers, TimerHandlers
from fleettrio.core.model.requests import CallEnded, RpcRequested
from fleettrio.core.model.rows import InboxRow, InboxState, ScheduledJob, SentRow
from fleettrio.core.model.timers import Timers
from fleettrio.core.state.loader import RowLoader
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.ids import HostId, MsgId, Now, Seconds, TraceId
from fleettrio.wire.bodies import RpcBody, RpcCall
from fleettrio.wire.envelope import Kind
from fleettrio.wire.signing import VerifiedEnvelope

DEFAULT_TIMEOUT_S = 30.0
MAX_CACHED = 1_024
"""Number of responses kept for duplicate and cancelled calls. Far more than can be in flight."""
CANCELLED = {"cancelled": True}
"""The result that acknowledges a cancel."""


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
Callback = Callable[[Response, Now], list[Action]]


class Undo(msgspec.Struct, frozen=True):
    """Reverts a procedure whose caller has cancelled it."""

    describe: Callable[[Any], str]
    """Describes the effect of a call, given its result. Returns "" if there is nothing to undo."""
    revert: Callable[[str, Now], list[Action]]
    """Reverts the described effect. Does nothing if the state has changed since."""


class _Call(msgspec.Struct, frozen=True):
    host: HostId
    name: str
    callback: Callback
    call: int | None
    job: ScheduledJob | None = None
    """For a remote call with an undo function, the job that cancels it."""
    effect: str = ""
    """For a local call, the effect to undo."""


class _CompletedCall(msgspec.Struct, frozen=True):
    host: HostId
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
        loader: RowLoader,
        cancels: Cancels,
    ) -> None:
        self._me = me
        self._links = links
        self._immediate = immediate
        self._timers = timers
        self._control_server = control_server
        self._loader = loader
        self._cancels = cancels
        self._pending: dict[MsgId, _Call] = {}
        self._answered: OrderedDict[MsgId, _Call] = OrderedDict()
        """Recent outgoing calls that succeeded and can be undone (rule 5)."""
        self._completed: OrderedDict[MsgId, _CompletedCall] = OrderedDict()
        self._cancelled: OrderedDict[tuple[HostId, MsgId], None] = OrderedDict()
        """Recent cancels, which may have arrived before their calls."""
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
            response, effect, actions = self._execute(host, name, args, now)
            if effect:
                _cache(self._answered, msg_id, _Call(host, name, callback, call, effect=effect))
            return [*actions, *callback(response, now)]
        if refused := self._immediate.check_sendable(0, Kind.RPC, host, now):
            return callback(
                Response(error=f"cannot call {host}: {refused.message}", reached=refused.code != NO_BROKER), now
            )
        job = self._cancels.job(host, msg_id, trace_id, now) if name in self._undo_functions else None
        self._pending[msg_id] = _Call(host, name, callback, call, job)
        self._timers.set(("rpc", msg_id), Seconds(now.mono + limit_s))
        envelope = control(self._me, Kind.RPC, host, trace_id=trace_id, now=now)
        envelope = msgspec.structs.replace(envelope, msg_id=msg_id)
        body = RpcBody(call=RpcCall(name=name, args=args)).to_bytes()
        stored = [RecordJob(job)] if job else []
        return [*stored, *self._cancels.resend(host, now), self._links.publish(ForControl(), envelope, body)]

    def cancel(self, msg_id: MsgId, now: Now) -> list[Action]:
        """Abandon a pending or recently answered call, and undo its effect. Its callback is not run."""
        self._timers.cancel(("rpc", msg_id))
        entry = self._pending.pop(msg_id, None) or self._answered.pop(msg_id, None)
        if entry is None:
            return []
        return self._cancels.send(entry.job, now) if entry.job else self._revert(entry.name, entry.effect, now)

    def call_ended(self, event: CallEnded, now: Now) -> list[Action]:
        """Cancel the calls made for a client call that has ended without returning its result."""
        if event.call is None:
            return []
        gone = [
            msg_id for msg_id, entry in (*self._pending.items(), *self._answered.items()) if entry.call == event.call
        ]
        return [action for msg_id in gone for action in self.cancel(msg_id, now)]

    def undo_record(self, _action: RecordJob, _now: Now) -> None:
        """Do nothing: a cancellation is still sent from memory."""

    def undo_drop(self, action: DropJob, now: Now) -> None:
        """Fail and cancel a call whose completion could not be stored, since a restart would cancel it anyway."""
        self._cancels.add(action.row)
        if entry := self._answered.pop(action.row.id, None):
            entry.callback(Response(error="this host cannot write to its store"), now)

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
        outcome = "the request was cancelled" if entry.job else "the request may or may not have been carried out"
        timed_out = Response(error=f"{entry.host} did not respond in time; {outcome}", reached=False)
        return [*self.cancel(MsgId(name[0]), now), *entry.callback(timed_out, now)]

    # --- incoming calls, cancels and responses

    def arrive(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Handle a call, cancel or response from another host. Raises `MalformedEnvelope` for an invalid body."""
        body, re = RpcBody.from_bytes(message.body), message.envelope.re
        if body.call is not None:
            return self._control_server.accept(message, now)
        if re is None:
            return []
        if body.cancel:
            return self._on_cancel(message.envelope.host, re, message.envelope.trace_id, now)
        if body.result == CANCELLED:
            return self._cancels.acknowledged(message.envelope.host, re)
        entry = self._pending.get(re)
        if entry is None or entry.host != message.envelope.host:
            self.counts["late"] += 1
            return []
        if body.error is not None:  # the call may have run: a restarted host answers a duplicate with an error
            return [*self.cancel(re, now), *entry.callback(Response(error=f"{entry.host}: {body.error}"), now)]
        del self._pending[re]
        self._timers.cancel(("rpc", re))
        if entry.job:
            _cache(self._answered, re, entry)
        return [*([DropJob(entry.job)] if entry.job else []), *entry.callback(Response(body.result), now)]

    def _on_cancel(self, host: HostId, msg_id: MsgId, trace_id: TraceId, now: Now) -> list[Action]:
        self.counts["cancelled"] += 1
        _cache(self._cancelled, (host, msg_id), None)

        def on_loaded(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            row = rows[0]
            is_own_call = row is not None and (row.kind, row.from_host) == (Kind.RPC, host)
            reverted = self._revert(row.reason, row.detail, now) if row and is_own_call else []
            return [*reverted, self._publish(host, msg_id, trace_id, RpcBody(result=CANCELLED), now)]

        return self._loader.look_up([(msg_id, self._me.gid)], (), on_loaded, now)

    def _revert(self, name: str, effect: str, now: Now) -> list[Action]:
        undo = self._undo_functions.get(name)
        return undo.revert(effect, now) if undo and effect else []

    def _serve(self, message: VerifiedEnvelope, row: InboxRow, now: Now) -> list[Action]:
        call = RpcBody.from_bytes(message.body).call
        assert call is not None
        if (row.from_host, row.msg_id) in self._cancelled:
            return self._control_server.finish(row, now, InboxState.DONE, reason="cancelled", send_receipt=False)
        response, effect, actions = self._execute(row.from_host, call.name, call.args, now)
        body = RpcBody(error=response.error) if response.error else RpcBody(result=response.value)
        _cache(self._completed, row.msg_id, _CompletedCall(row.from_host, body.to_bytes()))
        done = self._control_server.finish(
            row, now, InboxState.DONE, reason=call.name, detail=effect, send_receipt=False
        )
        return [*actions, *done, self._publish(row.from_host, row.msg_id, row.trace_id, body, now)]

    def _execute(
        self, host: HostId, name: str, args: Mapping[str, Any], now: Now
    ) -> tuple[Response, str, list[Action]]:
        """Run a procedure and return its response, the effect that a cancel would undo, and its actions."""
        procedure = self._procedures.get(name)
        if procedure is None:
            return Response(error=f"unknown procedure {name[:64]!r}"), "", []
        try:
            value, actions = procedure(host, args, now)
        except ProcedureError as failure:
            return Response(error=str(failure)), "", []
        undo = self._undo_functions.get(name)
        return Response(value), undo.describe(value) if undo else "", actions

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


def _cache[K, V](cache: OrderedDict[K, V], key: K, value: V) -> None:
    """Add an entry to a cache, evicting the oldest one beyond `MAX_CACHED`."""
    cache[key] = value
    if len(cache) > MAX_CACHED:
        cache.popitem(last=False)
