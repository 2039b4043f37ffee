"""The daemon's checks for `doctor` and `status`.

`Diagnostics` reports problems with this host and its fleet, each with a suggested fix. `agent_checks` reports whether
hooks are running and which agents could read this host's key.
"""

import os
from collections.abc import Callable, Iterator, Mapping

import msgspec

from fleettrio._util.phrases import counted
from fleettrio._util.sizes import format_size
from fleettrio.config.broker import BrokerSection
from fleettrio.config.settings import Config, load_config, written_settings
from fleettrio.core.fleet.link import BrokerLink, LinkState
from fleettrio.core.fleet.roster import HOST_OUTDATED
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model.rows import Entity, InboxRow, Peer
from fleettrio.core.notify.rights import describe_rights
from fleettrio.daemon.agents.deliver import program_problem
from fleettrio.daemon.doctor.bridge import bridge_checks
from fleettrio.daemon.doctor.broker import link_problem, queue_fix, topology_problems, version_warnings
from fleettrio.daemon.doctor.environment import environment_problems
from fleettrio.daemon.doctor.outages import outage_problems
from fleettrio.daemon.doctor.restores import fleet_file_problems, replaced_key_problems
from fleettrio.daemon.doctor.ssh import ssh_checks, surplus_grants, unreadable_links
from fleettrio.daemon.doctor.store import disk_problems, incident_problems, store_problem
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.regions.admin import RelayAdmin
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.store.copies import describe_copies
from fleettrio.daemon.views.reasons import REVOKED
from fleettrio.daemon.views.status_text import describe_pause
from fleettrio.daemon.views.times import ago
from fleettrio.errors import NODE_DOWN_FIX, ConfigError, StoreError
from fleettrio.ids import HostId, WallMs
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.schema import CLOCK_WARN_MS, KEPT_OFF, Check

STUCK_MS = 60_000
"""Report a message that has been undeliverable for this long."""

SAFE_FIX = "fix the cause that `fleettrio logs` shows, then run: fleettrio doctor --fix safe"
RESTART = "fleettrio config check, then fleettrio restart (agents keep running, messages stay queued)"
SCREEN_FIX = (
    "close any menu in its pane; if the client was updated, submit one prompt there so that fleettrio can use the "
    "client's own channel, and update fleettrio"
)
CLONE_FIX = "stop the cloned host or give it its own host id, then run here: fleettrio doctor --fix clone"

_LINK_STATES = {
    LinkState.STANDALONE: "standalone",
    LinkState.UP: "connected",
    LinkState.SUSPECT: "suspect",
    LinkState.BLOCKED: "blocked",
    LinkState.DOWN: "connecting",
}

_MAX_NAMES_SHOWN = 4


def broker_status(link: BrokerLink, *, is_kept_off: bool = False, is_declaring: bool = False) -> str:
    """Return the value for `schema.Status.broker`. `is_kept_off` means that no connection is being attempted.

    `is_declaring` means that the session's inbox queues may not exist yet.
    """
    if link.state is LinkState.UP and is_declaring:
        return _LINK_STATES[LinkState.DOWN]
    if link.state is LinkState.DOWN and is_kept_off:
        return KEPT_OFF
    if link.state is LinkState.DOWN and link.close_cause in ("login-refused", "virtual-host-refused"):
        return "refused-login"
    return _LINK_STATES[link.state]


def reporter_permission_error(gateway: Gateway, coordinator: bool) -> tuple[str, str]:
    """Return the error text for a login without reporter permissions, and the command that shows how to grant them."""
    option = f" --coordinator {gateway.leads.coord_id}" if coordinator else ""
    text = f"this host's login may not read the dead letters of the {'contacts' if coordinator else 'fleet'}"
    return text, f"fleettrio broker permissions {gateway.settings.me.host}{option} --reporter"


