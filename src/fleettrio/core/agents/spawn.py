"""Serve SPAWN requests: admit the request, launch the agent and report when it is ready.

    (nothing) ──SPAWN──► starting ──ready──► ready ──STOP──► stopping ──► ended
                            ├──── not ready, crash ──────────────────────► ended
                            └──── STOP ───────────────────► stopping

Rules:
1. The `starting` row is stored before the request is acknowledged and before anything is launched. No slow work delays
   the acknowledgement.
2. The spawn id is the new agent's gid. Its salt ties it to this host, and it is never reused: a request with a known
   spawn id is answered from the stored row, and one with the gid of any other entity is refused.
3. The agent accepts no messages until it is ready. Its inbox is then opened at the broker, the agent is announced, and
   only then does the requester get the `ready` receipt, so an initial prompt sent straight away can be routed.
4. An agent that the previous process left `starting` is either adopted, or ended and reported as `crashed-mid-spawn`.
   No agent is launched twice, unless the operator relaunches one whose program has ended.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from fleettrio.core.control.server import ControlServer
from fleettrio.core.fleet.presence import HeartbeatSender
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.trust import Trust
from fleettrio.core.model.actions import Action, DropEntity, Launch, OpenInbox, RecordEntity, RecordSpawn, WatchEntity
from fleettrio.core.model.delegates import ROLE, Delegations
from fleettrio.core.model.depth import MAX_DEPTH
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.events import Adopted, AgentSeen, Launched, ProfilesChanged, SpawnFailed, SpawnReady
from fleettrio.core.model.handlers import Handlers, Refused
from fleettrio.core.model.rows import AUTO, Conversation, Entity, InboxRow, InboxState, Spawnable, SpawnRow, SpawnState
from fleettrio.core.state.ledger import Ledger, queue_owner
from fleettrio.ids import Gid, HostId, Now
from fleettrio.wire.bodies import SpawnBody
from fleettrio.wire.envelope import Envelope, Kind
from fleettrio.wire.gids import derive_gid, is_name
from fleettrio.wire.selectors import name_advice
from fleettrio.wire.signing import VerifiedEnvelope

CRASHED = "crashed-mid-spawn"
OPERATOR_ONLY = "only the operator can use the built-in profile "
"""Precedes the profile's name in the detail of a refusal, which shares its reason code with a missing grant."""
_REASON_PREFIX = "spawn: "


