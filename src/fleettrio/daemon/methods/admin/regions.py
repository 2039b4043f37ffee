"""The `regions` methods, which query a relay by RPC.

An ordinary host is not told which host is its relay. It asks every host with the `report` grant for the route to
itself, and selects the one that reports it as local. Hosts that are not relays, of any release, refuse the procedure.
"""

import msgspec

from fleettrio.core.control.rpc import RpcResult
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.requests import RpcRequested
from fleettrio.daemon.regions.admin import RelayAdmin
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.results import abandon_on_cancel
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, NO_BROKER, ConfigError
from fleettrio.ids import HostId
from fleettrio.schema.base import Empty
from fleettrio.schema.regions import RegionRoute, Regions, RegionsReloaded, ShowRegions, ShowRoute
from fleettrio.wire.kinds import Kind

_TIMEOUT_S = 10.0
_OWN_RELAY = ("local", "unknown-host")
"""A relay that has just started or has failed does not know the caller. One in another region must, to respond."""
_SET_UP = (
    "to make a host a relay, give it the report grant, set name in [regions], "
    "add a [[regions.link]] for each neighbouring region, and run `fleettrio restart` there"
)


class RegionMethods:
    """Handlers for `fleettrio regions`. `relay` is None unless this host is a relay."""

    def __init__(self, executor: Executor, relay: RelayAdmin | None) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._host = executor.gateway.settings.me.host
        self._relay = relay

    def methods(self) -> dict[str, Handler]:
        return {
            "regions": self.regions,
            "regions_route": self.route,
            "regions_reload": operator_only(self.reload, "reload the relay"),
        }

    async def regions(self, params: ShowRegions, _caller: Caller, connection: Connection) -> Regions:
        return await self._query(params.relay, connection, Regions, "regions")

    async def route(self, params: ShowRoute, _caller: Caller, connection: Connection) -> RegionRoute:
        host = self._member(params.host.rpartition("@")[2])
        if host in self._gateway.roster.bridged and not params.relay:
            text = f"{host} is reached through the bridge, not through relays"
            raise CallError(FAILED, "bridged", text, "fleettrio-bridge status")
        return await self._query(params.relay, connection, RegionRoute, "route", host=host)

    async def reload(self, _params: Empty, _caller: Caller, _connection: Connection) -> RegionsReloaded:
        if self._relay is None:
            hint = "run it on the relay; after adding [regions], run `fleettrio restart`"
            raise CallError(FAILED, "not-a-relay", f"{self._host} is not running as a relay", hint)
        try:
            return self._relay.reload()
        except ConfigError as error:
            raise CallError(FAILED, "bad-config", str(error), f"nothing was changed; {error.hint}") from error

    def _member(self, host: str) -> HostId:
        if host != self._host and host not in self._gateway.fleet.hosts:
            raise CallError(FAILED, "no-such-target", f"unknown host {host!r}", "`fleettrio host list` shows the hosts")
        return HostId(host)

    async def _query[T](self, given: str, connection: Connection, kind: type[T], procedure: str, **args: str) -> T:
        """Call a procedure on the relay `given`, or else on that of this host's region."""
        relay = self._member(given) if given else self._host if self._relay else await self._find_relay(connection)
        if relay != self._host:
            self._check_can_call(relay)
        try:
            event = self._request(NEW_CALL, relay, procedure, **args)
            response = await self._executor.request(event, object, session=connection.session)
        except CallFailed as error:
            if error.reason != "refused":
                raise
            raise CallError(FAILED, "not-a-relay", f"{relay} did not answer as a relay ({error})", _SET_UP) from error
        if (result := _decode(response, kind)) is None:
            hint = "run the same version of fleettrio on both hosts"
            raise CallError(FAILED, "malformed", f"the response from {relay} is invalid", hint)
        return result

    def _check_can_call(self, *others: HostId) -> None:
        """Raise `CallError` at once if a call to other hosts could only fail or time out."""
        if why := self._gateway.link.send_error():
            raise CallError(NO_BROKER, *why, "`fleettrio status` shows the broker connection")
        for host in (self._host, *others):
            if not self._gateway.fleet.allows(host, Kind.RPC):
                text = f"{host} lacks the `reply` grant, which calls between hosts need"
                raise CallError(FAILED, "not-allowed", text, "run the command on the relay")

    async def _find_relay(self, connection: Connection) -> HostId:
        """Return the relay of this host's region as soon as it responds."""
        fleet, excluded = self._gateway.fleet, {self._host, *self._gateway.roster.bridged}
        candidates = [host for host in fleet.hosts if "report" in fleet.grants(host) and host not in excluded]
        if candidates:
            self._check_can_call()
        group, silent = self._executor.calls.group(), []
        hosts = {self._executor.calls.new(group): host for host in candidates}
        try:
            async with abandon_on_cancel(self._executor, group.open, connection):
                for call, host in hosts.items():
                    await self._executor.handle(self._request(call, host, "route", host=self._host))
                while group.open:
                    for call, result in await group.next_results():
                        if (route := _decode(result, RegionRoute)) and route.reason in _OWN_RELAY:
                            return hosts[call]
                        if isinstance(result, Fail) and result.code == NO_BROKER:
                            silent.append(hosts[call])
        finally:
            for call in tuple(group.open):
                group.drop(call)
        text = "found no relay for this host's region"
        if silent:
            text += f"; no response from {', '.join(sorted(silent))}"
            raise CallError(NO_BROKER, "host-silent", text, "run `fleettrio doctor` on the relay")
        raise CallError(FAILED, "no-relay", text, _SET_UP)

    def _request(self, call: int, relay: HostId, procedure: str, **args: str) -> RpcRequested:
        msg_id, trace_id = self._executor.new_msg_id(), self._executor.new_trace_id()
        return RpcRequested(
            call=call, host=relay, name=procedure, args=args, msg_id=msg_id, trace_id=trace_id, limit_s=_TIMEOUT_S
        )


def _decode[T](result: object, kind: type[T]) -> T | None:
    """Decode a relay's untrusted response. Return None if it is invalid or the call failed."""
    if not isinstance(result, RpcResult) or not isinstance(result.value, bytes):
        return None
    try:
        return msgspec.json.decode(result.value, type=kind)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