class Diagnostics:
    """Checks the health of the daemon, its broker connections, its peers and its agents."""

    def __init__(
        self,
        executor: Executor,
        config: Config,
        trust: TrustReloader,
        notifier: Notifier,
        relay: RelayAdmin | None,
        links: SshLinks | None,
        connection_checks: Callable[[], list[Check]],
    ) -> None:
        self._connection_checks = connection_checks
        self._links = links
        self._executor = executor
        self._gateway = executor.gateway
        self._config = config
        self._trust = trust
        self._notifier = notifier
        self._relay = relay
        self._started_at = executor.clock.now().wall
        self._settings = written_settings(config.paths.config_file) or {}

    def passing(self) -> list[Check]:
        """Return the passing checks that are worth showing."""
        gateway = self._gateway
        checks = []
        if gateway.link.state in (LinkState.UP, LinkState.STANDALONE):
            checks.append(Check("broker", True, broker_status(gateway.link)))
        if self._executor.session:
            lane, why = self._executor.session.broker.io_path
            checks.append(Check("lane", True, f"{lane}: {why}" if why else lane))
        checks += version_warnings("broker", self._executor.software)
        checks += version_warnings("coordinator", self._executor.coordinator_software)
        leads = gateway.leads
        if leads.is_configured and not self._coordinator_problems() and not self._offline_fix:
            reporters = ", ".join(leads.reporters()) or "no host"
            detail = f"this fleet's contact is {leads.coord_id}; dead letters are reported by {reporters}"
            checks.append(Check("coordinator", True, f"{broker_status(self._gateway.coordination.link)}; {detail}"))
        checks += [check for check in (*self._ssh_checks(), *self._route_checks()) if check.ok]
        checks += [check for check in self._connection_checks() if check.ok]
        if rights := describe_rights(gateway.trust.rights()):
            checks.append(Check("rights", True, f"other hosts' rights over the agents here: {rights}"))
        checks += surplus_grants(gateway.fleet)
        if not self._store_problems():
            details = (f"{self._executor.store.size_bytes() // 1024} KiB", describe_copies(self._config.paths.store))
            checks.append(Check("store", True, "; ".join(filter(None, details))))
        if used := self._executor.files_bytes():
            limit = self._executor.files.blobs.limits.store_bytes
            checks.append(Check("files", True, f"attachments use {format_size(used)} of {format_size(limit)}"))
        return checks

    def failing(self) -> list[Check]:
        """Return the failing checks."""
        return [
            *self._store_problems(),  # first: they also take the host offline
            *self._start_problems(),
            *self._identity_problems(),
            *(check for check in self._ssh_checks() if not check.ok),
            *([] if self._is_disconnection_explained else self._link_problems()),
            *self._coordinator_problems(),
            *self._topology_problems(),
            *(check for check in self._route_checks() if not check.ok),
            *self._trust.logins.problems(),
            *self._reporter_problems(),
            *self._clock_problems(),
            *disk_problems(self._config.paths.state_dir),
            *(check for check in self._connection_checks() if not check.ok),
            *self._peer_problems(),
            *self._outdated_hosts(),
            *fleet_file_problems(self._gateway, is_owner=self._config.paths.owner_key_file.exists()),
            *self._held_problems(),
            *outage_problems(self._gateway, self._executor.clock.now().wall),
            *self._agent_problems(),
            *self._notify_problems(),
        ]

    def out_of_date(self) -> str:
        """Explain why the daemon needs a restart, or return an empty string."""
        settings, fleet_id = written_settings(self._config.paths.config_file), self._gateway.fleet.fleet_id
        if fleet_id != self._gateway.settings.me.fleet_id:
            return f"this daemon was started before the host joined fleet {fleet_id}"
        applied = self._settings | (self._relay.reloaded if self._relay else {})
        if settings is None or settings == applied:
            return ""
        has_only_new_profiles = settings | {"profile": None} == applied | {"profile": None} and _reread(self._config)
        return "" if has_only_new_profiles else "fleettrio.toml has changed since this daemon started"

    def _route_checks(self) -> list[Check]:
        """Check the routes to hosts that do not use this host's broker."""
        relay = self._relay.checks() if self._relay else []
        return [*bridge_checks(self._gateway, self._config, self._executor.clock.now().wall), *relay]

    def _ssh_checks(self) -> list[Check]:
        links, problem = (self._links.views(), self._links.problem) if self._links else ([], None)
        return [
            *([unreadable_links(problem)] if problem else []),
            *ssh_checks(self._gateway, links, self._executor.clock.now()),
        ]

    @property
    def _is_disconnection_explained(self) -> bool:
        """Whether another check covers the broker connection: a revoked host has no login, and ssh carries it."""
        ssh = self._gateway.ssh
        is_link_down = ssh.own_link_to_broker is not None and ssh.own_link_to_broker.state != "up"
        return self.own_key_is_revoked or (is_link_down and ssh.is_broker_cut_off)

    def _start_problems(self) -> list[Check]:
        why = self.out_of_date()
        fix = f"fleettrio regions reload if only [regions] changed; otherwise {RESTART}" if self._relay else RESTART
        return [Check("settings", False, why, fix)] if why else []

    def _notify_problems(self) -> list[Check]:
        fix = "correct [notify] in fleettrio.toml; fleettrio notify --test"
        return [
            Check("notify", False, f"notification by {channel} failed: {problem}", fix)
            for channel, problem in self._notifier.problems.items()
        ]

    @property
    def own_key_is_revoked(self) -> bool:
        """Whether the local fleet file revokes this host's key, so that peers refuse its messages."""
        gateway, me = self._gateway, self._gateway.settings.me
        return gateway.fleet.key(me.host, me.key_gen) == "revoked"

    @property
    def _clone_error(self) -> str:
        """Evidence that another machine uses this host's key. The host stays offline until the operator clears it."""
        return self._gateway.clone_error

    @property
    def _offline_fix(self) -> str:
        """The fix for a host that is deliberately disconnected from the broker; empty otherwise."""
        if self._gateway.store_error:
            return self._store_problems()[0].fix
        return CLONE_FIX if self._clone_error else SAFE_FIX if self._gateway.safe_mode_reason else ""

    def link_fix(self) -> str:
        """Suggest a fix for an unusable broker connection. Return an empty string if it is up."""
        if self._gateway.link.is_standalone and not self._offline_fix:
            fix = "configure a broker with `fleettrio init --broker URI`, or a bridge with `fleettrio-bridge init`"
            return RESTART if self.out_of_date() else fix
        return self._offline_fix or next((check.fix for check in self._link_problems()), "")

    def _identity_problems(self) -> list[Check]:
        if self._gateway.safe_mode_reason:
            detail = f"{self._gateway.link.detail}; no messages are received from the broker"
            return [Check("safe mode", False, detail, SAFE_FIX)]
        if self._clone_error:
            detail = f"{self._clone_error}: both machines have disconnected; local messages are still delivered"
            return [Check("own key", False, detail, CLONE_FIX)]
        if replaced := replaced_key_problems(self._config.paths, self._gateway.fleet):
            return replaced
        if self.own_key_is_revoked:
            return [Check("own key", False, REVOKED)]
        reporters = sorted(peer.host for peer in self._peers() if peer.refuses_us == "revoked")
        if reporters:
            return [Check("own key", False, f"{REVOKED} (reported by {', '.join(reporters)})")]
        if self._trust.problem:
            fix = "send the fleet owner the host line printed by: fleettrio init"
            return [Check("own key", False, self._trust.problem, fix)]
        return []

    def _link_problems(self) -> list[Check]:
        since = self._executor.link_changed_at or self._started_at
        found = self._connection_problems("broker", self._gateway.link, self._config.broker_section, since)
        if found and found[0].reason == "login-refused" and not self._config.paths.owner_key_file.exists():
            found[0].fix += (
                "; if they are unchanged, ask the fleet's owner: this host may have been revoked or replaced, or it "
                "needs a new invitation because the owner was restored from an earlier backup"
            )
        return found

    def _connection_problems(self, section: str, link: BrokerLink, config: BrokerSection, since: WallMs) -> list[Check]:
        """Diagnose a broker connection, unless the host is deliberately offline, which a separate check reports."""
        if self._offline_fix:
            return []
        software = self._executor.software if section == "broker" else self._executor.coordinator_software
        problem = link_problem(section, link, config, (self._executor.clock.now().wall - since) / 1000, software)
        return [problem] if problem else []

    def _coordinator_problems(self) -> list[Check]:
        """Check the connection to the coordinator's broker, and the identity and mailbox of this fleet's contact."""
        leads, settings = self._gateway.leads, self._gateway.settings
        if settings.coordinator_error:
            fix = "fleettrio host import --coordinator FILE, then fleettrio restart"
            return [Check("coordinator", False, settings.coordinator_error, fix)]
        if leads.problem:
            return [Check("coordinator", False, *leads.problem)]
        link, state = self._gateway.coordination.link, self._gateway.coordination.mailbox.state
        if link.send_error() and leads.is_configured:
            found = self._connection_problems("coordinator", link, self._config.coordinator, self._started_at)
            return [msgspec.structs.replace(check, detail=f"coordinator: {check.detail}") for check in found]
        if state not in ("open", ""):
            fix = queue_fix(state, self._executor.coordinator_software, is_mailbox=True)
            return [Check("coordinator", False, f"the mailbox of {leads.coord_id} is {state}", fix, state)]
        return []

    def _topology_problems(self) -> list[Check]:
        sessions = {"broker": self._executor.session, "coordinator": self._executor.coordinator}
        return [check for name, ports in sessions.items() if ports for check in topology_problems(name, ports.survey)]

    def _reporter_problems(self) -> list[Check]:
        """Check that this host can read the dead letters it should report.

        If it cannot, senders are only notified if another host also has the `report` grant.
        """
        sessions = (self._executor.session, False), (self._executor.coordinator, True)
        found = [
            reporter_permission_error(self._gateway, coordinator)
            for ports, coordinator in sessions
            if ports and ports.dead_letters_denied
        ]
        errors = [ports.dead_letters_error for ports, _ in sessions if ports and ports.dead_letters_error]
        return [
            *(Check("dead letters", False, f"{text}, despite its report grant", fix) for text, fix in found),
            *(Check("dead letters", False, error, NODE_DOWN_FIX) for error in errors),
        ]

    def _store_problems(self) -> list[Check]:
        health = self._executor.store.health
        incidents = incident_problems(health)
        if not self._gateway.store_error:
            return incidents
        error = health.last_error or StoreError(self._gateway.store_error, hint="check the disk")
        return [store_problem(error), *(check for check in incidents if check.reason != error.reason)]

    def _clock_problems(self) -> list[Check]:
        guard, now = self._gateway.clock_guard, self._executor.clock.now()
        if not guard.is_clock_behind(now):
            return []
        detail = f"the clock went back by {(guard.highest - now.wall) // 1000} s, so delivery is suspended"
        return [Check("clock", False, detail, "correct the clock, or accept it: fleettrio doctor --fix clock")]

    def _peers(self) -> list[Peer]:
        """Return the peers to check, excluding those that the local fleet file revokes."""
        fleet = self._gateway.fleet
        return [peer for peer in self._gateway.roster.peers.values() if not fleet.is_revoked(peer.host)]

    def _outdated_hosts(self) -> Iterator[Check]:
        roster, now = self._gateway.roster, self._executor.clock.now()
        for host in sorted(roster.peers):
            if text := roster.outdated(host, now.wall):
                yield Check(f"release {host}", False, text, f"update fleettrio on {host}", HOST_OUTDATED)

    def _peer_problems(self) -> list[Check]:
        problems = []
        for peer in self._peers():
            host = peer.host
            if peer.we_refuse:
                fix = f"import a fleet file that lists {host}: fleettrio host import FILE"
                problems.append(Check(f"trust {host}", False, f"this host refuses {host}: {peer.we_refuse}", fix))
            if peer.refuses_us and peer.refuses_us != "revoked":
                fix = f"on {host}: fleettrio host import FILE (made here with fleettrio host export)"
                problems.append(Check(f"trust {host}", False, f"{host} refuses this host: {peer.refuses_us}", fix))
            if abs(peer.offset_ms) > CLOCK_WARN_MS:
                ahead = "ahead of" if peer.offset_ms > 0 else "behind"
                detail = f"the clock of {host} is {abs(peer.offset_ms) / 1000:.0f} s {ahead} ours"
                problems.append(Check(f"clock {host}", False, detail, "set both clocks: timedatectl set-ntp true"))
        return problems

    def _held_problems(self) -> list[Check]:
        """Report active pauses, and messages held by the loop guard until the operator resumes them."""
        gateway, now = self._gateway, self._executor.clock.now().wall
        problems = []
        for pause in gateway.pauses:
            what, target = describe_pause(pause.target, gateway)
            detail = f"{what} is paused by {pause.by} ({ago(pause.at, now)})"
            problems.append(Check("paused", False, detail, f"fleettrio resume {target}"))
        loops: dict[str, list[InboxRow]] = {}
        for row in gateway.ledger.waiting() if gateway.components.loop_guard.held_traces() else ():
            if row.held == LOOP:
                loops.setdefault(row.trace_id, []).append(row)
        for trace_id, rows in loops.items():
            row = rows[0]
            address = gateway.roster.address
            who = f"{address(row.sender, row.from_host)} and {address(row.gid, HostId(''))}"
            held = "1 message is held" if len(rows) == 1 else f"{len(rows)} messages are held"
            fix = f"fleettrio trace {trace_id[-8:]}; to continue: fleettrio resume {trace_id[-8:]}"
            problems.append(Check("loop", False, f"{who} are in a reply loop ({row.detail}): {held}", fix))
        return problems

    def _agent_problems(self) -> list[Check]:
        problems = []
        for gid, state in self._gateway.inbox_state.items():
            entity = self._gateway.roster.entities.get(gid)
            name = entity.name if entity else "attachments" if gid == self._gateway.settings.me.gid else ""
            if name and state != "open":
                detail = f"the broker queue of {name} is {state}"
                fix = queue_fix(state, self._executor.software)
                problems.append(Check(f"inbox {name}", False, detail, fix, state))
        now = self._executor.clock.now().wall
        for entity in self._gateway.roster.entities.values():
            if problem := self._executor.agent_states.screen_problems.get(entity.gid):
                problems.append(Check(f"screen {entity.name}", False, f"{entity.name}: {problem}", SCREEN_FIX))
            if problem := program_problem(entity.gid, self._executor):
                fix = f"fix that, and the daemon starts it again; to see its output: fleettrio peek {entity.name}"
                problems.append(Check(f"agent {entity.name}", False, f"{entity.name}: {problem}", fix))
            else:
                problems += self._queue_problems(entity, now)
        if self._gateway.refusal_counts["conflict"]:
            problems.append(Check("conflict", False, "a message reused an id with different content", "fleettrio logs"))
        return problems

    def _queue_problems(self, entity: Entity, now: WallMs) -> list[Check]:
        """Report an agent whose queued messages will not be delivered without intervention."""
        name, ledger = entity.name, self._gateway.ledger
        lane, is_full = ledger.queue(entity.gid), ledger.is_full(entity.gid)
        head, count = next(lane.in_order(), None), lane.count
        if head is None:
            return []
        backlog = f"{counted(count, 'message')} queued{', its inbox is full' if is_full else ''}"
        if entity.status == "away":
            fix = f"start it and run `fleettrio attach --name {name} …`"
            return [Check(f"agent {name}", False, f"{name} is away, {backlog}", fix)]
        why, since = self._gateway.why_queued(entity.gid)
        since = max(since, head.arrived_at)
        if why and now - since > STUCK_MS and not (entity.unavailable or self._is_delivery_suspended()):
            fix = f"check its pane {entity.target}" if entity.transport == "tmux" else f"check what {name} is doing"
            detail = f"{name} has accepted no messages for {ago(since, now)} ({why}), {backlog}"
            return [Check(f"agent {name}", False, detail, fix)]
        if is_full:
            fix = f"{name} must fetch messages before more are accepted: fleettrio inbox --take"
            if entity.takes == "push":
                fix = f"wait for {name} to finish its work; no more messages are accepted until then"
            return [Check(f"agent {name}", False, f"the inbox of {name} is full, {count} messages queued", fix)]
        return []

    def _is_delivery_suspended(self) -> bool:
        """Return whether delivery to all agents is suspended, which a separate check reports."""
        return bool(self._gateway.push_suspended) or self._gateway.clock_guard.is_clock_behind(
            self._executor.clock.now()
        )