class Admission:
    """Decides whether this host accepts a SPAWN request.

    Rules:
    1. A request names a profile, never a command. A remote requester needs a grant for that specific profile, unless it
       is an operator who manages this host. Nobody else may use a built-in profile, except a delegate.
    2. Each profile limits its number of agents. An agent whose program has exited does not count.
    3. Agents can spawn agents only below a hop depth of `MAX_DEPTH`. From there on an operator has to do it.
    4. Only a host that manages this one may choose the files of the worktree, since a client runs what they configure.
    """

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        profiles: Mapping[str, Spawnable],
        rows: Mapping[Gid, SpawnRow],
        trust: Trust,
        delegations: Delegations,
    ) -> None:
        self._delegations = delegations
        self._me = me
        self._roster = roster
        self._profiles = profiles
        self._rows = rows
        self._trust = trust

    def authorise(self, name: str, host: HostId, by: str, *, has_project: bool) -> None:
        """Raise `Refused` unless the entity `by` of `host` may spawn agents of this profile."""
        if delegation := self._delegations.by_gid.get(Gid(by)):
            if host != self._me.host or has_project or name not in delegation.profiles:
                raise Refused("not-authorised", f"profile {name} was not delegated")
            return
        profile, is_manager = self._profiles.get(name), self._trust.is_managed_by(host)
        if is_manager and by == human_of(self._me.fleet_id, host):
            return
        is_builtin = profile is not None and profile.is_builtin
        if not is_manager and (has_project or is_builtin):
            raise Refused("not-authorised", self._trust.lack_of(f"manage:{self._me.host}", host)[1])
        if is_builtin:
            raise Refused("not-authorised", OPERATOR_ONLY + name, builtin_advice(name, self._me.host, host))
        if host != self._me.host and f"spawn:{name}" not in self._trust.grants(host):
            raise Refused("not-authorised", f"{host} was not granted spawn:{name}"[:200])

    def check_project(self, name: str, host: HostId, by: str) -> None:
        """Raise `Refused` if a spawn would fail, so that its project is not sent in vain."""
        self.authorise(name, host, by, has_project=True)
        if name not in self._profiles:
            raise Refused("no-such-profile", unknown_profile_error(self._me.host, name, self._profiles))
        if problem := self.check_capacity(self._profiles[name]):
            raise Refused(*problem)

    def check(self, body: SpawnBody, envelope: Envelope) -> tuple[str, str] | None:
        """Return the reason code and error text if the agent cannot be started, otherwise None."""
        profile = self._profiles.get(body.profile)
        if profile is None:
            return "no-such-profile", unknown_profile_error(self._me.host, body.profile, self._profiles)
        if (envelope.depth or 0) >= MAX_DEPTH:
            return "depth", f"reached the limit of {MAX_DEPTH} agent-to-agent hops without operator input"
        if body.name and not is_name(body.name):
            return "name", f"invalid agent name {body.name!r}: use at most 32 characters from a-z, 0-9 and -"
        if body.name and self._roster.by_name(body.name):
            return "name", f"an agent named {body.name} already exists on {self._me.host}; {name_advice(body.name)}"
        if invalid := [group for group in body.groups if not is_name(group)]:
            return "group", f"invalid group name {invalid[0]!r}"
        return self.check_capacity(profile)

    def check_capacity(self, profile: Spawnable) -> tuple[str, str] | None:
        """Return the reason code and error text if no further agent of this profile may run, otherwise None."""
        if self._count_in_use(profile.name) >= profile.max_agents:
            return (
                "max",
                f"{self._me.host} is at its limit of {profile.max_agents} {profile.name} agents; stop one first",
            )
        return None

    def free_name(self, profile: str) -> str:
        """Return an unused agent name derived from the profile name."""
        number, name = 1, profile
        while self._roster.by_name(name):
            number += 1
            name = f"{profile[:27]}-{number}"
        return name

    def _count_in_use(self, profile: str) -> int:
        """Count the starting and running agents of a profile, excluding those whose program has exited."""
        return sum(
            row.profile == profile and row.state.is_in_use and not self._is_away(row.spawn_id)
            for row in self._rows.values()
        )

    def _is_away(self, gid: Gid) -> bool:
        entity = self._roster.entities.get(gid)
        return entity is not None and entity.status == "away"


def builtin_advice(name: str, host: HostId, requester: HostId) -> str:
    """Say how the operator lets the agents of `requester` start the client `name` on `host`."""
    keys = f'name = "{name}", command = ["{name}"], harness = "{name}" and roots = ["FOLDER"]'
    advice = f"to permit it, the operator adds a [[profile]] with {keys} to fleettrio.toml on {host}"
    if requester != host:
        advice += f", and runs `fleettrio host grant {requester} spawn:{name}@{host}` on the owner's host"
    return advice


def unknown_profile_error(host: HostId, wanted: str, available: Collection[str]) -> str:
    """Return the error text for a profile that does not exist on `host`."""
    return f"{host} has no profile or installed client {wanted!r} (available: {', '.join(available) or 'none'})"


