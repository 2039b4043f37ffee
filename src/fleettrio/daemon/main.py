"""Assemble and run the daemon of one host.

Resources are opened in this order and closed in reverse:

1. the configuration and the log;
2. the store, from which the gateway's state is restored, and the port of the metrics endpoint;
3. the tasks that need no broker: signals, timers, store reads, delivery to agents, the bridge, the metrics endpoint
   and the local socket;
4. the AMQP adapter's event loop, with a supervisor and a session for each broker, and the relay.

The first SIGTERM or SIGINT starts a graceful shutdown: consumers stop, outstanding confirms get a grace period, and
writes to agents are finished. A second signal cancels everything immediately.
"""

import contextlib
import functools
import gc
import os
import secrets
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence

import trio

import fleettrio
from fleettrio._util.observe import get_logger, set_up_log
from fleettrio.bridge.amq.root import Root
from fleettrio.config.broker import BrokerSettings
from fleettrio.config.settings import Config, load_config
from fleettrio.core.agents import steering
from fleettrio.core.control import pause
from fleettrio.core.fleet import epochs, inactive
from fleettrio.core.gateway import Gateway
from fleettrio.core.inbound import budgets
from fleettrio.core.model import actions as do
from fleettrio.core.model import delegates
from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.rows import Entity
from fleettrio.core.model.settings import CoordinatorSettings, InboxLimits, LoopLimits, RestoredState, Settings
from fleettrio.core.notify import activity, operator, rights
from fleettrio.core.outbound import resting
from fleettrio.core.receipts.refused_copies import stored_copies
from fleettrio.core.state import clock_guard
from fleettrio.core.state.receipt_queue import RECEIPT_DELAY_S
from fleettrio.daemon.agents.activity_watch import watch_activity
from fleettrio.daemon.agents.agent_watch import watch_program, watch_session_files
from fleettrio.daemon.agents.drift import DRIFT_CAPACITY, run_drift_checks, run_root_walks
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.agents.launch.launcher import Launcher
from fleettrio.daemon.agents.launch.profiles import Profiles
from fleettrio.daemon.agents.launch.records import LaunchRecords
from fleettrio.daemon.agents.relaunch import ExitTracker, relaunch_at_start
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.agents.steering import run_steering
from fleettrio.daemon.agents.supervisor import AgentTask
from fleettrio.daemon.app import run_local_socket
from fleettrio.daemon.bridge.task import BridgeTask
from fleettrio.daemon.clock import StallDetector, SystemClock, stall_limit
from fleettrio.daemon.doctor.environment import environment_problems
from fleettrio.daemon.fleet.adoption import adopt_identity, remove_former_inboxes
from fleettrio.daemon.fleet.realm import CoordinatorRealm, Realm
from fleettrio.daemon.fleet.rotation import KeyRotator
from fleettrio.daemon.fleet.session import Session
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.fleet.ssh.reporting import report_links
from fleettrio.daemon.fleet.supervisor import run_supervisor
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.hooks.delivery import HookDeliverer
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.hooks.transcript import TranscriptWatcher, run_transcript_watcher
from fleettrio.daemon.methods.activity.traffic import TrafficLog
from fleettrio.daemon.methods.admin.enrolment import Enrolment
from fleettrio.daemon.methods.messages.spooled_replies import SpooledReplies
from fleettrio.daemon.metrics.collector import Collector
from fleettrio.daemon.metrics.endpoint import Endpoint, open_listeners
from fleettrio.daemon.notify import NOTIFY_CAPACITY, Notifier, run_notify
from fleettrio.daemon.regions.admin import RelayAdmin
from fleettrio.daemon.regions.service import RelayService
from fleettrio.daemon.runtime.executor import Executor, StoreRequest
from fleettrio.daemon.runtime.files.handles import Handles
from fleettrio.daemon.runtime.files.task import FileTask
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.runtime.stall_watch import watch_stalls
from fleettrio.daemon.runtime.store_reads import run_reads
from fleettrio.daemon.runtime.sweep import run_sweep
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.store.files.blobs import Blobs
from fleettrio.daemon.store.snapshot import StoreContents
from fleettrio.daemon.store.store import Store, open_store
from fleettrio.daemon.turns.reports import report_received
from fleettrio.daemon.upkeep.indexing import run_indexing
from fleettrio.daemon.upkeep.pruning import run_pruning
from fleettrio.daemon.upkeep.scrubbing import run_scrubbing
from fleettrio.daemon.views.digest import Digests
from fleettrio.errors import ConfigError, FleetTrioError, StoreError
from fleettrio.identity.host import Identity, load_fleet, load_identity
from fleettrio.identity.keys import read_operator_token
from fleettrio.ids import FleetId, Gid, HostId, TraceId, WallMs
from fleettrio.integrations import reply_spool
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.factory import remove_orphaned_output, terminate_orphans
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.worker_token import worker_token
from fleettrio.wire.gids import GATEWAY_SALT, HUMAN_SALT, derive_gid
from fleettrio.wire.signing import Signer, Verifier