def _reread(config: Config) -> Config | None:
    """Return the configuration as its file has it now, or None if that is invalid."""
    try:
        return load_config(paths=config.paths)
    except ConfigError:
        return None


def agent_checks(gateway: Gateway, config: Config, seen: Mapping[str, WallMs], now: WallMs) -> list[Check]:
    """Report on hooks, environment and sandboxing. `seen` maps each harness to its latest hook call to this daemon."""
    config = msgspec.structs.replace(config, profiles=(_reread(config) or config).profiles)  # these need no restart
    local = [agent for agent in gateway.roster.entities.values() if agent.harness and agent.status != "away"]
    hooked = HARNESSES.keys() & {agent.harness for agent in local}
    checks = [_hooks(harness, seen.get(harness), now) for harness in sorted(hooked)]
    checks += environment_problems(config, os.environ)
    unsandboxed = [agent for agent in local if not _is_sandboxed(agent, gateway, config)]
    return [*checks, _sandbox(unsandboxed)] if local else checks


def _hooks(harness: str, at: WallMs | None, now: WallMs) -> Check:
    if at is None:
        detail = f"no hook has run since the daemon started; test with: fleettrio doctor --probe {harness}"
    else:
        detail = f"last called {ago(at, now)} ago"
    return Check(f"hooks {harness}", ok=True, detail=detail)


def _is_sandboxed(agent: Entity, gateway: Gateway, config: Config) -> bool:
    spawn = gateway.spawns.active_row(agent.gid)
    return spawn is not None and any(p.sandbox for p in config.profiles if p.name == spawn.profile)


def _sandbox(agents: list[Entity]) -> Check:
    """List unsandboxed agents. The check always passes, because most users choose this set-up."""
    if not agents:
        return Check("sandbox", ok=True, detail="every local agent is sandboxed")
    names = ", ".join(sorted(agent.name for agent in agents)[:_MAX_NAMES_SHOWN])
    if len(agents) > _MAX_NAMES_SHOWN:
        names += ", …"
    detail = (
        f"not sandboxed: {names}; they run as your user and could read this host's key "
        "(to isolate an agent, spawn it from a profile that sets `sandbox`)"
    )
    return Check("sandbox", ok=True, detail=detail)
