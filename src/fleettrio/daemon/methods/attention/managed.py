"""Call socket methods on the hosts that this one manages, as their operator, and serve such calls.

Parameters and results are the socket's JSON, so a release refuses a parameter that it lacks. A result that does not fit
one host call is kept briefly, and the caller fetches the rest in parts.
"""

import os
import secrets
from collections.abc import Mapping
from typing import Any

import msgspec
import trio

from fleettrio.config.decoding import describe_error
from fleettrio.core.state.recent import Recent
from fleettrio.daemon.methods.attention.wording import unreached
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, NO_BROKER, USAGE
from fleettrio.ids import HostId
from fleettrio.schema import METHODS, Pull
from fleettrio.schema.attention import AttentionItem, Dismiss, OnHost, OnHostResult, ShowAttention, ShowReport
from fleettrio.transports.text.sanitise import clean_strings, one_line

LIMIT_S = 10.0
"""How long each part of a result may take."""
_SERVED = frozenset(
    {
        *("show", "body", "framed", "files", "download", "inbox", "pull", "confirm", "reply", "answer", "wait"),
        *("cancel", "history", "attention", "dismiss", "report"),
    }
)
_MAX_RESULT = 32 * 1024 * 1024
_KEPT_RESULTS = 8
_PART_OVERHEAD = 64


class _Call(msgspec.Struct, forbid_unknown_fields=True):
    method: str
    params: bytes
    session: str


class _Rest(msgspec.Struct, forbid_unknown_fields=True):
    token: str


class _Part(msgspec.Struct):
    data: bytes
    token: str = ""
    """Names the rest of the result, if there is any."""


