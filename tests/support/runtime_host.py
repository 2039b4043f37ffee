"""A test host with a real store, executor and tasks, an in-memory broker, and fake agents that record their input."""

import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import trio

from fleettrio.bridge.amq.root import Root
from fleettrio.core.gateway import Gateway
from fleettrio.core.model import actions as do
from fleettrio.core.model import requests as ask
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.rows import Entity, InboxRow, SentRow
from fleettrio.core.model.settings import CoordinatorSettings, InboxLimits, RestoredState, Settings
from fleettrio.daemon.agents.deliver import run_deliver
from fleettrio.daemon.agents.drift import DRIFT_CAPACITY, run_drift_checks
from fleettrio.daemon.bridge.task import BridgeTask
from fleettrio.daemon.clock import SystemClock
from fleettrio.daemon.fleet.session import Session
from fleettrio.daemon.fleet.supervisor import run_supervisor
from fleettrio.daemon.runtime.executor import Executor, StoreRequest
from fleettrio.daemon.runtime.store_reads import run_reads
from fleettrio.daemon.runtime.sweep import run_sweep
from fleettrio.daemon.store.handoff import Ticket
from fleettrio.daemon.store.statements import Transaction
from fleettrio.daemon.store.store import Store, open_store
from fleettrio.errors import StoreError
from fleettrio.ids import Gid, HostId, MsgId, TraceId, WallMs
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text, Turn
from fleettrio.wire.gids import GATEWAY_SALT, derive_gid, new_msg_id
from fleettrio.wire.sealing import Opener
from fleettrio.wire.signing import Signer, Verifier
from tests.support.broker_model.session import SETTINGS, MemoryBroker, MemorySession
from tests.support.core.builders import FLEET, TRACE, agent, fleet_of, gid_of, operator_entity, seed_of

LIMIT_S = 20.0
BEAT_S = 0.2


async def until(condition: Callable[[], object], what: str = "the condition") -> None:
    """Wait for `condition`, at most `LIMIT_S`."""
    with trio.move_on_after(LIMIT_S):
        while not condition():  # noqa: ASYNC110 - an arbitrary condition must be polled
            await trio.sleep(0.005)
        return
    raise AssertionError(f"timed out after {LIMIT_S:.0f} s waiting for {what}")


async def until_stored(read: Callable[[], Awaitable[object]], what: str = "the row") -> None:
    """Poll the store until `read` returns a true value, for at most `LIMIT_S`."""
    with trio.move_on_after(LIMIT_S):
        while not await read():  # noqa: ASYNC110 - the store must be polled
            await trio.sleep(0.005)
        return
    raise AssertionError(f"{what} was not stored within {LIMIT_S:.0f} s")


class FaultyStore(Store):
    """The real store, with switches that make reads or writes fail, or commits hang."""

    refuses_writes = False
    refuses_reads = False
    stuck = False

    def submit(self, actions: Sequence[do.StoreAction], at: WallMs, *, may_wait: bool = False) -> Ticket:
        if self.refuses_writes:
            raise StoreError("writing the store failed (disk-full)", reason="disk-full")
        if self.stuck:
            return Ticket(Transaction([], at))
        return super().submit(actions, at, may_wait=may_wait)

    async def probe(self) -> None:
        if self.refuses_writes:
            raise StoreError("writing the store failed (disk-full)", reason="disk-full")
        await super().probe()

    async def lookup_inbox(self, keys: Sequence[tuple[MsgId, Gid]]) -> list[InboxRow | None]:
        if self.refuses_reads:
            raise StoreError("reading the store failed (io)")
        return await super().lookup_inbox(keys)

    async def lookup_sent(self, keys: Sequence[tuple[MsgId, Gid]]) -> list[SentRow | None]:
        if self.refuses_reads:
            raise StoreError("reading the store failed (io)")
        return await super().lookup_sent(keys)


