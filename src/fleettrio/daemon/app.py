"""Assemble all method handlers and serve them on the local socket and the token socket."""

import functools
import os
from collections.abc import Awaitable, Callable, Mapping

import trio

from fleettrio._util.processes import is_hidden_from
from fleettrio.config.settings import Config
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.agents.launch.inheritance import Inheritance
from fleettrio.daemon.agents.launch.launcher import server_name
from fleettrio.daemon.agents.launch.profiles import Profiles
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.fleet.rotation import KeyRotator
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.fleet.trust import TrustReloader
from fleettrio.daemon.hooks.handler import HookMethods
from fleettrio.daemon.mcp.context import McpContext
from fleettrio.daemon.mcp.endpoint import McpEndpoint
from fleettrio.daemon.methods.activity.methods import ActivityMethods
from fleettrio.daemon.methods.activity.traffic import TrafficLog
from fleettrio.daemon.methods.admin.dead_letters import DeadLetterMethods
from fleettrio.daemon.methods.admin.hosts import HostMethods
from fleettrio.daemon.methods.admin.metrics import MetricsMethods
from fleettrio.daemon.methods.admin.operator import OperatorMethods
from fleettrio.daemon.methods.admin.overview import OverviewMethods
from fleettrio.daemon.methods.admin.pause import PauseMethods
from fleettrio.daemon.methods.admin.regions import RegionMethods
from fleettrio.daemon.methods.admin.rotation import RotationMethods
from fleettrio.daemon.methods.admin.ssh_links import LinkMethods
from fleettrio.daemon.methods.admin.status import StatusMethods
from fleettrio.daemon.methods.agents.attach import AttachMethods
from fleettrio.daemon.methods.agents.claims import ClaimMethods
from fleettrio.daemon.methods.agents.delegates import Delegates
from fleettrio.daemon.methods.agents.prune import PruneMethods
from fleettrio.daemon.methods.agents.relaunch import RelaunchMethods
from fleettrio.daemon.methods.agents.spawn import SpawnMethods
from fleettrio.daemon.methods.attention.items import LocalItems
from fleettrio.daemon.methods.attention.managed import ManagedHosts
from fleettrio.daemon.methods.attention.methods import AttentionMethods
from fleettrio.daemon.methods.messages.ask import AskMethods
from fleettrio.daemon.methods.messages.erase import EraseMethods
from fleettrio.daemon.methods.messages.files import FileMethods
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.methods.messages.history import HistoryMethods
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.methods.messages.trace import TraceMethods
from fleettrio.daemon.methods.messages.work import WorkMethods
from fleettrio.daemon.methods.runs.methods import RunMethods
from fleettrio.daemon.methods.runs.pruning import prune_runs
from fleettrio.daemon.methods.runs.runners import Runners
from fleettrio.daemon.methods.teams.methods import team_methods
from fleettrio.daemon.notify import Notifier
from fleettrio.daemon.regions.admin import RelayAdmin
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket import token_socket
from fleettrio.daemon.socket.admission import Admission
from fleettrio.daemon.socket.auth.callers import CallerRules, TokenUse, hash_token
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.daemon.socket.auth.terminals import terminal_doubt
from fleettrio.daemon.socket.host_calls import HostCalls
from fleettrio.daemon.socket.listener import serve, serve_all
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.store.former_gids import FormerGids
from fleettrio.ids import Gid
from fleettrio.transports.worker_token import worker_token


