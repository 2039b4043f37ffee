"""In-memory hosts that run a real gateway core, with real signatures, but no I/O.

A `Host` executes its core's actions in the simplest way: rows go into dictionaries, store reads complete immediately,
and publishes collect in `out` until a test or `World` routes them. `summarise()` turns a list of actions into one short
string each, for tests to compare.
"""

import itertools
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from fleettrio._accel import leaf_of
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.deduplication import known_leaf
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.calls import Accepted, AttachedAs, Offered, PongReceived, WaitResult, without_commit
from fleettrio.core.model.drift import Drift
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of
from fleettrio.core.model.notices import request_of
from fleettrio.core.model.rows import (
    Claim,
    Entity,
    InboxRow,
    InboxState,
    JournalRow,
    Peer,
    PeerEntity,
    ScheduledJob,
    SentRow,
    SentState,
    Spawnable,
    SpawnRow,
)
from fleettrio.core.model.settings import CoordinatorSettings, InboxLimits, RestoredState, Settings
from fleettrio.core.model.topology import ControlQueue, InboxQueue, QueueOwner, RosterQueue
from fleettrio.core.receipts.refused_copies import stored_copies
from fleettrio.core.state.ledger import queue_owner
from fleettrio.ids import BRIDGE_EPOCH, FleetId, Gid, HostId, MsgId, Now, Seconds, Tag, TraceId, WallMs
from fleettrio.wire.bodies import Outcome
from fleettrio.wire.envelope import Envelope, Kind, encode_envelope
from fleettrio.wire.fleet import ALL_GRANTS, DEFAULT_GRANTS, Fleet, FleetHost, HostKey
from fleettrio.wire.gids import GATEWAY_SALT, HUMAN_SALT, derive_gid, new_msg_id
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.kinds import NEVER_PLAIN
from fleettrio.wire.sealing import Opener
from fleettrio.wire.signing import Duplicate, Parsed, Refusal, Signer, Verifier, parse_delivery
from tests.support.write_order import check_write_order

FLEET = FleetId("test")
TRACE = TraceId("4bf92f3577b34da6a3ce929d0e0e4736")
START = WallMs(1_800_000_000_000)
STORE_CREATED_AT = WallMs(START - 86_400_000)
FULL = "disk full"
Key = tuple[MsgId, Gid]


class Clock:
    """A manual wall clock and monotonic clock. `advance` moves both; `shift_wall` moves only the wall clock."""

    def __init__(self) -> None:
        self.wall, self.mono = int(START), 1_000.0

    @property
    def now(self) -> Now:
        return Now(WallMs(self.wall), Seconds(self.mono))

    def advance(self, seconds: float) -> None:
        self.wall += round(seconds * 1000)
        self.mono += seconds

    def shift_wall(self, seconds: float) -> None:
        self.wall += round(seconds * 1000)


def fleet_of(
    names: Iterable[str],
    *,
    reporters: Iterable[str] = (),
    revoked: Iterable[str] = (),
    rev: int = 1,
    grants: Mapping[str, Iterable[str]] | None = None,
) -> Fleet:
    """Build a fleet of hosts that trust each other. `grants` adds grants per host."""
    hosts = {}
    for name in names:
        key = HostKey(HostId(name), 1, Signer(FLEET, HostId(name), 1, seed_of(name)).public_key)
        granted = (ALL_GRANTS if name in reporters else DEFAULT_GRANTS) | frozenset((grants or {}).get(name, ()))
        hosts[HostId(name)] = FleetHost(HostId(name), (key,), granted)
    gone = frozenset((HostId(name), 1) for name in revoked)
    return Fleet(FLEET, rev, WallMs(0), hosts, gone, bytes(32))


def seed_of(name: str) -> bytes:
    return name.encode().ljust(32, b"\0")


def salt_of(name: str) -> bytes:
    return {"human": HUMAN_SALT}.get(name, name.encode().ljust(16, b"\2"))


def gid_of(name: str, host: str) -> Gid:
    return derive_gid(FLEET, host, salt_of(name))


def agent(name: str, host: str, **changes: object) -> Entity:
    """Build an agent, which uses push delivery unless `takes` is overridden."""
    entity = Entity(gid=gid_of(name, host), name=name, salt=salt_of(name), takes="push", transport="tmux", target="%1")
    if changes.get("takes") == "pull":  # pull clients have no pane by default
        changes = {"target": "", **changes}
    return msgspec.structs.replace(entity, **changes)