class Pane:
    """A fake transport that records delivered text. Its attributes control its readiness, timing and outcome."""

    name = "pane"
    wakes = True

    def __init__(self) -> None:
        self.texts: list[Text] = []
        self.state_now = AgentState.IDLE
        self.not_ready = ""
        self.outcome = DeliveryOutcome.SUBMITTED
        self.writing = trio.Event()
        self.may_finish = trio.Event()
        self.may_finish.set()
        self.checking = trio.Event()
        self.may_check = trio.Event()
        self.may_check.set()
        self.breaks = False

    async def state(self) -> AgentState:
        await trio.lowlevel.checkpoint()
        return self.state_now

    async def reserve(self, when: str) -> Reserved | NotReady:
        self.checking.set()
        # Use two tasks, so that cancellation raises an exception group as in a transport that runs a subprocess.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.may_check.wait)
            nursery.start_soon(self.may_check.wait)
        if self.not_ready:
            return NotReady(AgentState.BLOCKED, self.not_ready)
        return Reserved("1", self.state_now)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        self.writing.set()
        await self.may_finish.wait()
        if self.breaks:
            raise RuntimeError("the transport broke")
        if self.outcome is not DeliveryOutcome.NOTHING_WRITTEN:
            self.texts.append(text)
        return Delivery(self.outcome)

    async def close(self) -> None:
        await trio.lowlevel.checkpoint()


class ManagedPane(Pane):
    """A fake `ManagedTransport`, whose readiness is known without blocking."""

    def glance(self) -> Reserved | None:
        return None if self.not_ready else Reserved("1", self.state_now)

    def turns_over(self) -> list[Turn]:
        return []

    async def end(self) -> None:
        """Do nothing: there is no process to stop."""


class RuntimeHost:
    """One running host."""

    def __init__(
        self,
        name: str,
        store: FaultyStore,
        gateway: Gateway,
        broker: MemoryBroker,
        clock: SystemClock,
        **executor_options,
    ) -> None:
        self.name, self.store, self.gateway, self.broker = HostId(name), store, gateway, broker
        watch_send, self.watches = trio.open_memory_channel[do.WatchEntity](4096)
        read_send, self.reads = trio.open_memory_channel[StoreRequest](4096)
        drift_send, self.drift_checks = trio.open_memory_channel[do.CheckDrift](DRIFT_CAPACITY)
        self.executor = Executor(
            gateway, store, clock, watch_send, read_send, drift_checks=drift_send, **executor_options
        )
        self.verifier = Verifier(gateway.fleet, Opener([seed_of(name)]))
        self.signer = Signer(FLEET, self.name, 1, seed_of(name))
        self.panes: dict[Gid, Pane] = {}
        self.stopping = trio.Event()
        self.session = Session(
            settings=SETTINGS,
            open_lanes=broker.open_lanes,
            realm=self.executor,
            signer=self.signer,
            verifier=self.verifier,
            body_limit=2**18,
            beat_s=BEAT_S,
            grace_s=1.0,
            stopping=self.stopping,
        )

    def gid(self, name: str) -> Gid:
        return gid_of(name, self.name)

    def new_id(self) -> MsgId:
        return new_msg_id(self.executor.clock.now().wall, os.urandom(10))

    async def send(
        self, to: str, body: bytes = b"do it", sender: str = "human", key: str = "", **fields
    ) -> tuple[MsgId, object]:
        """Send a message, and return its id and the result of the call."""
        call, msg_id = self.executor.calls.new(), self.new_id()
        await self.executor.handle(
            ask.SendRequested(
                call=call,
                sender=self.gid(sender),
                to=(to,),
                body=body,
                msg_ids=(msg_id,),
                trace_id=TRACE,
                key=key,
                **fields,
            )
        )
        return msg_id, await self.executor.calls.result(call)

    async def is_state(self, msg_id: MsgId, name: str, state: str) -> bool:
        (row,) = await self.store.lookup_inbox([(msg_id, self.gid(name))])
        return row is not None and row.state == state

    async def is_sent_state(self, msg_id: MsgId, gid: Gid, state: str) -> bool:
        row = await self.store.sent(msg_id, gid)
        return row is not None and row.state == state

    @property
    def link(self) -> str:
        return str(self.gateway.link.state)

    @property
    def broker_session(self) -> MemorySession:
        """The data lane of the open session, for injecting faults."""
        assert self.executor.session is not None
        assert isinstance(self.executor.session.broker, MemorySession)
        return self.executor.session.broker