WATCH_CAPACITY = 4_096
READ_CAPACITY = 4_096
LAUNCH_CAPACITY = 4_096
LOG_LIMIT = 2_000
"""The maximum length of one logged value, in characters."""
REUSED_BUFFER_BYTES = 8 * 1024 * 1024
GC_THRESHOLD = 20_000
"""The net allocations between collections of the youngest generation. They amount to a few megabytes at most."""

log = get_logger("daemon")


def main(env: Mapping[str, str] | None = None) -> int:
    """Run the daemon until it is stopped, and return the exit code. All configuration errors are printed together."""
    environment = os.environ if env is None else env
    try:
        config = load_config(environment)
        set_up_log(
            level=config.log.level,
            form=config.log.format,
            file=config.log.file,
            clean=lambda text: one_line(text, LOG_LIMIT),
            default_file=config.paths.log_file,
        )
        os.chdir("/")  # the directory it was started in may be deleted or unmounted
        for check in environment_problems(config, environment):
            log.warning(check.name, reason=check.reason, problem=check.detail, hint=check.fix)
        trio.run(run_daemon, config, environment)
    except FleetTrioError as error:
        print(f"error: {error}", file=sys.stderr)
        if error.hint:
            print(f"hint: {error.hint}", file=sys.stderr)
        return 2 if isinstance(error, ConfigError) else 3
    return 0


