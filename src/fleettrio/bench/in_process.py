"""An in-process host with the real gateway, executor and store, but no local socket or broker."""

import contextlib
import os
import pathlib
from collections.abc import AsyncIterator, Sequence

import msgspec
import trio

from fleettrio.core.gateway import Gateway
from fleettrio.core.model.actions import WatchEntity
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of
from fleettrio.core.model.requests import Confirmed, PullRequested, SendRequested
from fleettrio.core.model.rows import Entity, PeerEntity
from fleettrio.core.model.settings import InboxLimits, RestoredState, Settings
from fleettrio.daemon.clock import SystemClock
from fleettrio.daemon.runtime.executor import Executor, StoreRequest
from fleettrio.daemon.runtime.store_reads import run_reads
from fleettrio.daemon.runtime.sweep import run_sweep
from fleettrio.daemon.store.store import Store, open_store
from fleettrio.ids import FleetId, Gid, HostId, MsgId, TraceId, WallMs
from fleettrio.wire.fleet import Fleet, FleetHost, HostKey, solo_fleet
from fleettrio.wire.gids import HUMAN_SALT, derive_gid, new_msg_id
from fleettrio.wire.signing import Signer

HUMAN = "human"
REMOTE_HOST = HostId("there")
_PULL_LIMIT = 200
_SESSION = "bench"
_CAPACITY = 64


class InProcessHost:
    """A running host that is driven directly through its executor. Create one with `open_host`."""

    def __init__(self, executor: Executor, store: Store, gids: dict[str, Gid]) -> None:
        self.executor = executor
        self.store = store
        self.gids = gids

    async def send(self, *to: str, body: bytes) -> list[MsgId]:
        """Send one message from the operator to each recipient, as one batch, and wait until all are accepted."""
        requests = await self.submit(*to, body=body)
        for request in requests:
            await self.executor.calls.result(request.call)
        return [request.msg_ids[0] for request in requests]

    async def submit(self, *to: str, body: bytes) -> list[SendRequested]:
        """Submit the same requests as `send`, without waiting for their results."""
        executor, wall = self.executor, self.executor.clock.now().wall
        requests = [
            SendRequested(
                call=executor.calls.new(),
                sender=self.gids[HUMAN],
                to=(name,),
                body=body,
                msg_ids=(new_msg_id(wall, os.urandom(10)),),
                trace_id=TraceId(os.urandom(16).hex()),
            )
            for name in to
        ]
        await executor.handle(*requests)
        return requests

    async def pull(
        self, name: str, limit: int = _PULL_LIMIT, confirmed: int = 0
    ) -> tuple[list[MsgId], list[bytes], int]:
        """Wait for messages for `name` and return their ids, their bodies and the cursor that acknowledges them.

        If `confirmed` is the cursor of an earlier pull, acknowledge that pull in the same event batch.
        """
        call = self.executor.calls.new()
        request = PullRequested(call, _SESSION, self.gids[name], limit, True)
        if confirmed:
            confirm_call = self.executor.calls.new()
            await self.executor.handle(Confirmed(confirm_call, _SESSION, confirmed), request)
            await self.executor.calls.result(confirm_call)
        else:
            await self.executor.handle(request)
        offered = await self.executor.calls.result(call)
        assert isinstance(offered, Offered)
        stored = await self.store.messages(offered.keys)
        return [msg_id for msg_id, _ in offered.keys], [one.body for one in stored if one], offered.cursor

    async def confirm(self, cursor: int) -> None:
        call = self.executor.calls.new()
        await self.executor.handle(Confirmed(call, _SESSION, cursor))
        await self.executor.calls.result(call)


@contextlib.asynccontextmanager
async def open_host(
    folder: pathlib.Path, *names: str, remote_names: Sequence[str] = (), limits: InboxLimits | None = None
) -> AsyncIterator[InProcessHost]:
    """Run a host with the pull agents `names` and a store in `folder`.

    `remote_names` are agents that the roster lists on another host. They are unreachable until the caller installs a
    broker session.
    """
    fleet_id, host, clock = FleetId("bench"), HostId("here"), SystemClock({})
    me = GatewayIdentity(host, fleet_id, gateway_of(fleet_id, host), human_of(fleet_id, host), 1)
    state = _agents(me, names, remote_names)
    async with open_store(folder / "store.db", at=WallMs(clock.wall() - 1_000)) as store:
        contents = await store.load(clock.wall())
        settings = Settings(
            me=me,
            fleet=_fleet(fleet_id, host, has_remote_host=bool(remote_names)),
            version="bench",
            standalone=not remote_names,
            epoch=clock.wall(),
            trace_id=TraceId(os.urandom(16).hex()),
            store_created_at=contents.created_at,
            limits=limits or InboxLimits(),
        )
        gateway = Gateway(settings, state)
        watches, _watched = trio.open_memory_channel[WatchEntity](len(state.entities))
        reads, read_requests = trio.open_memory_channel[StoreRequest](_CAPACITY)
        executor = Executor(gateway, store, clock, watches, reads)
        await executor.start()
        async with trio.open_nursery() as nursery:
            await nursery.start(run_sweep, executor)
            await nursery.start(run_reads, read_requests, executor)
            yield InProcessHost(executor, store, {one.name: one.gid for one in state.entities})
            nursery.cancel_scope.cancel()


def _fleet(fleet_id: FleetId, host: HostId, *, has_remote_host: bool) -> Fleet:
    fleet = solo_fleet(fleet_id, HostKey(host, 1, Signer(fleet_id, host, 1, bytes(32)).public_key))
    if not has_remote_host:
        return fleet
    key = HostKey(REMOTE_HOST, 1, Signer(fleet_id, REMOTE_HOST, 1, os.urandom(32)).public_key)
    return msgspec.structs.replace(fleet, hosts={**fleet.hosts, REMOTE_HOST: FleetHost(REMOTE_HOST, (key,))})


def _agents(me: GatewayIdentity, names: Sequence[str], remote_names: Sequence[str]) -> RestoredState:
    entities = [Entity(gid=me.human, name=HUMAN, salt=HUMAN_SALT)]
    for name in names:
        salt = name.encode().ljust(16)
        entities.append(Entity(gid=derive_gid(me.fleet_id, me.host, salt), name=name, salt=salt, takes="pull"))
    remote_entities = tuple(
        PeerEntity(gid=derive_gid(me.fleet_id, REMOTE_HOST, name.encode().ljust(16)), host=REMOTE_HOST, name=name)
        for name in remote_names
    )
    return RestoredState(entities=tuple(entities), remote_entities=remote_entities)