@contextlib.asynccontextmanager
async def running(
    name: str,
    folder: Path,
    broker: MemoryBroker,
    entities: Sequence[Entity] = (),
    *,
    connected: bool = True,
    limits: InboxLimits | None = None,
    deliver: bool = True,
    coordinator: CoordinatorSettings | None = None,
    bridged: Sequence[str] = (),
    reporters: Sequence[str] = (),
    **executor_options,
) -> AsyncIterator[RuntimeHost]:
    """Run a host for the duration of the block."""
    clock = SystemClock({})
    async with open_store(folder / f"{name}.db", at=WallMs(clock.wall() - 60_000)) as opened:
        opened.__class__ = FaultyStore
        assert isinstance(opened, FaultyStore)
        contents = await opened.load(clock.wall())
        known = {e.gid: e for e in (operator_entity(name), *entities, *contents.entities)}
        me = GatewayIdentity(
            HostId(name), FLEET, derive_gid(FLEET, name, GATEWAY_SALT), human_of(FLEET, HostId(name)), 1
        )
        gateway = Gateway(
            Settings(
                me=me,
                fleet=fleet_of(("alpha", "beta"), reporters=reporters),
                version="1",
                standalone=False,
                epoch=max(int(contents.settings.get("epoch", "0")) + 1, clock.wall()),
                trace_id=TraceId(TRACE),
                store_created_at=contents.created_at,
                limits=limits or InboxLimits(),
                coordinator=coordinator,
                bridged=frozenset(bridged),
            ),
            RestoredState(
                entities=tuple(known.values()),
                inbox=contents.inbox,
                sent=contents.sent,
                peers=contents.peers,
                remote_entities=contents.peer_entities,
                seq=contents.next_seq - 1,
            ),
        )
        shell = RuntimeHost(name, opened, gateway, broker, clock, **executor_options)
        shell.root = Root(folder / name)
        bridge = BridgeTask(shell.root, shell.executor, shell.signer, shell.verifier)
        shell.executor.set_bridge(bridge)
        await shell.executor.start()
        async with trio.open_nursery() as nursery:
            await nursery.start(run_sweep, shell.executor)
            await nursery.start(run_reads, shell.reads, shell.executor)
            await nursery.start(run_drift_checks, shell.drift_checks, shell.executor)
            for entity in known.values():
                if entity.takes == "push" and deliver:
                    shell.panes[entity.gid] = Pane()
                    await nursery.start(run_deliver, entity, shell.panes[entity.gid], shell.executor)
            if bridged:
                await nursery.start(bridge.run)
            if connected:
                nursery.start_soon(run_supervisor, shell.session)
                await until(lambda: shell.link == "up", f"the session of {name}")
                await until(lambda: not gateway.undeclared_inboxes, f"every inbox of {name}")
            yield shell
            shell.stopping.set()
            nursery.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def two_hosts(
    folder: Path, broker: MemoryBroker, reporters: Sequence[str] = (), **beta_options
) -> AsyncIterator[tuple[RuntimeHost, RuntimeHost]]:
    """Run alpha with a pulling lead and beta with a worker in a pane, and wait until they know each other's agents."""
    lead = agent("lead", "alpha", takes="pull", transport="pull")
    async with (
        running("alpha", folder, broker, [lead], reporters=reporters) as alpha,
        running("beta", folder, broker, [agent("worker", "beta")], reporters=reporters, **beta_options) as beta,
    ):
        await until(lambda: beta.gid("worker") in alpha.gateway.roster.remote_entities, "the worker in alpha's roster")
        await until(lambda: alpha.gid("lead") in beta.gateway.roster.remote_entities, "the lead in beta's roster")
        yield alpha, beta
