"""The methods that report on and control the daemon: hello, status, list, ping, doctor, reload and down."""

import contextlib
import os
from collections.abc import Callable, Mapping

import trio

from fleettrio import _accel, schema
from fleettrio._util.build_id import build_id
from fleettrio.config.paths import Paths
from fleettrio.config.settings import Config
from fleettrio.core.fleet.link import LinkState
from fleettrio.core.fleet.links import NOT_LIVE, NOT_LIVE_HINT
from fleettrio.core.fleet.roster import BRIDGED, Target
from fleettrio.core.model import calls
from fleettrio.core.model import requests as ask
from fleettrio.core.model.rows import Entity, Peer, PeerEntity
from fleettrio.daemon.agents.deliver import acp_transport, program_problem
from fleettrio.daemon.agents.launch.launcher import attach_command
from fleettrio.daemon.doctor.bridge import bridge_view
from fleettrio.daemon.doctor.checks import Diagnostics, agent_checks, broker_status
from fleettrio.daemon.doctor.outages import outage_warnings
from fleettrio.daemon.doctor.path import path_checks
from fleettrio.daemon.doctor.ssh import upgrade_advice
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.regions.admin import RelayAdmin
from fleettrio.daemon.runtime.broker_survey import BrokerSurvey
from fleettrio.daemon.runtime.calls import NEW_CALL
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.views.files import stalled_transfers
from fleettrio.daemon.views.members import resting_view
from fleettrio.daemon.views.outages import unavailable_view
from fleettrio.daemon.views.reasons import REVOKED
from fleettrio.daemon.views.times import clock
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import FAILED, NO_BROKER
from fleettrio.ids import HostId, Now, WallMs
from fleettrio.wire.kinds import Kind

PING_S = 5.0