def operator_entity(host: str) -> Entity:
    return Entity(gid=human_of(FLEET, HostId(host)), name="human", salt=HUMAN_SALT)


class Host:
    """A gateway core with an in-memory store."""

    sealed_kinds = NEVER_PLAIN

    def __init__(
        self,
        name: str,
        clock: Clock,
        fleet: Fleet,
        entities: Sequence[Entity] = (),
        *,
        limits: InboxLimits | None = None,
        store_created_at: WallMs = STORE_CREATED_AT,
        standalone: bool = False,
        profiles: Sequence[Spawnable] = (),
        notify_on: Sequence[str] = (),
        bridged: Iterable[str] = (),
    ) -> None:
        self.bridged = frozenset(bridged) - {name}
        self.name, self.clock, self.fleet = HostId(name), clock, fleet
        self.signer = Signer(FLEET, self.name, 1, seed_of(name))
        self.verifier = Verifier(fleet)
        self.verifier.opener = Opener([seed_of(name)])
        self.limits, self.store_created_at, self.standalone = limits or InboxLimits(), store_created_at, standalone
        self.coordinator: CoordinatorSettings | None = None
        self.notify_on, self.notified = tuple(notify_on), list[do.Notify]()
        self.profiles, self.spawns = tuple(profiles), dict[Gid, SpawnRow]()
        self.entities: dict[Gid, Entity] = {e.gid: e for e in (operator_entity(name), *entities)}
        self.ledger: dict[Key, InboxRow] = {}
        self.bodies: dict[Key, bytes] = {}
        self.outbox: dict[Key, SentRow] = {}
        self.peers: dict[HostId, Peer] = {}
        self.remote_entities: dict[Gid, PeerEntity] = {}
        self.settings: dict[str, str] = {}
        self.claims: dict[str, Claim] = {}
        self.jobs: dict[str, ScheduledJob] = {}
        self.resend_bodies: dict[Key, bytes] = {}
        self.sent_texts: dict[MsgId, bytes] = {}
        self.keys: dict[tuple[Gid, str], tuple[MsgId, ...]] = {}
        self.journal: list[do.AppendJournal] = []
        self.out: list[do.Publish] = []
        self.coordinator_out: list[do.Publish] = []
        """Pending publishes for the coordinator's broker."""
        self.injected: list[Key] = []
        self.steers: list[do.Steer] = []
        self.drift_checks: list[do.CheckDrift] = []
        self.deliveries: list[do.Reserve | do.Inject] = []
        """Actions dispatched to the agents' delivery workers."""
        self.results: dict[int, object] = {}
        self.resolved: Counter[int] = Counter()
        self.store_broken = self.requires_encryption = False
        self._calls = itertools.count(1)
        self._tags = itertools.count(1)
        self._entropy = itertools.count(1)
        self.epoch = 0
        self.allows_steering, self.tells_of_rights = True, False
        self.is_behind_link = self.is_owner = False
        self.start()

    # --- process life cycle

    def start(self) -> list[do.Action]:
        """Start or restart the daemon on the same store. Any state that the core did not store is lost."""
        me = GatewayIdentity(
            self.name, FLEET, derive_gid(FLEET, self.name, GATEWAY_SALT), human_of(FLEET, self.name), 1
        )
        self.epoch = max(self.epoch + 1, self.clock.wall)
        settings = Settings(
            me=me,
            fleet=self.fleet,
            version="1",
            standalone=self.standalone,
            epoch=self.epoch,
            trace_id=TRACE,
            store_created_at=self.store_created_at,
            is_restored="restored" in self.settings,
            highest_wall=WallMs(int(self.settings.get("highest-wall", "0"))),
            paused=self.settings.get("paused", ""),
            refused_copies=stored_copies(self.settings),
            pool_standings=self.settings.get("pool-standings", ""),
            delegates=self.settings.get("delegates", ""),
            activity=self.settings.get("activity", ""),
            inactive_agents=self.settings.get("inactive-agents", ""),
            budgets=self.settings.get("budgets", ""),
            requires_encryption=self.requires_encryption,
            allows_steering=self.allows_steering,
            known_rights=self.settings.get(f"rights:{FLEET}", "") if self.tells_of_rights else None,
            limits=self.limits,
            bridged=self.bridged,
            is_behind_link=self.is_behind_link,
            is_owner=self.is_owner,
            profiles=self.profiles,
            coordinator=self.coordinator,
            notify_on=self.notify_on,
            operator_seen_at=WallMs(int(self.settings.get("person-seen", "0"))),
        )
        rows = [r for r in self.ledger.values() if r.state.is_open or not r.notified or _is_unanswered(r)]
        restored = RestoredState(
            entities=tuple(self.entities.values()),
            inbox=tuple(rows),
            delivered=tuple(self._last_delivered()),
            unmarked_replies=tuple(filter(self._is_unmarked_reply, self.ledger.values())),
            sent=tuple(self.outbox.values()),
            peers=tuple(self.peers.values()),
            remote_entities=tuple(self.remote_entities.values()),
            spawns=tuple(self.spawns.values()),
            claims=tuple(self.claims.values()),
            jobs=tuple(self.jobs.values()),
            resend_bodies=self.resend_bodies,
            unreported=tuple(self._unreported_failures()),
            seq=max((r.seq for r in self.ledger.values()), default=0),
        )
        self.out, self.deliveries, self.results = [], [], {}
        self.gateway = Gateway(settings, restored)
        return self.perform(self.gateway.start(self.clock.now))

    def _is_unmarked_reply(self, row: InboxRow) -> bool:
        request = self.outbox.get((row.re, row.sender)) if row.kind == Kind.REPLY else None
        return request is not None and request.wants_reply and not request.answered_by

    def open(self) -> list[do.Action]:
        return self.run(ev.SessionOpened(1))

    def _last_delivered(self) -> list[InboxRow]:
        """Return the last two messages delivered to each entity, as the real store does."""
        rows = sorted((r for r in self.ledger.values() if r.state in _DELIVERED), key=lambda r: (r.at, r.seq))
        return [row for gid in self.entities for row in [r for r in rows if r.gid == gid][-2:]]

    def _unreported_failures(self) -> list[SentRow]:
        """Return the failed sends not yet reported to their senders, as the real store does."""
        until = {gid: int(self.settings.get(f"failures-told.{gid}", "0")) for gid in self.entities}
        failed = [r for r in self.outbox.values() if r.state in (SentState.FAILED, SentState.EXPIRED)]
        return [row for row in failed if row.at > until.get(row.sender, 0)]

    # --- events and actions

    def run(self, *events: ev.Event) -> list[do.Action]:
        """Process the events as one batch, and return its actions followed by those of any follow-up events."""
        actions: list[do.Action] = []
        for event in events:
            actions += self.gateway.decide(event, self.clock.now)
        return self.perform(self.gateway.settle(actions, self.clock.now))

    def expire(self) -> list[do.Action]:
        return self.perform(self.gateway.expire(self.clock.now))

    def wait(self, seconds: float) -> list[do.Action]:
        """Advance the clock, firing each timer at its deadline."""
        end, actions = self.clock.mono + seconds, []
        while (due := self.gateway.next_deadline()) is not None and due <= end:
            self.clock.advance(max(0.0, due - self.clock.mono))
            actions += self.expire()
        self.clock.advance(end - self.clock.mono)
        return actions

    def perform(self, actions: Sequence[do.Action]) -> list[do.Action]:  # noqa: C901 - one case per action
        records = [a for a in actions if isinstance(a, _RECORDED)]
        assert [a for a in actions if isinstance(a, _RECORDED)] == list(actions[: len(records)]), "store actions first"
        check_write_order(records)
        if self.store_broken and records:
            return [*actions, *self._not_recorded(actions)]
        for record in records:
            self._record(record)
        follow: list[ev.Event] = []
        for action in actions[len(records) :]:
            match action:
                case do.Publish():
                    self.out.append(action)
                    self.sent_texts.update((row.msg_id, action.body) for row in action.sent)
                case do.AtCoordinator(do.Publish() as publish):
                    self.coordinator_out.append(publish)
                case do.Reserve() | do.Inject():
                    self.deliveries.append(action)
                    if isinstance(action, do.Inject):
                        self.injected.append((action.row.msg_id, action.row.gid))
                case do.Steer():
                    self.steers.append(action)
                case do.CheckDrift():
                    self.drift_checks.append(action)
                case do.Resolve(call, result):
                    self.results[call] = result
                    self.resolved[call] += 1
                case do.Fail():
                    self.results[action.call] = action
                    self.resolved[action.call] += 1
                case do.Notify():
                    self.notified.append(action)
                case do.LoadTrace(ask, trace_id):
                    follow.append(self._trace_read(ask, trace_id))
                case do.Load(ask, body_of=row) if row:
                    follow.append(ev.Loaded(ask, (), (), body=self.sent_texts.get(row.msg_id)))
                case do.Load(ask, inbox, sent, traces):
                    rows = tuple(self.ledger.get(k) for k in inbox)
                    follow.append(
                        ev.Loaded(ask, rows, tuple(self.outbox.get(k) for k in sent), self._replies(inbox, traces))
                    )
        return [*actions, *(self.run(*follow) if follow else [])]

    def _replies(self, keys, traces):
        rows = [r for r in self.outbox.values() if r.kind == Kind.REPLY and (r.re, r.sender) in keys]
        return tuple((row, self.sent_texts.get(row.msg_id)) for row in rows if row.trace_id in traces)

    def _trace_read(self, ask: int, trace_id: TraceId) -> ev.TraceRead:
        """Read a trace from the store. The journal has only the explicit `AppendJournal` entries."""
        inbox = tuple(row for row in self.ledger.values() if row.trace_id == trace_id)
        sent = tuple(row for row in self.outbox.values() if row.trace_id == trace_id)
        steps = tuple(
            JournalRow(self.clock.now.wall, n.what, n.msg_id, n.gid, n.trace_id, n.peer, n.reason, n.detail, 0)
            for n in self.journal
            if n.trace_id == trace_id
        )
        return ev.TraceRead(ask, inbox, sent, steps)

    def _not_recorded(self, actions: Sequence[do.Action]) -> list[do.Action]:
        records = [a for a in actions if isinstance(a, _RECORDED)]
        self.perform([*filter(None, map(without_commit, actions))])
        calls = tuple(a.call for a in actions if isinstance(a, do.Resolve | do.Fail) and not without_commit(a))
        failed = ev.StoreFailed(FULL, tuple(reversed(records)), calls)
        return self.run(failed, *(event for action in actions for event in _skipped_events(action)))

    def _record(self, action: do.Action) -> None:  # noqa: C901 - one case per action
        match action:
            case do.StoreMessage(row=row, body=body):
                self.ledger[row.msg_id, row.gid], self.bodies[row.msg_id, row.gid] = row, body
            case do.RecordInbox(row=row):
                self.ledger[row.msg_id, row.gid] = row
            case do.RecordSent(row=sent, before=before):
                if before and before.gid != sent.gid:
                    del self.outbox[before.key]
                self.outbox[sent.msg_id, sent.gid] = sent
            case do.KeepBody(msg_id, gid, body):
                self.resend_bodies[msg_id, gid] = body
            case do.DropBody(msg_id, gid):
                self.resend_bodies.pop((msg_id, gid), None)
            case do.RecordKey(key, sender, ids):
                self.keys[sender, key] = ids
            case do.RecordEntity(entity):
                self.entities[entity.gid] = entity
            case do.DropEntity(gid):
                self.entities.pop(gid, None)
            case do.RecordSpawn(row=spawn):
                self.spawns[spawn.spawn_id] = spawn
            case do.RecordClaim(claim):
                self.claims[claim.key] = claim
            case do.RecordJob(job):
                self.jobs[job.id] = job
            case do.DropJob(job):
                self.jobs.pop(job.id, None)
            case do.RecordPeer(peer):
                self.peers[peer.host] = peer
            case do.RecordPeerEntities(host, entities, replace):
                if replace:
                    self.remote_entities = {g: e for g, e in self.remote_entities.items() if e.host != host}
                self.remote_entities.update((e.gid, e) for e in entities)
            case do.ForgetPeer(host):
                self.peers.pop(host, None)
                self.remote_entities = {g: e for g, e in self.remote_entities.items() if e.host != host}
            case do.RecordSetting(key, value):
                self.settings[key] = value
                self.epoch = int(self.settings.get("epoch", self.epoch))
            case do.AppendJournal():
                self.journal.append(action)

    # --- client requests

    def call(self) -> int:
        return next(self._calls)

    def gid(self, name: str) -> Gid:
        return gid_of(name, self.name)

    def new_id(self) -> MsgId:
        return new_msg_id(self.clock.wall, next(self._entropy).to_bytes(6, "big") + self.name.encode().ljust(4)[:4])

    def send(self, *to: str, body: bytes | None = None, sender: str = "human", **fields: object) -> MsgId:
        """Send a message and return the msgId for the first recipient. The outcome is in `results` and `outbox`.

        An agent's default body is unique, because repeating a body would trigger the loop guard.
        """
        ids = tuple(self.new_id() for _ in (to[:1] if fields.get("any") else to))
        if body is None:
            body = b"do it" if sender == "human" else f"do it {ids[0]}".encode()
        request = ask.SendRequested(
            call=self.call(), sender=self.gid(sender), to=to, body=body, msg_ids=ids, trace_id=TRACE
        )
        self.last = self.run(msgspec.structs.replace(request, **fields))
        return ids[0]

    def broadcast(self, group: str = "all", *, body: bytes = b"hear", sender: str = "human", **fields: object) -> MsgId:
        """Broadcast a message and return its msgId. The outcome is in `results` and, per member, in `outbox`."""
        request = ask.BroadcastRequested(
            call=self.call(),
            sender=self.gid(sender),
            group=group,
            body=body,
            msg_id=self.new_id(),
            trace_id=TRACE,
        )
        request = msgspec.structs.replace(request, **fields)
        self.last = self.run(request)
        return request.msg_id

    def reply(self, original: MsgId, sender: str, body: bytes = b"done", **fields: object) -> MsgId:
        row = self.row(original, sender)
        request = ask.ReplyRequested(
            call=self.call(), sender=self.gid(sender), original=row, body=body, msg_id=self.new_id()
        )
        self.last = self.run(msgspec.structs.replace(request, **fields))
        return request.msg_id

    def pull(self, name: str, session: str = "s", *, wait: bool = False, sender: Gid | None = None) -> object:
        """Pull messages and return the result, or None if the call is still waiting."""
        call = self.last_call = self.call()
        self.last = self.run(ask.PullRequested(call, session, self.gid(name), 50, wait, sender))
        return self.results.get(call)

    def confirm(self, cursor: int, session: str = "s") -> list[do.Action]:
        return self.run(ask.Confirmed(self.call(), session, cursor))

    def drain(self, name: str) -> list[MsgId]:
        """Pull and acknowledge messages, and return their ids."""
        offered = self.pull(name)
        assert isinstance(offered, Offered)
        self.confirm(offered.cursor)
        return [msg_id for msg_id, _ in offered.keys]

    def await_answer(self, msg_id: MsgId, sender: str = "human", until: str = "answer") -> int:
        rows = tuple(r for r in self.outbox.values() if r.msg_id == msg_id)
        call = self.call()
        self.last = self.run(ask.WaitRequested(call, "s", self.gid(sender), rows, until))
        return call

    def cancel(self, msg_id: MsgId) -> list[do.Action]:
        return self.run(ask.CancelRequested(self.call(), self.sent(msg_id)))

    # --- transport events

    def ready(self, msg_id: MsgId, name: str, drift: Drift | None = None) -> list[do.Action]:
        """Report that the agent is ready for the message to be written. Only a `now` message finds it busy."""
        gid = self.gid(name)
        entity, row = self.gateway.roster.entities.get(gid), self.gateway.ledger.get((msg_id, gid))
        is_busy = bool(entity and row and entity.status == "working" and row.when == "now")
        return self.run(ev.AgentReserved(gid, msg_id, drift, is_busy))

    def finish_drift_check(self, drift: Drift | None = None) -> list[do.Action]:
        """Complete the oldest pending drift check, with the same result for all its messages."""
        check = self.drift_checks.pop(0)
        return self.run(ev.DriftChecked(check.gid, tuple(((row.msg_id, row.gid), drift) for row in check.rows)))

    def finish_write(self, msg_id: MsgId, name: str, outcome: str = "submitted", detail: str = "") -> list[do.Action]:
        """Report the outcome of writing the message to the agent."""
        return self.run(ev.Injected(self.gid(name), msg_id, outcome, "tmux", detail))

    def inject(self, msg_id: MsgId, name: str) -> list[do.Action]:
        """Run a successful push delivery: the readiness check, then the write."""
        self.ready(msg_id, name)
        return self.finish_write(msg_id, name)

    # --- inspection

    def row(self, msg_id: MsgId, name: str) -> InboxRow:
        return self.ledger[msg_id, self.gid(name)]

    def state(self, msg_id: MsgId, name: str) -> str:
        """Return the state of a received message as `state` or `state(reason)`."""
        row = self.row(msg_id, name)
        return f"{row.state}({row.reason})" if row.reason else str(row.state)

    def sent(self, msg_id: MsgId) -> SentRow:
        return next(r for r in self.outbox.values() if r.msg_id == msg_id)

    def sent_state(self, msg_id: MsgId) -> str:
        """Return the state of a sent message as `state` or `state(reason)`."""
        row = self.gateway.outbox.get((msg_id, self.sent(msg_id).gid)) or self.sent(msg_id)
        return f"{row.state}({row.reason})" if row.reason else str(row.state)

    # --- the broker

    def pop_publishes(self) -> list[do.Publish]:
        """Remove and return the pending publishes."""
        out, self.out = self.out, []
        return out

    def write_publish(self, publish: do.Publish) -> list[do.Action]:
        """Store a publish's rows and report it written to the socket, as the real publisher does."""
        for row in publish.sent:
            self._record(do.RecordSent(row))
        if publish.key_record:
            self._record(publish.key_record)
        return self.run(ev.PublishWritten((publish.id,)))

    def spool(self, result: str = "confirmed") -> list[Parsed]:
        """Give every pending publish to a bridged host this result, and return the signed messages."""
        parcels = []
        while publish := next((publish for publish in self.out if publish.bridge_to), None):
            self.out.remove(publish)
            for row in publish.sent:
                self._record(do.RecordSent(row))
            parcels.append(self.signed(publish))
            self.run(ev.Spooled(publish.id, result))
        return parcels

    def settle_publish(self, publish: do.Publish, result: str = "confirmed") -> list[do.Action]:
        """Report the broker's result for a publish."""
        return self.run(ev.PublishSettled(publish.id, result, ""))

    def signed(self, publish: do.Publish) -> Parsed:
        """Sign a publish and return it as a recipient would parse it."""
        envelope = publish.envelope
        if not envelope.msg_id:
            envelope = msgspec.structs.replace(envelope, msg_id=self.new_id())
        if envelope.kind in self.sealed_kinds and (readers := self.gateway.encryption.readers(publish)) is not None:
            return self.seal(envelope, publish.body, readers)
        return self.sign(envelope, publish.body, publish.sent[0].header if publish.sent else None)

    def seal(self, envelope, body, readers):
        inner = encode_envelope(envelope)
        header, sealed = self.signer.sealer.seal(envelope, inner, body, leaf_of(inner, body), readers, 0.0)
        return self.sign(envelope, sealed, header)

    def sign(self, envelope: Envelope, body: bytes, header: bytes | None = None) -> Parsed:
        header = header or encode_envelope(envelope)
        ((sig, proof),) = self.signer.sign([(header, body)])
        parsed = parse_delivery(RawHeaders(fleet=header, sig=sig, proof=proof or None), body, body_limit=2**18)
        assert isinstance(parsed, Parsed)
        return parsed

    def owner(self, envelope: Envelope) -> QueueOwner | None:
        """Return the queue of this host that the envelope is routed to, if any."""
        if envelope.to.startswith("roster."):
            return RosterQueue(self.name)
        if envelope.to == self.name:
            return ControlQueue(self.name)
        if envelope.kind == Kind.REPLY and envelope.to == self.gateway.settings.me.gid:
            return InboxQueue(Gid(envelope.to))
        entity = self.gateway.roster.entities.get(Gid(envelope.to))
        return queue_owner(entity) if entity else None

    def owners(self, envelope: Envelope) -> list[QueueOwner]:
        """Return all queues of this host that the envelope is routed to. A broadcast can match several."""
        if envelope.to.startswith("broadcast."):
            inboxes = [queue_owner(entity) for entity in self.gateway.roster.entities.values()]
            return [inbox for inbox in inboxes if inbox.takes(envelope.to)]
        owner = self.owner(envelope)
        return [owner] if owner else []

    def arrival(self, parsed: Parsed, owner: QueueOwner | None = None) -> ev.Event:
        """Verify a delivery as the real consumer does, and return the resulting event."""
        owner = owner or self.owner(parsed.envelope)
        assert owner is not None, f"{self.name} has no queue for {parsed.envelope.to}"
        is_control = self.gateway.is_control_request(parsed.envelope.kind)
        gid = owner.gid if isinstance(owner, InboxQueue) else self.gateway.settings.me.gid if is_control else None
        known = self.ledger.get((parsed.envelope.msg_id, gid)) if gid else None
        tag = Tag(BRIDGE_EPOCH if parsed.envelope.host in self.bridged else 1, 1, next(self._tags))
        leaf = None if known is None else known_leaf(known, parsed.envelope.host, parsed.message_leaf)
        (verified,) = self.verifier.judge([parsed], [owner], [leaf], self.clock.now.wall)
        if isinstance(verified, Duplicate):
            return ev.DuplicateArrived(tag, (parsed.envelope.msg_id, gid) if gid and is_control else None)
        if isinstance(verified, Refusal):
            return ev.RefusedArrival(tag, owner, verified)
        return ev.Arrived(tag, owner, verified, known)

    def receive(self, parsed: Parsed, owner: QueueOwner | None = None) -> list[do.Action]:
        """Process one delivery from the broker."""
        return self.run(self.arrival(parsed, owner))

    def trust(self, fleet: Fleet) -> list[do.Action]:
        self.fleet = fleet
        self.verifier.set_fleet(fleet)
        return self.run(ev.TrustChanged(fleet))