async def run_daemon(config: Config, env: Mapping[str, str]) -> None:
    """Run the daemon until it is stopped. Cancellation closes everything in order, with a time limit on each step."""
    clock = SystemClock(env)
    identity = load_identity(config.paths, config)
    async with (
        open_store(
            config.paths.store, at=clock.wall(), crash_limit=config.limits.deaths, keep_sent=config.store.keep_sent
        ) as store,
        open_listeners(config.metrics) as metrics_listeners,
    ):
        await adopt_identity(store, identity, config.paths)
        contents = await _load(store, identity.host, clock.wall())
        gateway = build_gateway(config, identity, contents, clock.wall(), profiles := Profiles(config, env))
        watch_send, watch_recv = trio.open_memory_channel[do.WatchEntity](WATCH_CAPACITY)
        read_send, read_recv = trio.open_memory_channel[StoreRequest](READ_CAPACITY)
        launch_send, launch_recv = trio.open_memory_channel[do.Launch | do.EndAgent](LAUNCH_CAPACITY)
        drift_send, drift_recv = trio.open_memory_channel[do.CheckDrift](DRIFT_CAPACITY)
        notify_send, notify_recv = trio.open_memory_channel[do.Notify](NOTIFY_CAPACITY)
        steer_send, steer_recv = trio.open_memory_channel[do.Steer](steering.MAX_JOBS)
        stall_detector = StallDetector(stall_limit(config.broker_section.heartbeat_s))
        token, stopping = read_operator_token(config.paths) or "", trio.Event()
        executor = Executor(
            gateway,
            store,
            clock,
            watch_send,
            read_send,
            drift_checks=drift_send,
            launches=launch_send,
            notifications=notify_send if config.notify.is_on else None,
            steering=steer_send,
            files=_file_task(config, gateway, clock, token),
            stall_detector=stall_detector,
            agent_states=AgentStateTracker(config.clients.tools_wait_s),
        )
        verifier = Verifier(identity.fleet)
        trust = TrustReloader(config, identity, verifier, executor)
        rotator = KeyRotator(config.paths, identity, executor, verifier.opener, trust.reload)
        _apply_problems(identity, gateway, store)
        bridge = _add_bridge(config, rotator.signer(identity.fleet_id), executor, verifier)
        relay = _relay(config, rotator.signer(identity.fleet_id), executor, verifier, contents.settings, trust)
        relay_admin = RelayAdmin(relay, gateway, config.paths, env) if relay else None
        environments = Inheritance(config.paths, env)
        await _recover(executor, environments, env, token)
        _tune_memory()
        async with trio.open_nursery() as local:
            local.start_soon(_run_signals, stopping, local.cancel_scope, trust, relay_admin)
            await local.start(watch_stalls, stall_detector, executor)
            await _start_disk_tasks(local, read_recv, executor)
            await _start_drift(local, drift_recv, executor)
            sessions, hooks, replies = await _replay_spools(local, config, executor, token)
            await _start_agent_watches(local, executor)
            exits = ExitTracker(config, gateway)
            await local.start(_run_agents, watch_recv, executor, environments, exits, replies, token)
            local.start_soon(run_steering, steer_recv, executor, config.paths)
            launches = _start_launches(local, launch_recv, config, profiles, executor, environments, env, token)
            _start_store_upkeep(local, executor, clock, config)
            local.start_soon(rotator.run)
            notifier = Notifier(config.notify, executor, env)
            await local.start(run_notify, notify_recv, notifier)
            links = await _start_links(local, config, env, executor)
            if bridge is not None:
                await local.start(bridge.run)
            await local.start(
                run_local_socket,
                config,
                executor,
                trust,
                rotator,
                relay_admin,
                links,
                launches,
                notifier,
                sessions,
                hooks,
                environments,
                _start_metrics(local, Collector(executor, trust, relay), metrics_listeners),
                _start_traffic_log(local, executor),
                stopping,
                token,
            )
            log.info("serving", host=identity.host, fleet=identity.fleet_id, socket=str(config.paths.socket))
            local.start_soon(relaunch_at_start, config, executor, env, token)
            await _run_sessions(config, identity, executor, verifier, trust, rotator, relay, stopping)
            log.info("stopping")
            local.cancel_scope.cancel()


async def _load(store: Store, host: HostId, now: WallMs) -> StoreContents:
    """Load the store, and finish its erasures while no commit waits for that."""
    contents = await store.load(now)
    with contextlib.suppress(StoreError):  # `run_scrubbing` tries again, and reports it
        await store.scrub(contents.erasures, host)
    return contents


async def _start_disk_tasks(
    nursery: trio.Nursery, reads: trio.MemoryReceiveChannel[StoreRequest], executor: Executor
) -> None:
    await nursery.start(run_reads, reads, executor)
    await nursery.start(executor.files.run, executor.handle)


async def _start_links(nursery: trio.Nursery, config: Config, env: Mapping[str, str], executor: Executor) -> SshLinks:
    links = SshLinks(config, env)
    await nursery.start(links.run)
    nursery.start_soon(report_links, links, executor)
    return links


async def _start_agent_watches(nursery: trio.Nursery, executor: Executor) -> None:
    await nursery.start(watch_session_files, executor)
    nursery.start_soon(watch_activity, executor)


async def _start_drift(
    nursery: trio.Nursery, checks: trio.MemoryReceiveChannel[do.CheckDrift], executor: Executor
) -> None:
    nursery.start_soon(run_root_walks, executor)
    await nursery.start(run_drift_checks, checks, executor)


