"""The `places` method. Presence is public within a fleet, so each host is asked for its agents' projects and tasks."""

import itertools
from typing import Annotated

import msgspec
import trio

from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.peek import places_of
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.ids import Gid, HostId
from fleettrio.schema import Empty
from fleettrio.schema.teams import Places

ASK_S = 1.0
_BYTES_EACH = 4_096
"""More than one agent's place takes."""


class _Agents(msgspec.Struct, forbid_unknown_fields=True):
    gids: Annotated[list[Gid], msgspec.Meta(max_length=256)]


class PlaceMethods:
    """Both sides: the socket method, and the host calls that it makes."""

    def __init__(self, executor: Executor, calls: HostCalls, paths: Paths) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._calls = calls
        self._paths = paths
        calls.serve("places", _Agents, self._places)

    def methods(self) -> dict[str, Handler]:
        return {"places": operator_only(self.places, "see what agents work on")}

    async def places(self, _params: Empty, _caller: Caller, _connection: Connection) -> Places:
        roster, me, now = self._gateway.roster, self._gateway.settings.me.host, self._executor.clock.now().wall
        result, asked = Places([]), list[HostId]()
        with trio.move_on_after(ASK_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._add_own, result)
                for host in roster.peers:
                    is_online = not roster.is_offline(host, now)
                    if is_online and host != me and self._gateway.fleet.may_steer(me, host, "peek"):
                        asked.append(host)
                        nursery.start_soon(self._ask, host, result, asked)
        return Places(result.places, sorted(asked))

    async def _add_own(self, result: Places) -> None:
        result.places += await places_of([*self._gateway.roster.entities], self._executor, self._paths)

    async def _ask(self, host: HostId, result: Places, unanswered: list[HostId]) -> None:
        gids = iter([entity.gid for entity in self._gateway.roster.of_host(host) if entity.name != "human"])
        offset_ms = round(self._gateway.roster.peers[host].offset_ms, -3)
        try:
            while page := [*itertools.islice(gids, max(1, self._calls.room(host) // _BYTES_EACH))]:
                for place in (await self._calls.call(host, "places", _Agents(page), Places, limit_s=ASK_S)).places:
                    if place.task:
                        place.task.since -= offset_ms
                    if place.gid in page:
                        result.places.append(place)
        except CallError as error:
            if error.reason != "steering-off":
                return
        unanswered.remove(host)

    async def _places(self, params: _Agents, _origin: Origin) -> Places:
        return Places(await places_of(params.gids, self._executor, self._paths))