class FleetView:
    """Builds this host's view of the fleet: hosts, agents and the connection to other fleets."""

    def __init__(self, executor: Executor, config: Config, trust: TrustReloader, diagnostics: Diagnostics) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._config = config
        self._trust = trust
        self._diagnostics = diagnostics

    def fleet(self) -> schema.Fleet:
        gateway, me, now = self._gateway, self._gateway.settings.me, self._executor.clock.now()
        hosts = [self._own_host()]
        known = {host for host in gateway.fleet.hosts if host != me.host} | set(gateway.roster.peers)
        hosts += [self._host(host) for host in sorted(known - {me.host})]
        local = (*gateway.roster.entities.values(), *gateway.roster.starting.values())
        agents = [self._agent(entity, now) for entity in local]
        remotes = gateway.roster.remote_entities.values()
        agents += [self._remote_agent(one, now) for one in remotes if one.host not in gateway.roster.revoked_hosts]
        agents.sort(key=lambda a: (a.host != me.host, a.host, a.name))
        return schema.Fleet(
            me.host, me.fleet_id, hosts, agents, self._coordination(), gateway.settings.requires_encryption
        )

    def _coordination(self) -> schema.LeadView | None:
        leads = self._gateway.leads
        if not leads.is_configured:
            return None
        others = list(leads.other_leads())
        return schema.LeadView(
            coord_id=leads.coord_id,
            lead=leads.lead_name,
            broker=broker_status(self._gateway.coordination.link),
            detail=self._gateway.coordination.link.detail,
            mailbox=self._gateway.coordination.mailbox.state or "closed",
            others=others,
            encryption=dict.fromkeys(others, "encrypted"),
        )

    def _own_host(self) -> schema.HostView:
        gateway = self._gateway
        return schema.HostView(
            host=gateway.settings.me.host,
            is_self=True,
            status="revoked" if self._diagnostics.own_key_is_revoked else "up",
            heard_at=self._executor.clock.now().wall,
            offset_ms=0,
            version=gateway.settings.version,
            trusted=not self._trust.problem,
            refuses_us="",
            we_refuse="",
            agents=len(gateway.roster.entities),
            profiles=list(gateway.spawns.profiles),
            paused=pause.by if (pause := gateway.pauses.for_host()) else "",
            fleet_rev=gateway.fleet.rev,
            fleet_conflict=bool(gateway.fleet.conflicts),
            fleet_updates="manual" if gateway.link.is_standalone else "automatic",
        )

    def _host(self, host: HostId) -> schema.HostView:
        gateway = self._gateway
        peer = gateway.roster.peers.get(host, Peer(host=host))
        keys = gateway.fleet.hosts[host].keys if host in gateway.fleet.hosts else ()
        revoked = gateway.fleet.is_revoked(host)
        wall = self._executor.clock.now().wall
        silent = gateway.roster.is_offline(host, wall)
        link, outage = gateway.ssh.links.get(host), None if revoked else gateway.ssh.outage(host, wall)
        status = "left" if peer.has_left else "unknown" if silent else "up"
        status = BRIDGED if host in gateway.roster.bridged else status if peer.heard_at else "never-heard"
        return schema.HostView(
            host=host,
            is_self=False,
            status="revoked" if revoked else status,
            heard_at=peer.heard_at,
            offset_ms=peer.offset_ms,
            version=peer.version,
            trusted=bool(keys) and not revoked,
            refuses_us=peer.refuses_us,
            we_refuse=peer.we_refuse,
            agents=gateway.roster.remote_entities.count(host),
            profiles=[] if revoked else list(peer.profiles),
            paused=pause.by if (pause := gateway.pauses.on_peer(host)) and not revoked else "",
            bridge=bridge_view(gateway, host),
            fleet_rev=peer.trust_rev if peer.heard_at and status != BRIDGED else None,
            fleet_conflict=gateway.roster.has_conflict(peer),
            fleet_updates="unknown" if status == "never-heard" else "manual" if status == BRIDGED else "automatic",
            encryption="encrypted" if keys and not revoked else "",
            link=link.state if link else "",
            link_problem=outage.text if outage else "",
            link_fix=outage.advice if outage else "",
        )

    def _agent(self, entity: Entity, now: Now) -> schema.AgentView:
        gateway, host, agent_states = self._gateway, self._gateway.settings.me.host, self._executor.agent_states
        spawn = gateway.spawns.active_row(entity.gid)
        inbox = gateway.inbox_state.get(entity.gid, "opening")
        if not gateway.link.is_open:
            inbox = "local" if gateway.link.state is LinkState.STANDALONE else "opening"
        transports = ("hook", entity.transport) if agent_states.has_hooks(entity.gid) else (entity.transport,)
        acp = acp_transport(entity.gid, self._executor)
        return schema.AgentView(
            gid=entity.gid,
            name=entity.name,
            host=host,
            address=f"{entity.name}@{host}",
            role=entity.role,
            takes=entity.takes,
            groups=list(entity.groups),
            status=entity.listed_status,
            since=entity.since,
            harness=entity.harness,
            path=", ".join(transports),
            wakes=entity.wakes,
            waiting=gateway.ledger.queue(entity.gid).count,
            full=gateway.ledger.is_full(entity.gid),
            paused=pause.by if (pause := gateway.pauses.for_agent(entity.gid)) else "",
            inbox=inbox,
            profile=spawn.profile if spawn else "",
            attach=attach_command(self._config.paths, entity),
            session=entity.session,
            pid=entity.process,
            problem=program_problem(entity.gid, self._executor) or agent_states.screen_problems.get(entity.gid, ""),
            head=entity.head,
            about=acp.about if acp else "",
            has_tools=acp is not None and self._executor.tools.has_listed(entity.gid),
            unavailable=unavailable_view(entity, gateway, now.wall),
            resting=resting_view(entity.gid, gateway, now),
            fresh=entity.fresh,
            disconnected=entity.disconnected,
            room=entity.room,
        )

    def _remote_agent(self, remote: PeerEntity, now: Now) -> schema.AgentView:
        peer = self._gateway.roster.peers.get(remote.host)
        silent = self._gateway.roster.is_offline(remote.host, now.wall)
        return schema.AgentView(
            gid=remote.gid,
            name=remote.name,
            host=remote.host,
            address=f"{remote.name}@{remote.host}",
            role=remote.role,
            takes=remote.takes,
            groups=list(remote.groups),
            status=BRIDGED if remote.host in self._gateway.roster.bridged else "unknown" if silent else remote.status,
            since=peer.heard_at if silent and peer else remote.since,
            harness=remote.harness,
            path="",
            wakes=remote.wakes,
            waiting=0,
            full=remote.full,
            paused=pause.by if (pause := self._gateway.pauses.on_peer(remote.host, remote.gid)) else "",
            head=remote.head,
            unavailable=unavailable_view(remote, self._gateway, now.wall),
            resting=resting_view(remote.gid, self._gateway, now),
            fresh=remote.fresh,
            disconnected=remote.disconnected and not silent,
            room=remote.room,
        )