def _start_launches(
    nursery: trio.Nursery,
    actions: trio.MemoryReceiveChannel[do.Launch | do.EndAgent],
    config: Config,
    profiles: Profiles,
    executor: Executor,
    inheritance: Inheritance,
    env: Mapping[str, str],
    token: str,
) -> LaunchRunner:
    launches = LaunchRunner(Launcher(config.paths, env), profiles, executor, inheritance, env, token)
    nursery.start_soon(launches.follow_profiles)
    nursery.start_soon(_run_launches, actions, launches)
    return launches


def _start_store_upkeep(nursery: trio.Nursery, executor: Executor, clock: SystemClock, config: Config) -> None:
    nursery.start_soon(run_pruning, executor.store, clock, config)
    nursery.start_soon(run_indexing, executor.store.history)
    nursery.start_soon(run_scrubbing, executor, config.paths, config.bridge_root)


def _start_traffic_log(nursery: trio.Nursery, executor: Executor) -> TrafficLog:
    traffic = TrafficLog(executor)
    nursery.start_soon(traffic.run)
    return traffic


def _apply_problems(identity: Identity, gateway: Gateway, store: Store) -> None:
    """Enter safe mode if the store asks for it, and log the problems found at start-up."""
    gateway.set_safe_mode(store.crash_guard.safe_mode_reason)
    for kind, detail in store.health.incidents().items():
        log.error("store incident", kind=kind, problem=detail, hint="fleettrio doctor")
    if identity.problem:
        log.error("identity", problem=identity.problem)
    if gateway.safe_mode_reason:
        log.error("safe mode", reason=gateway.safe_mode_reason, hint="fleettrio doctor --fix safe")


def _file_task(config: Config, gateway: Gateway, clock: SystemClock, operator_token: str) -> FileTask:
    blobs = Blobs(config.paths.files_dir, gateway.settings.me.host, config.files, config.store.retention_days)
    return FileTask(blobs, Handles(operator_token), gateway, clock)


def _add_bridge(config: Config, signer: Signer, executor: Executor, verifier: Verifier) -> BridgeTask | None:
    """Create and register the bridge's task if any host is bridged."""
    if not executor.gateway.roster.bridged:
        return None
    bridge = BridgeTask(Root(config.bridge_root), executor, signer, verifier)
    executor.set_bridge(bridge)
    return bridge


def _relay(
    config: Config,
    signer: Signer,
    executor: Executor,
    verifier: Verifier,
    stored: Mapping[str, str],
    trust: TrustReloader,
) -> RelayService | None:
    """Create the relay if this host is one."""
    home = config.broker()
    if not config.regions.name or home is None:
        return None
    from fleettrio.daemon.broker.amqp import open_session  # a standalone daemon never loads the AMQP libraries

    return RelayService(
        config.regions, home, open_session, executor, signer, verifier, stored, config.paths, trust.distributor
    )


def _tune_memory() -> None:
    """Tune the garbage collector and the allocator for a long-running process."""
    # Scanning the objects that live as long as the daemon would cost a tenth of its time under load. Reference counting
    # frees nearly all later objects, except for a few cycles left by finished tasks.
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, *gc.get_threshold()[1:])
    # glibc returns large buffers to the kernel, only to fault their pages in again for the next message. Freeing one
    # block raises the size up to which it reuses them, and lets its heap keep twice that much.
    bytes(REUSED_BUFFER_BYTES)


async def _collect_garbage(_: object) -> None:
    """Free the previous session's connections and tasks, whose reference cycles can outlive many later sessions."""
    gc.collect()


def _gateway_identity(identity: Identity, fleet_id: FleetId) -> GatewayIdentity:
    return GatewayIdentity(
        host=identity.host,
        fleet_id=fleet_id,
        gid=derive_gid(fleet_id, identity.host, GATEWAY_SALT),
        human=human_of(fleet_id, identity.host),
        key_gen=identity.key_gen,
    )


