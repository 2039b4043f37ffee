"""Call methods of another host's daemon, and serve such calls. A call to this host takes the same path.

A call and its response are one encrypted STEER and STEERED each. Neither is stored or repeated, so a method that
changes something must be safe to call again. `core.agents.call_rights` decides who may call what.
"""

import difflib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

import msgspec

from fleettrio.core.model.actions import Steer
from fleettrio.core.model.envelopes import gateway_of
from fleettrio.core.model.requests import SteerRequested
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED, USAGE, FleetTrioError
from fleettrio.ids import Gid, HostId
from fleettrio.transports.text.sanitise import clean, clean_strings
from fleettrio.wire.bodies import CALL, SteerBody, SteeredBody
from fleettrio.wire.records import MAX_BODY

_OVERHEAD = 512
"""The bytes of a body that are not its parameters or result."""
_HINTS = {
    "not-a-person": "ask this host's operator",
    "not-granted": "on the fleet owner's host: fleettrio host grant {me} manage:{host}",
    "steering-off": "ask the operator of {host}, who has set [host] remote_steering = false",
    "busy": "try again in a moment",
    "unknown-kind": "update fleettrio on {host}",
    "internal-error": "run `fleettrio logs` on {host}",
}


class Origin(NamedTuple):
    """An authorised call's host and entity, the agent that it is about, and the largest result that it can take."""

    host: HostId
    by: Gid
    agent: Gid
    room: int


class _Failure(msgspec.Struct):
    exit_code: int
    reason: str
    message: str
    hint: str


class HostCalls:
    """Both sides of host calls. Parameters and results are structs, encoded as MessagePack."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me
        self._methods: dict[str, tuple[type, Callable[[Any, Origin], Awaitable[msgspec.Struct]]]] = {}
        executor.set_host_calls(self._perform)

    def serve[P: msgspec.Struct](
        self, method: str, params: type[P], handler: Callable[[P, Origin], Awaitable[msgspec.Struct]]
    ) -> None:
        """Serve `method`. A `FleetTrioError` of its handler is raised in the caller."""
        self._methods[method] = params, handler

    def room(self, host: HostId) -> int:
        """Return the size of the largest parameters or result that `host` accepts."""
        gateway = self._gateway
        limit = gateway.settings.body_limit if host == self._me.host else gateway.roster.body_limit_of(host)
        return min(limit or MAX_BODY, MAX_BODY) - _OVERHEAD

    def host(self, name: str) -> HostId:
        """Return the host that a client has named, by default this one. Raises `CallError` if it is unknown."""
        known = {self._me.host, *self._gateway.fleet.hosts, *self._gateway.roster.peers}
        if name in ("", *known):
            return HostId(name or self._me.host)
        near = difflib.get_close_matches(name, known, 1)
        hint = f"did you mean {near[0]}?" if near else f"known hosts: {', '.join(sorted(known))}"
        raise CallError(FAILED, "no-such-host", f"unknown host {name!r}", hint)

    async def call[R: msgspec.Struct](
        self,
        host: HostId,
        method: str,
        params: msgspec.Struct,
        result: type[R],
        *,
        by: Gid | None = None,
        agent: Gid | None = None,
        limit_s: float = 0.0,
    ) -> R:
        """Call `method` on `host` for the entity `by`, or else the operator, and return its result, sanitised.

        Raises `CallError`. Its reason is `host-silent` after `limit_s`, which by default is a few seconds.
        """
        executor, encoded = self._executor, msgspec.msgpack.encode(params)
        if len(encoded) > self.room(host):
            raise CallError(USAGE, "oversize", f"the request is too large for {host}", "name fewer things at a time")
        subject = agent or gateway_of(self._me.fleet_id, host)
        body = SteerBody(op=CALL, agent=subject, by=by or self._me.human, method=method, params=encoded)
        request = SteerRequested(NEW_CALL, host, body, executor.new_msg_id(), executor.new_trace_id(), limit_s)
        try:
            response = await executor.request(request, SteeredBody)
        except CallFailed as error:
            raise CallError(error.exit_code, error.reason, str(error), error.hint) from None
        if response.reason:
            detail = "its release is too old" if response.reason == "unknown-kind" else clean(response.detail)
            hint = _HINTS.get(response.reason, "").format(me=self._me.host, host=host)
            raise CallError(FAILED, response.reason, f"{host} refused: {detail}", hint)
        fields = response.result or {}
        if "error" in fields:
            failure = _decode(host, fields["error"], _Failure)
            code = failure.exit_code if failure.exit_code == USAGE else FAILED
            raise CallError(code, failure.reason, failure.message, failure.hint, tool_hint="")
        return _decode(host, fields.get("value"), result)

    async def _perform(self, action: Steer) -> Mapping[str, bytes]:
        body, me = action.request, self._me.host
        origin = Origin(action.host, body.by, body.agent, self.room(action.host))
        try:
            try:
                params_type, handler = self._methods[body.method]
                params: Any = msgspec.msgpack.decode(body.params, type=params_type)
            except KeyError, msgspec.MsgspecError:
                text = f"the release on {me} does not support this request"
                raise CallError(FAILED, "unknown-kind", text, f"update fleettrio on {me}") from None
            if len(value := msgspec.msgpack.encode(await handler(params, origin))) > origin.room:
                raise CallError(FAILED, "oversize", f"the response of {me} is too large", "ask for less at a time")
        except FleetTrioError as error:
            failure = _Failure(error.exit_code, getattr(error, "reason", "failed"), str(error), error.hint)
            return {"error": msgspec.msgpack.encode(failure)}
        return {"value": value}


def _decode[R: msgspec.Struct](host: HostId, data: object, result: type[R]) -> R:
    try:
        fields = msgspec.msgpack.decode(data) if isinstance(data, bytes) else None
        return msgspec.convert(clean_strings(fields), result, builtin_types=(bytes,))
    except (msgspec.MsgspecError, RecursionError) as error:
        text = f"{host} sent an invalid response: {clean(str(error))}"
        raise CallError(FAILED, "malformed", text, f"update fleettrio on {host}") from None