def _is_unanswered(row: InboxRow) -> bool:
    may_be_injected = row.state in (InboxState.INJECTED, InboxState.UNCONFIRMED)
    return may_be_injected and row.wants_reply and (not row.answer or bool(row.pending))


def _skipped_events(action: do.Action) -> list[ev.Event]:
    """Return the events that the core gets for a side effect that was skipped because its batch was not stored."""
    match action:
        case do.Publish() if action.bridge_to:
            return [ev.Spooled(action.id, "store", FULL)]
        case do.Publish():
            return [ev.PublishNotWritten(action.id, "store", FULL)]
        case do.AtCoordinator(do.Publish(id=publish_id)):
            return [ev.FromCoordinator(ev.PublishNotWritten(publish_id, "store", FULL))]
        case do.Load(ask):
            return [ev.LoadFailed(ask, FULL)]
        case do.Reserve(row):
            return [ev.AgentNotReady(row.gid, row.msg_id, FULL, "idle")]
        case do.CheckDrift(gid, rows):
            return [ev.DriftChecked(gid, tuple(((row.msg_id, row.gid), None) for row in rows))]
    return []


class World:
    """Hosts that share a clock and a simulated broker, and trust each other."""

    def __init__(self, *names: str, reporters: Iterable[str] = (), **options: object) -> None:
        self.clock = Clock()
        self.fleet = fleet_of(names, reporters=reporters)
        agents = {
            "alpha": (agent("lead", "alpha", takes="pull", transport="pull"),),
            "beta": (agent("worker", "beta"),),
        }
        self.hosts = [Host(n, self.clock, self.fleet, agents.get(n, ()), **options) for n in names]  # type: ignore[arg-type]

    def open(self) -> None:
        """Connect every host and exchange presence until all know each other."""
        for host in self.hosts:
            host.open()
        self.settle()
        for host in self.hosts:
            host.run(ev.HeartbeatDue())
        self.settle()
        for host in self.hosts:
            host.wait(0)
        self.clock.advance(4)
        for host in self.hosts:
            host.expire()
        self.settle()

    def settle(self) -> None:
        """Route publishes until none are pending."""
        while any(host.out for host in self.hosts):
            for host in self.hosts:
                for publish in host.pop_publishes():
                    self.route(host, publish)

    def route(self, sender: Host, publish: do.Publish) -> None:
        """Write and confirm a publish, then deliver it to every matching queue."""
        sender.write_publish(publish)
        parsed = sender.signed(publish)
        targets = [(host, owner) for host in self.hosts for owner in host.owners(parsed.envelope)]
        sender.settle_publish(publish, "confirmed" if targets or not publish.mandatory else "unroutable")
        for host, owner in targets:
            if host.gateway.link.is_open:
                host.receive(parsed, owner)