def _coordinator(config: Config, identity: Identity) -> CoordinatorSettings | None:
    """Return this host's coordinator settings, or None if it has no coordinator or lacks that fleet file."""
    section, fleet = config.coordinator, load_fleet(config.paths.of_coordinator)
    if not section.uris or fleet is None:
        return None
    me = _gateway_identity(identity, fleet.fleet_id)
    return CoordinatorSettings(me=me, coord_id=section.coord_id, lead=section.lead, fleet=fleet)


def build_gateway(
    config: Config, identity: Identity, contents: StoreContents, now: WallMs, profiles: Profiles
) -> Gateway:
    """Build this host's gateway from its configuration, its identity and the contents of its store."""
    me, coordinator = _gateway_identity(identity, identity.fleet_id), _coordinator(config, identity)
    is_missing = bool(config.coordinator.uris) and coordinator is None
    no_coordinator = "the coordinator's fleet file has not been imported yet" if is_missing else ""
    entities = {entity.gid: entity for entity in contents.entities}
    if me.human not in entities:
        entities[me.human] = Entity(gid=me.human, name="human", salt=HUMAN_SALT, since=now)
    is_owner = config.paths.owner_key_file.exists()  # it grants the rights itself
    return Gateway(
        Settings(
            me=me,
            fleet=identity.fleet,
            version=fleettrio.__version__,
            standalone=config.is_standalone,
            is_behind_link=bool(config.broker_section.socket),
            is_owner=is_owner,
            awaits_fleet_file=not config.is_standalone,
            epoch=max(int(contents.settings.get(epochs.SETTING, "0")) + 1, now),
            trace_id=TraceId(secrets.token_hex(16)),
            store_created_at=contents.created_at,
            is_restored=clock_guard.RESTORED_SETTING in contents.settings,
            highest_wall=WallMs(int(contents.settings.get(clock_guard.SETTING, "0"))),
            received_until=WallMs(int(contents.settings.get(clock_guard.RECEIVED_SETTING, "0"))),
            paused=contents.settings.get(pause.SETTING, ""),
            operator_seen_at=WallMs(int(contents.settings.get(operator.SETTING, "0"))),
            notify_on=config.notify.on,
            notify_interval_s=config.notify.interval_s,
            receipt_delay_s=RECEIPT_DELAY_S,
            limits=InboxLimits(config.limits.inbox_messages, config.limits.inbox_bytes, config.limits.deliveries),
            refused_copies=stored_copies(contents.settings),
            pool_standings=contents.settings.get(resting.SETTING, ""),
            activity=contents.settings.get(activity.SETTING, ""),
            inactive_agents=contents.settings.get(inactive.SETTING, ""),
            delegates=contents.settings.get(delegates.SETTING, ""),
            budgets=contents.settings.get(budgets.SETTING, ""),
            requires_encryption=config.host.encryption == "required",
            same_project=config.host.same_project,
            allows_steering=config.host.remote_steering,
            known_rights=None if is_owner else contents.settings.get(rights.setting_name(me.fleet_id), ""),
            loops=LoopLimits(
                budget=config.loops.budget,
                repeats=config.loops.repeats,
                pair_burst=config.loops.pair_burst,
                pair_interval_ms=round(config.loops.pair_interval_s * 1000),
                recipient_burst=config.loops.recipient_burst,
                recipient_interval_ms=round(config.loops.recipient_interval_s * 1000),
            ),
            body_limit=config.limits.body_bytes,
            bridged=frozenset(HostId(host) for host in config.bridge.hosts if host != me.host),
            coordinator=coordinator,
            coordinator_error=no_coordinator,
            profiles=profiles.spawnable(),
        ),
        RestoredState(
            entities=tuple(entities.values()),
            inbox=contents.inbox,
            delivered=contents.delivered,
            unmarked_replies=contents.unmarked_replies,
            sent=contents.sent,
            peers=contents.peers,
            remote_entities=contents.peer_entities,
            spawns=contents.spawns,
            claims=contents.claims,
            erasures=contents.erasures,
            jobs=contents.jobs,
            resend_bodies=contents.resend_bodies,
            unreported=contents.unreported,
            seq=contents.next_seq - 1,
        ),
    )