class StatusMethods:
    """Handlers for status queries and daemon control."""

    def __init__(
        self,
        executor: Executor,
        config: Config,
        started_at: WallMs,
        trust: TrustReloader,
        stop: Callable[[], None],
        notifier: Notifier,
        hooks_seen: Mapping[str, WallMs],
        relay: RelayAdmin | None = None,
        links: SshLinks | None = None,
        connection_checks: Callable[[], list[schema.Check]] = list,
    ) -> None:
        self._executor = executor
        self._links = links
        self._gateway = executor.gateway
        self._diagnostics = Diagnostics(executor, config, trust, notifier, relay, links, connection_checks)
        self._view = FleetView(executor, config, trust, self._diagnostics)
        self._config = config
        self._started_at = started_at
        self._build = build_id()  # now, before an upgrade replaces the files
        self._trust = trust
        self._stop = stop
        self._hooks_seen = hooks_seen

    def methods(self) -> dict[str, Handler]:
        return {
            "hello": self.hello,
            "status": self.status,
            "list": self.fleet,
            "ping": self.ping,
            "doctor": self.doctor,
            "reload": operator_only(self.reload, "reload the fleet file"),
            "down": operator_only(self.down, "stop the daemon"),
        }

    async def hello(self, _params: schema.Hello, caller: Caller, _connection: Connection) -> schema.Welcome:
        """Return the caller's identity, or the reason it could not be identified."""
        settings = self._gateway.settings
        return schema.Welcome(
            host=settings.me.host,
            version=settings.version,
            caller=caller.name,
            gid=caller.gid,
            is_person=caller.is_operator,
            caller_problem=caller.problem,
            pid=os.getpid(),
            is_nobody=caller.rule == "nobody",
            broker=self._broker_status(),
        )

    def _broker_status(self) -> str:
        gateway = self._gateway
        return broker_status(
            gateway.link, is_kept_off=bool(gateway.offline_reason), is_declaring=bool(gateway.undeclared_inboxes)
        )

    async def status(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Status:
        gateway, link = self._gateway, self._gateway.link
        fleet = self._view.fleet()
        problems = self._diagnostics.failing()
        survey = self._executor.session.survey if self._executor.session else BrokerSurvey()
        return schema.Status(
            host=gateway.settings.me.host,
            fleet_id=gateway.settings.me.fleet_id,
            version=gateway.settings.version,
            pid=os.getpid(),
            started_at=self._started_at,
            home=_home(self._config.paths),
            implementation=_accel.IMPLEMENTATION,
            broker=self._broker_status(),
            broker_detail=link.detail,
            broker_product=self._executor.software.product,
            broker_since=self._executor.link_changed_at or self._started_at,
            lane=self._executor.session.broker.io_path[0] if self._executor.session else "",
            waiting=sum(gateway.ledger.queue(gid).count for gid in gateway.roster.entities),
            files_bytes=self._executor.files_bytes(),
            links=self._links.views() if self._links else [],
            outstanding=sum(1 for _ in gateway.outbox.open_rows()),
            unanswered=len(gateway.outbox.requests),
            refused=dict(
                gateway.refusal_counts + self._trust.distributor.refused + gateway.coordination.refusals.by_reason
            ),
            problems=[f"{check.detail}: {check.fix}" if check.fix else check.detail for check in problems],
            next_step=self._next_step(problems, fleet),
            out_of_date=self._diagnostics.out_of_date(),
            fleet=fleet,
            checks=problems,
            build=self._build,
            waiting_at_broker=survey.waiting,
            dead_letters=survey.reported,
            unreported_dead_letters=survey.unreported,
        )

    async def fleet(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Fleet:
        return self._view.fleet()

    async def ping(self, params: schema.Ping, caller: Caller, connection: Connection) -> schema.Pong:
        gateway = self._gateway
        me = gateway.settings.me
        target = gateway.roster.resolve(params.target)
        agent: Entity | PeerEntity | None = None
        if isinstance(target, Target):
            host = target.host
            agent = gateway.roster.find(target.gid)
        elif params.target in gateway.fleet.hosts or params.target == me.host:
            host = HostId(params.target)
        else:
            raise CallError(
                FAILED, "no-such-target", f"unknown host or agent {params.target!r}", target.hint, target.tool_hint
            )
        name, status = (agent.name, agent.status) if agent else ("", "")
        if isinstance(agent, Entity):
            status = agent.listed_status
        if host == me.host:
            return schema.Pong(host, 0.0, gateway.settings.version, 0, True, name, status)
        self._check_reachable(host)
        msg_id = self._executor.new_msg_id()
        with contextlib.suppress(trio.TooSlowError):
            event = ask.PingRequested(NEW_CALL, host, msg_id)
            pong = await self._executor.request(event, calls.PongReceived, session=connection.session, limit_s=PING_S)
            if pong.refused:
                raise _refused(host, pong.refused)
            return schema.Pong(host, pong.rtt_ms, pong.version, pong.offset_ms, True, name, status)
        # A host sends at most one refusal a second to an untrusted peer, so this ping's may have been suppressed.
        peer = gateway.roster.peers.get(host)
        if peer and peer.refuses_us:
            raise _refused(host, peer.refuses_us)
        if peer and peer.has_left:
            text = f"{host} did not answer within {PING_S:.0f} s: its daemon shut down at {clock(peer.heard_at)}"
            raise CallError(5, "no-answer", text, f"on {host}: fleettrio up")
        text = f"{host} did not answer within {PING_S:.0f} s"
        if host in gateway.roster.bridged:
            raise CallError(
                5, "no-answer", text, f"check that the daemon and `fleettrio-bridge run` are running on {host}"
            )
        hint, tool_hint = "`fleettrio list` shows whether it is online", "fleet_list shows whether it is online"
        raise CallError(5, "no-answer", text, hint, tool_hint)

    def _check_reachable(self, host: HostId) -> None:
        """Raise `CallError` immediately if a ping to `host` cannot be answered."""
        if self._gateway.fleet.is_revoked(host):
            hint = "it can only rejoin under a new host id, added by the fleet owner"
            raise CallError(FAILED, "revoked", f"{host} is revoked, so its messages are refused", hint)
        if self._diagnostics.own_key_is_revoked:
            raise CallError(FAILED, "revoked", "this host is revoked, so other hosts will not respond", REVOKED)
        if down := self._gateway.ssh.failure(NEW_CALL, host, self._executor.clock.now()):
            raise CallError(down.code, down.reason, down.message, down.hint, down.tool_hint)
        if why := self._gateway.links.link_for(host, Kind.PING).send_error():
            raise CallError(NO_BROKER, *why, NOT_LIVE_HINT if why[0] == NOT_LIVE else self._diagnostics.link_fix())

    async def doctor(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.DoctorReport:
        path = await path_checks(self._executor)  # first, since it brings the other findings up to date
        agents = agent_checks(self._gateway, self._config, self._hooks_seen, self._executor.clock.now().wall)
        stalled = stalled_transfers(self._gateway, self._executor.clock.now().wall)  # reads all queued messages
        agents += outage_warnings(self._gateway, self._executor.clock.now())
        return schema.DoctorReport(
            [*self._diagnostics.passing(), *path, *agents, *self._diagnostics.failing(), *stalled]
        )

    async def reload(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Reloaded:
        fleet = await self._trust.reload()
        return schema.Reloaded(fleet.fleet_id, fleet.rev, sorted(fleet.hosts), self._diagnostics.out_of_date())

    async def down(self, _params: schema.Empty, _caller: Caller, _connection: Connection) -> schema.Done:
        self._stop()
        host = self._gateway.settings.me.host
        return schema.Done(f"stopping the daemon on {host}; agents keep running and messages stay queued")

    def _next_step(self, problems: list[schema.Check], fleet: schema.Fleet) -> str:
        if problems:
            return problems[0].fix or problems[0].detail
        if outdated := next((link for link in (self._links.views() if self._links else ()) if link.is_outdated), None):
            return upgrade_advice(outdated)
        if len(fleet.agents) < 2:
            step = (
                "to hand a plan to agents, run `fleettrio run FILE --check CMD`, and later `fleettrio review`; "
                "to start one agent, run `fleettrio claude --name NAME` (or codex, opencode, attach)"
            )
            is_alone = len(fleet.hosts) == 1 and (
                self._config.is_standalone or files_of(self._config.paths).folder.exists()
            )
            return f"{step}; to add a machine over ssh, run `fleettrio connect DEST`" if is_alone else step
        return ""


def _refused(host: HostId, reason: str) -> CallError:
    hint = REVOKED if reason == "revoked" else f"on {host}: fleettrio host import FILE (from `fleettrio host export`)"
    return CallError(FAILED, "refused", f"{host} refuses this host: {reason}", hint)


def _home(paths: Paths) -> str:
    """Return the directory to show as the home: FLEETTRIO_HOME if set, otherwise the state directory."""
    is_one_folder = paths.state_dir.parent == paths.config_dir
    return str(paths.config_dir if is_one_folder else paths.state_dir)
