"""Track which agents should be running, and run `fleettrio relaunch` at start-up if that is configured."""

import subprocess
import sys
from collections.abc import Mapping

import msgspec
import trio

from fleettrio._util.environment import inheritable, without_secrets
from fleettrio._util.observe import get_logger
from fleettrio.config.settings import Config
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, AgentStatus, Entity
from fleettrio.daemon.agents.agent_watch import wait_for_exit
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.records import LaunchRecords
from fleettrio.daemon.agents.launch.variables import SETTINGS
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.daemon.runtime.warn import tell_operator
from fleettrio.ids import Gid
from fleettrio.panes.processes import Process
from fleettrio.schema.relaunch import Relaunched, RelaunchReport

log = get_logger("relaunch")


def is_spawned(entity: Entity, gateway: Gateway) -> bool:
    """Return whether the agent runs in a terminal that the launcher opened, and was not attached elsewhere since."""
    return gateway.spawns.needs_adoption(entity.gid) and not entity.program


def process_of_agent(entity: Entity, gateway: Gateway) -> Process | None:
    """Return the process that the agent last had, if it is known."""
    if is_spawned(entity, gateway):
        return Process(entity.pid, gateway.spawns.rows[entity.gid].started)
    return Process(entity.program, entity.started) if entity.program else None


class ExitTracker:
    """Marks agents as running or exited. An exit is confirmed once the daemon has outlived it by `window_s`."""

    def __init__(self, config: Config, gateway: Gateway) -> None:
        self._records = LaunchRecords(config.paths)
        self._gateway = gateway
        self._window_s = config.relaunch.window_s
        self._watched: dict[Gid, Process] = {}
        with isolated("exit tracking"):
            self._records.recover(gateway.roster.entities)

    async def track(self, gid: Gid) -> None:
        """Follow the agent's process until it has ended. Run this in a new task whenever the attachment changes."""
        entity = self._gateway.roster.entities.get(gid)
        with isolated("exit tracking", gid):
            if entity is None or entity.status == AgentStatus.STOPPING:
                self._watched.pop(gid, None)
                self._records.remove(gid)
            elif (process := process_of_agent(entity, self._gateway)) is None:
                self._watched.pop(gid, None)
                self._records.unmark(gid)
            elif not entity.is_detached and self._watched.get(gid) != process and process.is_alive:
                await self._follow(gid, process)

    async def _follow(self, gid: Gid, process: Process) -> None:
        self._watched[gid] = process
        self._records.mark_running(gid)
        await wait_for_exit(process)
        if self._watched.get(gid) == process:
            self._records.mark_exited(gid)
            await trio.sleep(self._window_s)
        if self._watched.get(gid) == process:
            self._records.confirm_exit(gid)


async def run_relaunch(env: Mapping[str, str], operator_token: str, *arguments: str) -> list[Relaunched]:
    """Run `fleettrio relaunch` as the operator, in the daemon's environment. Raises `LaunchError`."""
    done = await trio.run_process(
        [sys.executable, "-P", "-m", "fleettrio", "relaunch", "--json", *arguments],
        env={**inheritable(without_secrets(env)), "FLEETTRIO_TOKEN": operator_token},
        stdin=subprocess.DEVNULL,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        start_new_session=True,
    )
    try:
        return msgspec.json.decode(done.stdout, type=RelaunchReport).agents
    except msgspec.MsgspecError:
        raise LaunchError("runtime", done.stderr.decode(errors="replace").strip().removeprefix("error: ")) from None


async def relaunch_at_start(config: Config, executor: Executor, env: Mapping[str, str], operator_token: str) -> None:
    """If configured, run `fleettrio relaunch` and report the outcomes. Cancellation leaves agents running."""
    if not config.relaunch.at_start:
        return
    with isolated("relaunch"):
        try:
            agents = await run_relaunch(env, operator_token)
        except LaunchError as error:
            log.error("relaunch failed", problem=str(error))
            await tell_operator(executor, "No agents were relaunched; run `fleettrio relaunch` to see why")
            return
        for agent in agents:
            if agent.outcome == "failed":
                log.error("agent not relaunched", agent=agent.name, reason=agent.reason, detail=agent.detail)
            else:
                log.info("agent relaunched", agent=agent.name, outcome=agent.outcome, dropped=" ".join(agent.dropped))
        held = {one.name for one in executor.gateway.roster.entities.values() if one.transport in COMMAND_TRANSPORTS}
        if lines := [_warning(agent) for agent in agents if agent.detail and agent.name not in held]:  # told already
            await tell_operator(executor, "\n".join(lines))


def _warning(agent: Relaunched) -> str:
    if agent.outcome != "failed":
        return f"{agent.name} was relaunched, but {agent.detail}"
    # Other details can quote the agent's screen, which must not appear as the operator's words.
    why = agent.detail if agent.reason == SETTINGS else f"run `fleettrio relaunch {agent.name}` to see why"
    return f"{agent.name} was not relaunched ({agent.reason}): {why}"