async def _recover(executor: Executor, environments: Inheritance, env: Mapping[str, str], token: str) -> None:
    """Take over the previous daemon's work, and remove the programs and files of agents that no longer exist."""
    await executor.start()
    await report_received(executor, env, token)
    entities = executor.gateway.roster.entities
    with isolated("cleanup"):
        await terminate_orphans(filter(_needs_delivery_task, entities.values()), env)
        environments.keep_only(entities)
        remove_orphaned_output(entities, env)


async def _run_sessions(
    config: Config,
    identity: Identity,
    executor: Executor,
    verifier: Verifier,
    trust: TrustReloader,
    rotator: KeyRotator,
    relay: RelayService | None,
    stopping: trio.Event,
) -> None:
    """Supervise a session with each configured broker (fleet and coordinator) until `stopping` is set."""
    sessions = []
    fleet, leads, settings = config.broker(), config.coordinator_broker(), executor.gateway.settings.coordinator
    if fleet is None and leads is None:
        await stopping.wait()
        return
    from fleettrio.daemon.broker.amqp import (  # a standalone daemon never loads the AMQP libraries
        open_adapter,
        open_lanes,
    )

    enrolment = Enrolment(config.paths, executor, trust)
    clean_up = functools.partial(remove_former_inboxes, executor)

    def session(settings: BrokerSettings, realm: Realm, fleet_id: FleetId, verifier: Verifier) -> Session:
        return Session(
            settings=settings,
            open_lanes=open_lanes,
            realm=realm,
            signer=rotator.signer(fleet_id),
            verifier=verifier,
            body_limit=config.limits.body_bytes,
            beat_s=config.timers.beat_s,
            grace_s=config.timers.grace_s,
            restore_s=config.timers.restore_s,
            stopping=stopping,
            distributor=trust.distributor if realm is executor else None,
            tasks=(_collect_garbage, rotator.serve_owner, clean_up, *enrolment.tasks) if realm is executor else (),
        )

    if fleet is not None:
        sessions.append(session(fleet, executor, identity.fleet_id, verifier))
    if leads is not None and settings is not None and trust.coordinator is not None:
        sessions.append(session(leads, CoordinatorRealm(executor), settings.me.fleet_id, trust.coordinator))
    if not sessions:
        await stopping.wait()
        return
    async with open_adapter(), trio.open_nursery() as background:
        background.start_soon(trust.logins.run)
        if relay is not None:
            background.start_soon(relay.run)
        async with trio.open_nursery() as supervisors:
            for one in sessions:
                supervisors.start_soon(run_supervisor, one)
        background.cancel_scope.cancel()


async def _replay_spools(
    nursery: trio.Nursery, config: Config, executor: Executor, token: str
) -> tuple[Sessions, HookMethods, SpooledReplies]:
    """Apply the replies and hook events that were saved while no daemon ran, and then start the core's timers.

    This comes before the agents are watched: one may have answered and quit.
    """
    replies = SpooledReplies(executor, config.paths.state_dir / reply_spool.FOLDER, token)
    executor.set_reply_spool(replies.send)
    await replies.start()
    sessions, evidence = Sessions(executor), TranscriptWatcher(HookDeliverer(executor))
    spool = Spool(config.paths.socket.with_name("hooks"), lambda: not executor.gateway.store_error)
    wait_s, on_exit = config.clients.approval_wait_s, LaunchRecords(config.paths).unmark
    hooks = HookMethods(executor, sessions, evidence, Digests(executor), spool, wait_s, on_exit)
    await nursery.start(run_transcript_watcher, evidence)
    await nursery.start(hooks.run_replay)
    await nursery.start(run_sweep, executor)
    return sessions, hooks, replies


def _start_metrics(
    nursery: trio.Nursery, collector: Collector, listeners: Sequence[trio.SocketListener]
) -> Callable[[], Awaitable[bytes]]:
    """Serve the metrics over HTTP on each listener, and return the function that scrapes them."""
    endpoint = Endpoint(collector.scrape, nursery.start_soon)
    for listener in listeners:
        nursery.start_soon(endpoint.serve, listener)
    return collector.scrape


