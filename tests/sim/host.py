"""A simulated host."""

import functools
import sqlite3
from typing import TYPE_CHECKING

from fleettrio.core.control import pause
from fleettrio.core.inbound import budgets
from fleettrio.core.model.actions import RecordEntity, RecordInbox, RecordSent, StoreAction, StoreMessage
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.events import TrustChanged
from fleettrio.core.model.rows import Entity, Spawnable
from fleettrio.core.model.settings import CoordinatorSettings, InboxLimits, RestoredState, Settings
from fleettrio.core.receipts.refused_copies import stored_copies
from fleettrio.core.state.receipt_queue import RECEIPT_DELAY_S
from fleettrio.daemon.store.snapshot import load_contents
from fleettrio.ids import HostId, TraceId, WallMs
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import GATEWAY_SALT, derive_gid
from tests.sim.agent import Agent
from tests.sim.client import Client
from tests.sim.disk import new_disk
from tests.sim.files.folder import Folder
from tests.sim.history import CLONE_STORE, Party
from tests.sim.hooks import Hooks
from tests.sim.process import Process
from tests.sim.world import START, Clock
from tests.support.core.builders import FLEET, TRACE, agent, operator_entity, seed_of

if TYPE_CHECKING:
    from fleettrio.ids import Gid
    from tests.sim.world import World

WORKERS = ("w1", "w2")
LEADS = ("lead",)
SMALL_INBOX = 2


@functools.cache
def combine(*bases: type) -> type:
    """Return a class that derives from all of these."""
    return type("".join(base.__name__ for base in bases), bases, {})