async def run_local_socket(
    config: Config,
    executor: Executor,
    trust: TrustReloader,
    rotator: KeyRotator,
    relay: RelayAdmin | None,
    links: SshLinks,
    launches: LaunchRunner,
    notifier: Notifier,
    sessions: Sessions,
    hooks: HookMethods,
    environments: Inheritance,
    scrape: Callable[[], Awaitable[bytes]],
    traffic: TrafficLog,
    stopping: trio.Event,
    operator_token: str,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve local clients until cancelled. The `down` method sets `stopping` to shut the daemon down.

    See `socket.listener.serve` for start-up and errors.
    """
    uses, admission = TokenUse(), Admission()
    host_calls = HostCalls(executor)
    methods: dict[str, Handler] = {}
    runner_env = {**launches.env, config.paths.command_mark: "1"}
    runners = Runners(config.paths, executor.gateway.settings.me.host, Delegates(executor), runner_env)
    items = LocalItems(executor, runners.summaries, launches.launcher.worktree_folder)
    attention = AttentionMethods(executor, ManagedHosts(executor, host_calls, methods), notifier, items)
    heads = Heads(executor, host_calls)
    messages = InspectMethods(executor, heads)
    operator = OperatorMethods(executor, notifier)
    attach, files = AttachMethods(executor, uses, environments), FileMethods(executor)
    activity = ActivityMethods(executor, traffic)
    relaunch = RelaunchMethods(executor, launches, environments)
    work = WorkMethods(executor, messages.waiting)
    handlers = (
        messages,
        work,
        files,
        attach,
        StatusMethods(
            executor,
            config,
            executor.clock.now().wall,
            trust,
            stopping.set,
            notifier,
            hooks.last_seen,
            relay,
            links,
            admission.checks,
        ),
        RegionMethods(executor, relay),
        HostMethods(executor),
        LinkMethods(links),
        RotationMethods(rotator),
        TraceMethods(executor),
        HistoryMethods(executor),
        EraseMethods(executor),
        ClaimMethods(executor),
        AskMethods(executor, messages),
        SpawnMethods(executor, host_calls, launches.refresh_profiles),
        messages.steering,
        PruneMethods(executor, launches.launcher, functools.partial(prune_runs, runners)),
        relaunch,
        RunMethods(config.paths, executor, host_calls, launches, runners, links),
        DeadLetterMethods(executor, trust),
        PauseMethods(executor),
        OverviewMethods(executor),
        activity,
        attention,
        MetricsMethods(scrape),
        operator,
        hooks,
    )
    methods |= {name: method for handler in handlers for name, method in handler.methods().items()}
    methods |= team_methods(config.paths, executor, host_calls, launches, heads)
    methods |= {name: attach.reviving(methods[name]) for name in ("pull", "work")}
    methods["detach"] = relaunch.unmarking(methods["detach"])
    methods["send_many"] = activity.noting_batches(methods["send_many"])

    async def on_disconnect(connection: Connection) -> None:
        activity.on_disconnect(connection)
        work.on_disconnect(connection)
        await messages.waiting.on_disconnect(connection, hung_up=not stopping.is_set())
        await files.on_disconnect(connection)

    mcp = McpEndpoint(McpContext(methods, executor, sessions, on_disconnect, launches.refresh_profiles))
    methods["attach"] = mcp.preloading(methods["attach"])
    shared = token_socket.restricted(methods)
    shared_mcp = McpEndpoint(McpContext(shared, executor, sessions, on_disconnect, launches.refresh_profiles))
    socket = functools.partial(
        serve,
        callers=_callers(config, executor.gateway, executor.store.former_gids, uses, operator_token, launches.profiles),
        batch_handlers=messages.sending.batch_handlers() | messages.waiting.batch_handlers(),
        on_close=on_disconnect,
        admission=admission,
    )
    await serve_all(
        # The token socket comes first, because `fleettrio up` returns once the main one answers.
        functools.partial(
            socket,
            config.paths.token_socket,
            shared,
            streams={"mcp": shared_mcp.serve},
            is_token_only=True,
        ),
        functools.partial(socket, config.paths.socket, methods, streams={"mcp": mcp.serve}, on_call=operator.on_call),
        runners.run,
        *([attention.watch] if config.notify.is_on else []),
        task_status=task_status,
    )


def _callers(
    config: Config, gateway: Gateway, former: FormerGids, uses: TokenUse, operator_token: str, profiles: Profiles
) -> CallerRules:
    """Build the rules that identify the operator and the local agents, including agents that are still starting."""
    roster, started = gateway.roster, gateway.spawns.active_row

    def entities() -> tuple[Entity, ...]:
        return (*roster.entities.values(), *roster.starting.values())

    def extra_tokens() -> Mapping[bytes, Gid]:
        return {
            hash_token(token): entity.gid
            for entity in entities()
            for gid in former.all_of(entity.gid)
            if (token := worker_token(operator_token, entity, started=started(entity.gid) is not None, gid=gid))
        }

    token_file = os.path.realpath(config.paths.token_file)
    read_process(os.getpid())  # on macOS the first look-up imports psutil, which a hook has no time for
    return CallerRules(
        uid=os.getuid(),
        human=gateway.settings.me.human,
        entities=entities,
        read=read_process,
        operator_hash=hash_token(operator_token) if operator_token else b"",
        extra_tokens=extra_tokens,
        uses=uses,
        doubt=functools.partial(terminal_doubt, server_name(config.paths)),
        command_mark=config.paths.command_mark,
        is_sandboxed=lambda pid: profiles.has_sandboxes and is_hidden_from(pid, token_file),
    )