class ManagedHosts:
    """Both sides of these calls. `methods` is the socket's table, which may be filled in later."""

    def __init__(self, executor: Executor, host_calls: HostCalls, methods: Mapping[str, Handler]) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me
        self._calls = host_calls
        self._methods = methods
        self._rests = Recent[memoryview](_KEPT_RESULTS)
        host_calls.serve("operator", _Call, self._serve)
        host_calls.serve("operator_rest", _Rest, self._serve_rest)

    def hosts(self) -> list[HostId]:
        """Return the user's other hosts. One that only has `own` is among them, so that it is named as not granted."""
        fleet, me = self._gateway.fleet, self._me.host
        return sorted(host for host in fleet.hosts if host != me and fleet.trusts(host) and fleet.same_user(me, host))

    def obstacle(self, host: HostId) -> CallError | None:
        """Return the error of a call to `host`, if that is known without asking."""
        me, now = self._me.host, self._executor.clock.now()
        if host not in self._gateway.fleet.hosts and host != me:
            return CallError(
                FAILED,
                "no-such-target",
                f"unknown host {host!r}",
                "`fleettrio list` shows the hosts",
                "call fleet_list",
            )
        if not self._gateway.fleet.manages(me, host):
            hint = f"on the fleet owner's host: fleettrio host grant {me} manage:{host}"
            return CallError(FAILED, "not-granted", f"{me} does not have the `manage:{host}` grant", hint)
        if self._gateway.roster.is_offline(host, now.wall):
            how = "reached only through the bridge" if host in self._gateway.roster.bridged else "offline"
            return CallError(NO_BROKER, "offline", f"{host} is {how}", f"fleettrio ping {host}")
        return None

    async def on_host(self, params: OnHost, _caller: Caller, connection: Connection) -> OnHostResult:
        if params.method not in _SERVED:
            text = f"`{params.method}` cannot be called on another host"
            raise CallError(USAGE, "usage", text, f"use one of: {', '.join(sorted(_SERVED))}")
        host = HostId(params.host)
        result = await self._call(host, params.method, params.params, METHODS[params.method][1], connection.session)
        return OnHostResult(_with_host(msgspec.to_builtins(result), host))

    async def ask[R: msgspec.Struct](
        self, requests: Mapping[HostId, msgspec.Struct], method: str, result: type[R], limit_s: float
    ) -> tuple[dict[HostId, R], list[AttentionItem]]:
        """Call several hosts at once. Return their results, and an item for each that gave none within `limit_s`."""
        results: dict[HostId, R] = {}
        errors = {host: CallError(NO_BROKER, "host-silent", f"{host} did not answer in time") for host in requests}

        async def ask_one(host: HostId) -> None:
            try:
                results[host] = await self._call(host, method, requests[host], result)
                del errors[host]
            except CallError as error:
                errors[host] = error

        with trio.move_on_after(limit_s):
            async with trio.open_nursery() as nursery:
                for host in requests:
                    nursery.start_soon(ask_one, host)
        return results, [unreached(host, error.reason, str(error), self._me.host) for host, error in errors.items()]

    async def _call[R: msgspec.Struct](
        self, host: HostId, method: str, params: object, result: type[R], session: str = ""
    ) -> R:
        if error := self.obstacle(host):
            raise error
        request = _Call(method, msgspec.json.encode(params), session)
        part = await self._calls.call(host, "operator", request, _Part, limit_s=LIMIT_S)
        data = bytearray(part.data)
        while part.token and part.data and len(data) < _MAX_RESULT:
            part = await self._calls.call(host, "operator_rest", _Rest(part.token), _Part, limit_s=LIMIT_S)
            data += part.data
        if part.token:
            raise CallError(FAILED, "oversize", f"the response of {host} is too large", "ask for less at a time")
        try:
            return msgspec.convert(clean_strings(msgspec.json.decode(data)), result)
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as problem:
            text = f"{host} sent an invalid response: {one_line(str(problem), 200)}"
            raise CallError(FAILED, "malformed", text, f"update fleettrio on {host}") from None

    # --- serving

    async def _serve(self, call: _Call, origin: Origin) -> _Part:
        me = self._me
        if call.method not in _SERVED:
            text = f"the release on {me.host} does not serve this method"
            raise CallError(FAILED, "unknown-kind", text, f"update fleettrio on {me.host}")
        try:
            params = msgspec.json.decode(call.params, type=METHODS[call.method][0])
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as problem:
            cause = describe_error(problem) if isinstance(problem, msgspec.ValidationError) else str(problem)
            text = f"{me.host} does not accept this request: {one_line(cause, 200)}"
            raise CallError(
                USAGE, "bad-request", text, f"check the request, or update fleettrio on {me.host}"
            ) from None
        if _asks_other_hosts(params):
            raise CallError(USAGE, "usage", f"{me.host} answers only for itself", "ask each host separately")
        if isinstance(params, Pull) and params.listen:  # this host would not learn when the caller has gone
            raise CallError(USAGE, "usage", f"cannot listen for questions on {me.host}", "omit `listen`")
        connection = Connection(0, os.getuid(), f"{origin.host} {call.session}", is_background=True)
        result = await self._methods[call.method](params, Caller(me.human, "human", is_operator=True), connection)
        return self._first_part(memoryview(msgspec.json.encode(result)), origin)

    async def _serve_rest(self, rest: _Rest, origin: Origin) -> _Part:
        if (data := self._rests.get((origin.host, rest.token))) is None:
            raise CallError(FAILED, "busy", f"{self._me.host} no longer has the rest of its response", "try again")
        self._rests.drop((origin.host, rest.token))
        return self._first_part(data, origin)

    def _first_part(self, data: memoryview, origin: Origin) -> _Part:
        size = origin.room - _PART_OVERHEAD
        if len(data) <= size:
            return _Part(bytes(data), "")
        token = secrets.token_hex(8)
        self._rests.put((origin.host, token), data[size:])
        return _Part(bytes(data[:size]), token)


def _asks_other_hosts(params: msgspec.Struct) -> bool:
    """Return whether a request would reach the hosts that this one manages. Its caller may have no right to them."""
    match params:
        case ShowAttention(local=is_local) | Dismiss(local=is_local):
            return not is_local
        case ShowReport(senders=senders):
            return senders is None
    return False


def _with_host(value: Any, host: HostId) -> Any:
    """Add the host to each short id, so that the commands that quote one work on this host."""
    if isinstance(value, dict):
        return {name: f"{item}@{host}" if name == "short" else _with_host(item, host) for name, item in value.items()}
    return [_with_host(item, host) for item in value] if isinstance(value, list) else value