async def _run_signals(
    stopping: trio.Event, scope: trio.CancelScope, trust: TrustReloader, relay: RelayAdmin | None
) -> None:
    """Stop gracefully on SIGTERM or SIGINT, and immediately on a second one. Reload on SIGHUP."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async for number in signals:
            if number == signal.SIGHUP:
                await _reload(trust, relay)
            elif stopping.is_set():
                scope.cancel()
            else:
                log.info("shutdown requested", signal=signal.Signals(number).name)
                stopping.set()


async def _reload(trust: TrustReloader, relay: RelayAdmin | None) -> None:
    """Reload the fleet file and then `[regions]`, whose links may name hosts that were just added."""
    try:
        await trust.reload()
    except ConfigError as error:
        log.error("fleet file reload failed", problem=str(error))
    if relay is not None:
        try:
            log.info("relay reloaded", links=relay.reload().links)
        except ConfigError as error:
            log.error("relay reload failed", problem=str(error))


async def _run_launches(actions: trio.MemoryReceiveChannel[do.Launch | do.EndAgent], launches: LaunchRunner) -> None:
    """Run each start or stop of an agent in its own task. Cancellation leaves the agents running."""
    async with trio.open_nursery() as nursery:
        async for action in actions:
            nursery.start_soon(launches.run, action)


async def _run_agents(
    watches: trio.MemoryReceiveChannel[do.WatchEntity],
    executor: Executor,
    environments: Inheritance,
    exits: ExitTracker,
    replies: SpooledReplies,
    operator_token: str,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run a delivery task for each agent that needs one, and restart it when the agent's attachment changes."""
    task_status.started()
    running: dict[Gid, AgentTask] = {}
    ending: dict[Gid, trio.Event] = {}
    try:
        async with trio.open_nursery() as nursery:
            async for watch in watches:
                entity = watch.entity
                nursery.start_soon(exits.track, entity.gid)
                current = executor.gateway.roster.entities.get(entity.gid)
                if watch.present and (current is None or current.is_detached or current.status == "stopping"):
                    continue  # a detach or stop has overtaken this action while it waited for its commit
                before = running.get(entity.gid)
                if before and not before.is_outdated(watch):
                    continue
                if before:
                    running.pop(entity.gid).cancel()
                    ending = {gid: finished for gid, finished in ending.items() if not finished.is_set()}
                    ending[entity.gid] = before.finished
                if watch.present and entity.program and not await nursery.start(watch_program, entity, executor):
                    continue
                if watch.present and _needs_delivery_task(entity):
                    replies.expect(entity)
                    task = AgentTask(entity, executor, environments, worker_token(operator_token, entity))
                    running[entity.gid] = task
                    await nursery.start(task.run, ending.get(entity.gid))
    finally:
        await _end_programs(watches, running)


async def _end_programs(watches: trio.MemoryReceiveChannel[do.WatchEntity], running: Mapping[Gid, AgentTask]) -> None:
    """Stop the programs of agents that were detached just before shutdown: the next daemon will not know them."""
    with trio.CancelScope(shield=True):
        async with trio.open_nursery() as nursery:
            for watch in _drain(watches):
                task = running.get(watch.entity.gid)
                if task and task.is_outdated(watch):
                    nursery.start_soon(task.end_program)


def _drain(watches: trio.MemoryReceiveChannel[do.WatchEntity]) -> Iterator[do.WatchEntity]:
    """Yield the items left in the channel."""
    with contextlib.suppress(trio.WouldBlock, trio.EndOfChannel):
        while True:
            yield watches.receive_nowait()


def _needs_delivery_task(entity: Entity) -> bool:
    """Return whether the entity has a target to watch.

    An agent that is away is still watched unless it was detached, because it may return, even after a daemon restart.
    """
    if (entity.transport == "pull" and not entity.target) or entity.status == "gone":
        return False
    return entity.status != "away" or entity.wakes