class Host:
    """The state that survives daemon restarts: the disk, the clock, the agents and the clients.

    Features add to it through subclasses, which must work in any combination, as must their `process_type`.
    """

    process_type = Process
    profiles: tuple[Spawnable, ...] = ()

    def __init__(self, world: World, name: str, fleet: Fleet, coordinator: CoordinatorSettings | None = None) -> None:
        self.world, self.name, self.fleet = world, HostId(name), fleet
        self.gateway_gid = derive_gid(FLEET, self.name, GATEWAY_SALT)
        self.coordinator = coordinator
        self.broker = world.broker
        self.clock = Clock(world, name)
        self.store_number = 1
        """Identifies the store, which changes when it is restored or replaced."""
        self.exits_at: list[float] = []
        self.stores_lost_at: list[float] = []
        self.disk = new_disk(WallMs(START - 86_400_000))
        self.folder = Folder(world, self)
        self.is_partitioned = False
        """Whether the broker is unreachable."""
        self.is_off = False
        """Whether the machine is switched off, which prevents restarts."""
        self.limits = InboxLimits(world.rng.choice((SMALL_INBOX, 1_000)))
        if self.limits.messages == SMALL_INBOX:
            world.history.record_fault("small inbox", name, is_over=False)
        self.requires_encryption = False
        world.wiretap.learn(seed_of(name))
        self.process: Process | None = None
        self._processes = 0
        self._written_at: dict[Gid, float] = {}
        self._seen_working_at: dict[Gid, float] = {}
        self.entities: list[Entity] = [
            operator_entity(name),
            *(agent(lead, name, takes="pull", transport="pull") for lead in LEADS),
            *(agent(worker, name) for worker in WORKERS),
        ]
        self.parties = [Party(e.gid, e.name, name, e.takes == "push") for e in self.entities]
        self.agents: dict[Gid, Agent] = {p.gid: self.new_agent(p) for p in self.parties if p.is_push}
        hooked = [one for one in self.agents.values() if world.has_hooks and not one.is_model]
        self.hooks = [Hooks(self, worker_agent, world.hooks_rng) for worker_agent in hooked]
        self.clients = [Client(self, p) for p in self.parties if not p.is_push]
        for client in self.clients:
            world.after(world.rng.uniform(1.0, 6.0), client.tick)
        for worker_agent in self.agents.values():
            world.after(world.rng.uniform(2.0, 12.0), worker_agent.change_state)
        for hook in self.hooks:
            world.after(world.hooks_rng.uniform(1.0, 6.0), hook.tick)

    def clone(self) -> Host:
        """Create a machine with a copy of this disk and the same key, but its own agents and clients."""
        clone = Host(self.world, self.name, self.fleet, self.coordinator)
        self.disk.backup(clone.disk)
        self.folder.copy_to(clone.folder)
        clone.store_number = CLONE_STORE
        for worker_agent in clone.agents.values():
            worker_agent.reply = self.agents[worker_agent.party.gid].reply
        for mine, theirs in zip(self.clients, clone.clients, strict=True):
            theirs.answer = mine.answer
        return clone

    def replace_store(self, disk: sqlite3.Connection) -> None:
        """Give the stopped host an empty or an older store. It forgets what it has sent, and no longer resends it."""
        history = self.world.history
        self.disk, self.store_number = disk, self.store_number + 1
        self.stores_lost_at.append(self.world.now)
        history.record_fault("lost store", self.name)
        history.dropped.update(one.number for one in history.messages.values() if one.sender.host == self.name)
        history.lost_questions.update(key for key, one in history.questions.items() if one.asker.host == self.name)

    def record_write(self, action: StoreAction) -> None:
        """Record a status or a message that users of this host can now see. Those on a clone are ignored."""
        if self.store_number == CLONE_STORE:
            return
        if isinstance(action, RecordSent):
            self.world.history.record_status(action.row)
        elif isinstance(action, StoreMessage):
            self.world.history.record_arrival(action.row, action.body)
        elif isinstance(action, RecordInbox):
            self.world.history.record_departure(action.row, action.before)
            is_changed = action.before and action.before.state != action.row.state
            if is_changed and action.row.state in ("injected", "unconfirmed"):
                self._written_at[action.row.gid] = self.world.now
        elif isinstance(action, RecordEntity) and action.entity.shown and action.entity.status == "working":
            self._seen_working_at[action.entity.gid] = self.world.now

    def has_seen_work(self, gid: Gid) -> bool:
        """Return whether the agent's screen has shown this host any work since the last message was written to it."""
        is_recent = self._seen_working_at.get(gid, 0.0) >= self._written_at.get(gid, 0.0)
        return is_recent and self.agents[gid].shows_work

    @property
    def lead(self) -> Party:
        """The agent that exchanges messages with the leads of other hosts."""
        assert self.coordinator is not None
        return next(party for party in self.parties if party.name == self.coordinator.lead)

    @property
    def has_clone_error(self) -> bool:
        """Whether the daemon has stopped because another machine uses its key."""
        return self.process is not None and bool(self.process.executor.gateway.clone_error)

    async def start(self) -> None:
        """Start a process on the existing disk, unless one is running or the host is switched off."""
        if self.process is not None or self.is_off:
            return
        self._processes += 1
        process = self.process = self.new_process(self._processes)
        await process.enter(process.start)

    def new_agent(self, party: Party) -> Agent:
        return Agent(self.world, party)

    def new_process(self, number: int) -> Process:
        bases = (vars(base)["process_type"] for base in type(self).__mro__ if "process_type" in vars(base))
        return combine(*bases)(self, number)

    async def apply(self, fleet: Fleet) -> None:
        """Put a revision of the fleet file into force, unless a later one has arrived first."""

        async def step() -> None:
            if fleet.rev > self.fleet.rev:
                self.fleet = fleet
                process.verifier.set_fleet(fleet)
                await process.executor.handle(TrustChanged(fleet))

        if process := self.process:
            await process.enter(step)
        elif fleet.rev > self.fleet.rev:
            self.fleet = fleet

    def on_installed(self) -> None:
        """React to a new fleet file."""

    def on_process_exit(self) -> None:
        self.process = None
        self.exits_at.append(self.world.now)
        self.world.history.record_fault("exit", self.name)
        self.world.after(self.world.rng.uniform(0.2, 6.0), self.start)

    def is_full(self, gid: Gid) -> bool:
        """Return whether the entity's inbox is at its limit."""
        return self.process is not None and self.process.executor.gateway.ledger.is_full(gid)

    # --- this host's view of its peers

    def sees_offline(self, name: HostId) -> bool:
        """Return whether `fleettrio list` would show that host as offline."""
        return self.process is not None and self.process.executor.gateway.roster.is_offline(name, self.clock.now().wall)

    def knows_epoch(self, name: HostId, epoch: int) -> bool:
        """Return whether `epoch` is the latest epoch received from that host."""
        known = self.process.executor.gateway.roster.peers.get(name) if self.process else None
        return known is not None and known.epoch == epoch

    def settings(self) -> tuple[Settings, RestoredState]:
        """Build the arguments that the daemon passes to `Gateway` at start-up."""
        now = self.clock.now().wall
        contents = load_contents(self.disk, now)
        known = {e.gid: e for e in (*self.entities, *contents.entities)}
        settings = Settings(
            me=GatewayIdentity(self.name, FLEET, self.gateway_gid, human_of(FLEET, self.name), key_gen=1),
            fleet=self.fleet,
            version="1",
            standalone=False,
            epoch=max(int(contents.settings.get("epoch", "0")) + 1, now),
            trace_id=TraceId(TRACE),
            store_created_at=contents.created_at,
            is_restored="restored" in contents.settings,
            limits=self.limits,
            highest_wall=WallMs(int(contents.settings.get("highest-wall", "0"))),
            coordinator=self.coordinator,
            profiles=self.profiles,
            paused=contents.settings.get(pause.SETTING, ""),
            receipt_delay_s=RECEIPT_DELAY_S,
            refused_copies=stored_copies(contents.settings),
            budgets=contents.settings.get(budgets.SETTING, ""),
            requires_encryption=self.requires_encryption,
        )
        derived = {
            "entities": tuple(known.values()),
            "remote_entities": contents.peer_entities,
            "seq": contents.next_seq - 1,
        }
        stored = {name: getattr(contents, name) for name in RestoredState.__struct_fields__ if name not in derived}
        return settings, RestoredState(**derived, **stored)