def pair(**options: object) -> tuple[World, Host, Host]:
    """Return a connected world with hosts alpha (pull client `lead`) and beta (push agent `worker`)."""
    world = World("alpha", "beta", **options)  # type: ignore[arg-type]
    world.open()
    alpha, beta = world.hosts
    alpha.pop_publishes()
    beta.pop_publishes()
    return world, alpha, beta


# --- action summaries


def summarise(actions: Iterable[do.Action]) -> list[str]:
    """Summarise each action as a string, omitting outcome notices and the high-water marks in the settings."""
    omitted = ("setting highest-wall", "setting failures-told", "setting opens", "setting coordinator-opens")
    kept = (action for action in actions if not _is_outcome_notice(action))
    return [summary for summary in map(_summary, kept) if not summary.startswith(omitted)]


def _is_outcome_notice(action: do.Action) -> bool:
    if not isinstance(action, do.StoreMessage | do.RecordInbox):
        return False
    return request_of(action.row, gateway_of(FLEET, action.row.from_host)) is not None


def _state(row: InboxRow | SentRow) -> str:
    return f"{row.state}({row.reason})" if row.reason else str(row.state)


def _summary(action: do.Action) -> str:  # noqa: C901 - one case per action
    match action:
        case do.StoreMessage(row=row):
            return f"commit {_state(row)}" + (" repeat" if row.repeat else "")
        case do.RecordInbox(row=row):
            return f"record {_state(row)}" + (" repeat" if row.repeat else "") + ("" if row.notified else " owed")
        case do.RecordSent(row=sent):
            return (
                f"sent {_state(sent)}"
                + (" recalling" if sent.recalling else "")
                + (" answered" if sent.answered_by else "")
            )
        case do.RecordKey():
            return "key"
        case do.RecordEntity(entity):
            return f"agent {entity.name} {entity.status}"
        case do.DropEntity():
            return "drop agent"
        case do.RecordSpawn(row=spawn):
            return f"spawn {spawn.state}" + (f"({spawn.reason})" if spawn.reason else "")
        case do.RecordClaim(claim):
            return f"claim {claim.key}" + ("" if claim.holder else " free")
        case do.RecordPeer(peer):
            return f"peer {peer.host}"
        case do.RecordPeerEntities(host, entities, replace):
            return f"entities {host} {' '.join(sorted(e.name for e in entities))}" + (" whole" if replace else "")
        case do.ForgetPeer(host):
            return f"forget {host}"
        case do.RecordSetting(key):
            return f"setting {key.partition('.')[0]}"
        case do.AppendJournal():
            return f"note {action.what} {action.reason}"
        case do.Ack() | do.Reject():
            return type(action).__name__.lower()
        case do.Publish():
            return _publish_summary(action)
        case do.AtCoordinator(inner):
            return f"coordinator: {_summary(inner)}"
        case do.OpenInbox():
            return "open inbox"
        case do.CloseInbox():
            return "close inbox"
        case do.PauseInbox():
            return "pause inbox"
        case do.WatchEntity(entity, present):
            return f"watch {entity.name}" if present else f"unwatch {entity.name}"
        case do.Resolve(_, result):
            return f"resolve {_result_summary(result)}".rstrip()
        case do.Fail():
            return f"fail {action.code} {action.reason}"
        case do.Notify():
            return f"notify {action.what}: {action.text}"
        case _:
            return type(action).__name__.lower()