class Spawns:
    """Handles SPAWN requests and tracks the agents that this host has launched."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        ledger: Ledger,
        presence: HeartbeatSender,
        control_server: ControlServer,
        trust: Trust,
        *,
        standalone: bool,
        on_profiles: Callable[[Now], list[Action]],
        set_depth: Callable[[Gid, int], None],
        seen: Callable[[AgentSeen, Now], list[Action]],
        profiles: Iterable[Spawnable],
        rows: dict[Gid, SpawnRow],
        delegations: Delegations,
    ) -> None:
        self.rows = rows
        self.delegations = delegations
        self.profiles = {profile.name: profile for profile in profiles}
        self._me = me
        self._roster = roster
        self._ledger = ledger
        self._presence = presence
        self._control_server = control_server
        self._standalone = standalone
        self.admission = Admission(me, roster, self.profiles, self.rows, trust, delegations)
        self._on_profiles = on_profiles
        self._set_depth = set_depth
        self._seen = seen
        self._unannounced: set[Gid] = set()
        """Ready agents whose inbox the broker has not confirmed yet."""
        control_server.register(Kind.SPAWN, self._on_request, self._resume_request)
        self.handlers: Handlers = {
            Launched: self._launched,
            SpawnReady: self._ready,
            SpawnFailed: self._failed,
            Adopted: self._adopted,
            ProfilesChanged: self._profiles_changed,
        }

    def _profiles_changed(self, event: ProfilesChanged, now: Now) -> list[Action]:
        self.profiles.clear()
        self.profiles.update((profile.name, profile) for profile in event.profiles)
        return self._on_profiles(now)

    # --- queries

    def active_row(self, gid: Gid) -> SpawnRow | None:
        """Return the spawn row of an agent, or None if it was not spawned here or has ended."""
        row = self.rows.get(gid)
        return row if row is not None and row.state.is_in_use else None

    def profile_of(self, gid: Gid) -> Spawnable | None:
        """Return an agent's profile, or None if it was not spawned or the profile has been removed."""
        row = self.rows.get(gid)
        return self.profiles.get(row.profile) if row else None

    def reply_mode(self, gid: Gid) -> str:
        """Return an agent's reply mode: its own setting, else that of its profile, else `auto`."""
        entity, profile = self._roster.entities.get(gid), self.profile_of(gid)
        return (entity.reply if entity else "") or (profile.reply if profile else AUTO)

    def is_spawner(self, gid: Gid, host: HostId, by: Gid) -> bool:
        """Return whether the entity `by` of `host` spawned an agent, or is the operator of the one that did."""
        row = self.rows.get(gid)
        return row is not None and row.host == host and by in (row.spawner, human_of(self._me.fleet_id, host))

    def needs_adoption(self, gid: Gid) -> bool:
        """Return whether the agent's process must be located after a restart before delivery can resume."""
        row = self.rows.get(gid)
        entity = self._roster.entities.get(gid)
        return row is not None and row.state is SpawnState.READY and entity is not None and entity.pid > 0

    # --- SPAWN

    def _on_request(self, message: VerifiedEnvelope, row: InboxRow, now: Now) -> list[Action]:
        envelope = message.envelope
        body = SpawnBody.from_bytes(message.body)
        spawn_id = Gid(envelope.spawn_id or "")
        if derive_gid(self._me.fleet_id, self._me.host, body.salt) != spawn_id:
            raise Refused("wrong-host", "the spawn id does not match the gid derived from its salt on this host")
        self.admission.authorise(body.profile, HostId(envelope.host), envelope.sender, has_project=bool(body.start))
        if known := self.rows.get(spawn_id):
            return self._answer_known(known, envelope, row, now)
        if self._roster.knows(spawn_id) or spawn_id in (self._me.gid, self._me.human):
            raise Refused("conflict", "the spawn id is the gid of another agent")
        if problem := self.admission.check(body, envelope):
            return self._control_server.finish(
                row, now, InboxState.FAILED, reason=_REASON_PREFIX + problem[0], detail=problem[1]
            )
        return self._begin(spawn_id, body, envelope, now)

    def _answer_known(self, known: SpawnRow, envelope: Envelope, row: InboxRow, now: Now) -> list[Action]:
        """Answer a new request for a known spawn id with the outcome of the first request."""
        if known.host != envelope.host:
            raise Refused("conflict", "the spawn id is the gid of another agent")
        match known.state:
            case SpawnState.STARTING:
                return []  # answered together with the first request
            case SpawnState.READY if known.spawn_id not in self._unannounced:
                return self._control_server.finish(row, now, InboxState.READY, detail=self._name_of(known.spawn_id))
            case SpawnState.READY:
                return []
        reason = known.reason or "recipient-gone"
        return self._control_server.finish(row, now, InboxState.FAILED, reason=reason, detail=known.detail)

    def _begin(self, spawn_id: Gid, body: SpawnBody, envelope: Envelope, now: Now) -> list[Action]:
        profile = self.profiles[body.profile]
        name, groups = body.name or self.admission.free_name(profile.name), (*profile.groups, *body.groups)
        spawn = SpawnRow(
            spawn_id=spawn_id,
            host=HostId(envelope.host),
            profile=profile.name,
            state=SpawnState.STARTING,
            trace_id=envelope.trace_id,
            depth=envelope.depth or 0,
            cwd=body.cwd,
            worktree=body.worktree or body.start is not None,
            at=now.wall,
            spawner=Gid(envelope.sender),
            name=name,
            groups=tuple(dict.fromkeys(groups)),
        )
        entity = Entity(
            gid=spawn_id,
            name=name,
            salt=body.salt,
            role=profile.role,
            takes="push",
            groups=spawn.groups,
            harness=profile.harness,
            status="starting",
            since=now.wall,
            transport=profile.transport,
            cwd=body.cwd,
            repo=body.start.project if body.start else "",
            wakes=True,
            fresh=profile.fresh,
            conversation=profile.conversation,
        )
        if spawn.spawner in self.delegations.by_gid:
            spawn = msgspec.structs.replace(spawn, groups=())
            entity = msgspec.structs.replace(entity, role=ROLE, groups=(), fresh=False, reply=AUTO)
        self.rows[spawn_id] = spawn
        if (permit := self.delegations.permit_of(spawn_id)) and permit.journal:
            entity = msgspec.structs.replace(entity, transport="stream", harness="acp", conversation=Conversation.EMPTY)
        self._roster.put_starting(entity)
        return [RecordSpawn(spawn), RecordEntity(entity), Launch(spawn, entity, start=body.start)]

    # --- launcher events

    def _launched(self, event: Launched, now: Now) -> list[Action]:
        if self.needs_adoption(event.spawn_id):  # relaunched; attaching it records its location
            return self._change(event.spawn_id, now, started=event.started)
        entity = self._roster.starting.get(event.spawn_id)
        if entity is None or self.rows[event.spawn_id].state is not SpawnState.STARTING:
            return []  # stopped in the meantime; the launcher finds the process by its spawn id and ends it
        entity = msgspec.structs.replace(
            entity, target=event.target, cwd=event.cwd, tty=event.tty, pid=event.pid, since=now.wall
        )
        self._roster.put_starting(entity)
        return [*self._change(event.spawn_id, now, tree=event.tree, started=event.started), RecordEntity(entity)]

    def _ready(self, event: SpawnReady, now: Now) -> list[Action]:
        gid = event.spawn_id
        entity = self._roster.starting.get(gid)
        if entity is None or self.rows[gid].state is not SpawnState.STARTING:
            return []
        self._roster.drop_starting(gid)
        entity = self._roster.put(msgspec.structs.replace(entity, status="idle", since=now.wall))
        self._set_depth(gid, self.rows[gid].depth)
        recorded = [*self._change(gid, now, state=SpawnState.READY), RecordEntity(entity)]
        actions = [*recorded, OpenInbox(queue_owner(entity)), WatchEntity(entity, present=True)]
        if self._standalone:
            return [*actions, *self._report_ready(gid, now)]
        self._unannounced.add(gid)
        requests = [row for row in self._open_requests(gid) if not self._roster.needs_broker(row.from_host)]
        return [*actions, *self._finish(requests, InboxState.READY, now, detail=entity.name)]

    def inbox_open(self, gid: Gid, now: Now) -> list[Action]:
        """Announce a new agent and report it ready, now that the broker can route messages to its inbox."""
        if gid not in self._unannounced:
            return []
        self._unannounced.discard(gid)
        return [*self._presence.announce(gid, now), *self._report_ready(gid, now)]

    def _failed(self, event: SpawnFailed, now: Now) -> list[Action]:
        gid = event.spawn_id
        spawn = self.rows.get(gid)
        if spawn is None or spawn.state is not SpawnState.STARTING:
            return []
        self._roster.drop_starting(gid)
        reason = event.reason if event.reason == CRASHED else _REASON_PREFIX + event.reason
        return [
            *self._change(gid, now, state=SpawnState.ENDED, reason=reason, detail=event.detail),
            DropEntity(gid),
            *self._finish(self._open_requests(gid), InboxState.FAILED, now, reason=reason, detail=event.detail),
        ]

    def _adopted(self, event: Adopted, now: Now) -> list[Action]:
        entity = self._roster.entities.get(event.spawn_id)
        if entity is None or entity.status == "stopping":
            return []
        if not event.alive:
            return self._seen(AgentSeen(event.spawn_id, "away"), now)
        return [WatchEntity(entity, present=True)]

    # --- recovery

    def start(self, now: Now) -> list[Action]:
        """Ask the launcher to locate the agents that the previous process launched."""
        actions: list[Action] = []
        for spawn in list(self.rows.values()):
            gid = spawn.spawn_id
            entity = self._roster.starting.get(gid) or self._roster.entities.get(gid)
            if entity is None or entity.status == "away":
                continue
            if spawn.state is SpawnState.STARTING or self.needs_adoption(gid):
                actions.append(Launch(spawn, entity, again=True))
        return actions

    def _resume_request(self, row: InboxRow, now: Now) -> list[Action]:
        """Resume a SPAWN request that a restart or store failure left open."""
        spawn = self.rows.get(Gid(row.to))
        if spawn is None or spawn.state is SpawnState.ENDED:
            reason, detail = (spawn.reason, spawn.detail) if spawn else (CRASHED, "")
            return self._control_server.finish(row, now, InboxState.FAILED, reason=reason or CRASHED, detail=detail)
        if spawn.state is SpawnState.READY:
            if self._standalone:
                return self._report_ready(spawn.spawn_id, now)
            self._unannounced.add(spawn.spawn_id)
        return []

    def undo(self, action: RecordSpawn, _: Now) -> None:
        """Roll back a failed store write.

        Only a new spawn is forgotten, as nothing was launched for it. Later changes describe events that did happen.
        """
        if action.before is None:
            self.rows.pop(action.row.spawn_id, None)
            self._roster.drop_starting(action.row.spawn_id)

    def recovered(self, now: Now) -> list[Action]:
        """Store and report the spawn outcomes that occurred while the store was failing."""
        actions: list[Action] = [RecordSpawn(row, row) for row in self.rows.values() if row.state.is_in_use]
        actions += [RecordEntity(entity) for entity in self._roster.starting.values()]
        for request in [row for row in self._ledger.rows.values() if row.kind == Kind.SPAWN]:
            actions += self._resume_request(request, now)
        return actions

    # --- shared with `core.agents.stop`

    def change(self, gid: Gid, now: Now, **changes: object) -> list[Action]:
        """Update an agent's spawn row. Do nothing if the agent was not spawned here."""
        return self._change(gid, now, **changes) if gid in self.rows else []

    def fail_requests(self, gid: Gid, reason: str, now: Now, name: str) -> list[Action]:
        """Fail every open SPAWN request for this agent."""
        return self._finish(self._open_requests(gid), InboxState.FAILED, now, reason=reason, detail=name)

    def _change(self, gid: Gid, now: Now, **changes: object) -> list[Action]:
        before = self.rows[gid]
        self.rows[gid] = msgspec.structs.replace(before, at=now.wall, **changes)
        return [RecordSpawn(self.rows[gid], before)]

    def _open_requests(self, gid: Gid) -> list[InboxRow]:
        return [row for row in self._ledger.rows.values() if row.kind == Kind.SPAWN and row.to == gid]

    def _report_ready(self, gid: Gid, now: Now) -> list[Action]:
        return self._finish(self._open_requests(gid), InboxState.READY, now, detail=self._name_of(gid))

    def _finish(
        self, rows: list[InboxRow], state: InboxState, now: Now, *, reason: str = "", detail: str = ""
    ) -> list[Action]:
        return [
            action
            for row in rows
            for action in self._control_server.finish(row, now, state, reason=reason, detail=detail)
        ]

    def _name_of(self, gid: Gid) -> str:
        entity = self._roster.entities.get(gid)
        return entity.name if entity else ""