def _publish_summary(action: do.Publish) -> str:
    envelope = action.envelope
    summary = f"publish {envelope.kind}"
    if envelope.kind == Kind.OUTCOME:
        outcomes = [f.state + (f"({f.reason})" if f.reason else "") for f in Outcome.from_bytes(action.body).fates]
        return f"{summary} {envelope.to} {' '.join(outcomes)}"
    if envelope.kind == Kind.PRESENCE:
        return f"{summary} {'gateway' if envelope.to.endswith('_gateway') else 'agent'}"
    return summary if action.sent else f"{summary} {envelope.to}"


def _result_summary(result: object) -> str:
    match result:
        case Accepted(rows):
            return " ".join(_state(row) for row in rows)
        case Offered(keys):
            return f"offered {len(keys)}"
        case WaitResult(rows, answers):
            return f"over {' '.join(_state(row) for row in rows)} answers {len(answers)}"
        case PongReceived():
            return "pong" + (f" refused {result.refused}" if result.refused else "")
        case AttachedAs(entity):
            return f"attached {entity.name} {entity.status}"
        case _:
            return ""


_DELIVERED = (InboxState.INJECTED, InboxState.DRAINED, InboxState.OFFERED)
_RECORDED = tuple(do.STORE_ACTION_TYPES)
WAITING = InboxState.WAITING
