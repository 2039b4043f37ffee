"""`fleettrio relaunch`: start agents again, with their conversations.

The daemon starts spawned agents. The others start as with `fleettrio HARNESS --detach`, in this command's environment,
because their API keys were not saved. An agent stays away unless it gets the provider and restrictions that it had.
"""

import contextlib
import os
import shlex
import shutil
import sys
import time
from pathlib import Path

import click
import msgspec

from fleettrio._util.files import locked
from fleettrio.cli.agents.start import START_TIMEOUT_S, ensure_daemon
from fleettrio.cli.common.connect import TOKEN_VARIABLE, connect, try_connect
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import ProgressLine, echo, note, print_error, print_json, warn
from fleettrio.cli.common.panes import NewPane
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.client.connection import CallFailed, Client
from fleettrio.config.paths import resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.records import LaunchRecord, LaunchRecords
from fleettrio.daemon.agents.launch.variables import MISSING, SETTINGS, Restored, Variables
from fleettrio.errors import FAILED, ConfigError, FleetTrioError
from fleettrio.integrations.acp.command import ACP
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.versions import ask_version
from fleettrio.schema import Empty
from fleettrio.schema.relaunch import Candidate, Candidates, Relaunched, RelaunchReport, Respawn
from fleettrio.schema.teams import RELAUNCH_S, Members, RelaunchOn, Team
from fleettrio.transports.text.sanitise import one_line

_POLL_S = 0.1
_MAX_DETAIL = 900
_OUTCOMES = {
    "resumed": ("resumed its conversation", "would resume its conversation"),
    "fresh": ("started with a new conversation", "would start with a new conversation"),
    "running": ("is already running", "is already running"),
}
"""The text for each outcome, without and with `--dry-run`."""


class _Request(msgspec.Struct, frozen=True):
    fresh: bool
    dry_run: bool
    accept: list[str]
    options: list[str]


@click.command(
    epilog="\b\nExamples:\n  fleettrio relaunch\n  fleettrio relaunch --dry-run\n  fleettrio relaunch group:crew"
)
@click.argument("names", nargs=-1, metavar="[NAME[@HOST]]...")
@click.option("--dry-run", is_flag=True, help="Show what would be started.")
@click.option("--fresh", is_flag=True, help="Start the named agents with new conversations.")
@click.option(
    "--accept",
    multiple=True,
    metavar="SETTING",
    help="Start the named agents with this variable, option or part of a profile as it is now (repeatable).",
)
@click.option(
    "--with", "options", default="", metavar="OPTIONS", help="Pass the named agent options that were not saved."
)
@json_option
def relaunch(
    names: tuple[str, ...], dry_run: bool, fresh: bool, accept: tuple[str, ...], options: str, as_json: bool
) -> int:
    """Start agents again, with their conversations.

    Without names, starts the agents that were running when the host went down. With names or group:NAME, also starts
    agents that have exited or that `stop --keep` put away, here or on a host that this one manages.

    They start in the background, one at a time, and keep their ids and inboxes. Initial prompts and interrupted tasks
    are not repeated. An agent stays away if a variable or option that could select its provider or restrict it is
    missing or has changed. Exits with 3 if an agent cannot be started.
    """
    if (fresh or accept) and not names:
        raise click.UsageError(f"{'--fresh' if fresh else '--accept'} requires the names of the agents")
    if options and len(names) != 1:
        raise click.UsageError("--with requires the name of one agent")
    try:
        request = _Request(fresh, dry_run, list(accept), shlex.split(options))
    except ValueError as error:
        raise click.UsageError(f"cannot split the value of --with into words: {error}") from None
    records, results = LaunchRecords(resolve_paths(os.environ)), []
    with _connect(dry_run=dry_run) as client:
        for name in _choose(client, names):
            with ProgressLine() as line:
                line.show(f"starting {name}")
                result = (
                    _relaunch_there(client, name, request)
                    if "@" in name
                    else _relaunch_here(client, name, records, request)
                )
            if result is None:
                continue
            results.append(result)
            if not as_json:
                _print_result(results[-1], dry_run=dry_run)
        if as_json:
            print_json(RelaunchReport(results))
        else:
            _print_advice(client, results, dry_run=dry_run)
    return FAILED if any(result.outcome == "failed" for result in results) else 0


def _connect(*, dry_run: bool) -> Client:
    """Connect to the daemon, and start it if necessary, unless that would relaunch the agents during a dry run."""
    if client := try_connect():
        return client
    return connect() if dry_run and load_config(os.environ).relaunch.at_start else ensure_daemon()


def _candidates(client: Client) -> dict[str, Candidate]:
    found: Candidates = client.call("relaunch.candidates", Empty())
    return {agent.name: agent for agent in found.agents}


def _choose(client: Client, names: tuple[str, ...]) -> list[str]:
    """Return the names of local agents, and the addresses of others."""
    agents, host, chosen = _candidates(client), client.welcome.host, list[str]()
    if not names:
        return [agent.name for agent in agents.values() if agent.state == "lost"]
    for name in (name.removesuffix(f"@{host}") if ":" not in name else name for name in names):
        if "@" in name or ":" in name:
            chosen += (address.removesuffix(f"@{host}") for address in _members(client, name))
        elif name in agents:
            with contextlib.suppress(CallFailed):  # only for its warnings
                _members(client, name)
            chosen.append(name)
        else:
            hint = f"name another host's agent as {name}@HOST; this host has {', '.join(agents) or 'no agents'}"
            raise FleetTrioError(f"there is no agent {name!r} on {host}", hint=hint)
    return [*dict.fromkeys(chosen)]


def _members(client: Client, address: str) -> list[str]:
    """Return the agents of an address, and warn of outdated ones. A group means its members in this project, if any."""
    team: Members = client.call("team", Team([address], cwd=reportable_directory(required=False)))
    for warning in team.warnings:
        warn(one_line(warning, _MAX_DETAIL))
    own = [member for member in team.members if not member.is_foreign] or team.members
    for member in team.members:
        if member not in own:
            note(f"{member.address} is skipped: it works in another project")
    return [member.address for member in own]


def _relaunch_there(client: Client, address: str, request: _Request) -> Relaunched:
    name, _, host = address.partition("@")
    params = RelaunchOn(
        host=host,
        name=name,
        fresh=request.fresh,
        dry_run=request.dry_run,
        accept=request.accept,
        options=shlex.join(request.options),
    )
    try:
        result: Relaunched = client.call("relaunch.on", params, RELAUNCH_S + 20)
    except CallFailed as error:
        return Relaunched(address, "failed", error.reason, "; ".join(filter(None, (str(error), error.hint))))
    return msgspec.structs.replace(result, name=address)


def _relaunch_here(client: Client, name: str, records: LaunchRecords, request: _Request) -> Relaunched | None:
    with locked(records.folder):  # two commands must not start the same agent
        agent = _candidates(client).get(name)
        return _relaunch(client, agent, records, request) if agent else None


def _relaunch(client: Client, agent: Candidate, records: LaunchRecords, request: _Request) -> Relaunched:
    if agent.state in ("running", "starting"):
        return Relaunched(agent.name, "running")
    if agent.is_spawned or agent.is_held:
        if request.options:
            raise click.UsageError(f"--with does not apply to {agent.name}, whose command the daemon knows in full")
        respawn = Respawn(agent.name, request.fresh, request.dry_run, request.accept)
        result: Relaunched = client.call("relaunch.respawn", respawn)
        return result
    try:
        record = _record(agent, records)
        resume, arguments = integration_of(agent.harness).resume, [*record.arguments, *request.options]
        dropped = [name for name in record.dropped if name not in resume.names(request.options)]
        variables = Variables(records, [agent.harness, *arguments], agent.cwd)
        restored = variables.restore(record, os.environ, request.accept)
        restored.differences |= {name: MISSING for name in dropped if name not in request.accept}
        env = _environment(agent, record, restored.env)
        if restored.differences:
            return restored.refusal(agent.name, _remedy(agent, restored, dropped))
        resuming = () if request.fresh else resume.continuing(agent.session, env)
        if not request.dry_run:
            _start(client, agent, [*resuming, *arguments], env)
    except FleetTrioError as error:
        reason = error.reason if isinstance(error, LaunchError) else "runtime"
        detail = "; ".join(filter(None, (str(error), error.hint)))
        return Relaunched(agent.name, "failed", reason, one_line(detail.encode(errors="replace"), _MAX_DETAIL))
    return msgspec.structs.replace(restored.success(agent.name, is_resumed=bool(resuming)), dropped=dropped)


def _remedy(agent: Candidate, restored: Restored, dropped: list[str]) -> str:
    options = [name for name in restored.differences if name in dropped]
    given = " ".join(f"{name}=..." if " " in name else f"{name} ..." for name in options)
    command = f"run `fleettrio relaunch {agent.name}{f' --with={shlex.quote(given)}' if options else ''}`"
    if len(options) < len(restored.differences):
        command += " with the variables that it was started with"
    return command


def _record(agent: Candidate, records: LaunchRecords) -> LaunchRecord:
    if agent.harness == ACP:
        command = f"fleettrio acp --name {agent.name} -- COMMAND"
        raise LaunchError("record", f"it was detached; in {agent.cwd}, `{command}` continues its conversation")
    if agent.harness not in HARNESSES:
        raise LaunchError("record", "it was not started by fleettrio; start its program and attach it again")
    try:
        record = records.load(agent.gid)
        if record is not None and record.program == agent.program != 0:
            return record
        problem = "it has no launch record, because it was attached or started by an earlier release"
    except ConfigError as error:
        problem = str(error)
    resuming = " ".join(integration_of(agent.harness).resume.continuing(agent.session, os.environ))
    command = f"fleettrio {agent.harness} --name {agent.name}{f' -- {resuming}' if resuming else ''}"
    raise LaunchError("record", f"{problem}; in {agent.cwd}, run `{command}` with your options")


def _environment(agent: Candidate, record: LaunchRecord, restored: dict[str, str]) -> dict[str, str]:
    """Return the agent's environment, after checking that its directory exists and its program is supported."""
    integration = integration_of(agent.harness)
    env = {name: value for name, value in restored.items() if name != TOKEN_VARIABLE}  # its pane identifies it
    paths = (record.env.get("PATH"), os.environ.get("PATH"))
    folders = (folder for path in paths if path for folder in path.split(os.pathsep))
    env["PATH"] = os.pathsep.join(dict.fromkeys(folders))
    if not os.path.isdir(agent.cwd):
        raise LaunchError("cwd", f"its directory {agent.cwd} does not exist")
    if shutil.which(agent.harness, path=env["PATH"]) is None:
        raise LaunchError("command", f"{agent.harness} is not on PATH; install it: {integration.install}")
    try:
        version = ask_version(agent.harness, [agent.harness], env, Path(agent.cwd))
        integration.requirements.check_version(agent.harness, version)  # a warning appears in its pane
    except ConfigError as error:
        raise LaunchError("command", f"{error}; {error.hint}") from error
    return env


def _start(client: Client, agent: Candidate, arguments: list[str], env: dict[str, str]) -> None:
    """Start the agent and wait until it is up, because simultaneous starts can invalidate a shared login."""
    command = [sys.executable, "-P", "-m", "fleettrio", agent.harness, "--here", "--name", agent.name, "--", *arguments]
    pane = NewPane(agent.harness, command, cwd=agent.cwd, env=env)
    deadline = time.monotonic() + START_TIMEOUT_S
    while not pane.has_exited:
        now = _candidates(client).get(agent.name, agent)
        is_late = time.monotonic() > deadline
        if now.program == pane.pid and (now.state == "running" or is_late):  # its screen may not be recognised
            return pane.release()
        if is_late:
            raise LaunchError("limit", f"it did not attach in time; inspect the pane: {pane.attach_command}")
        time.sleep(_POLL_S)
    raise LaunchError("died", f"it exited while starting; screen output: {' / '.join(pane.close())}")


def _print_result(result: Relaunched, *, dry_run: bool) -> None:
    if result.outcome == "failed":
        return print_error(f"cannot relaunch {result.name}: {result.detail}")
    dropped = f", without {' '.join(result.dropped)}" if result.dropped else ""
    restored = f"; variables reset to those of its start: {', '.join(result.restored)}" if result.restored else ""
    echo(f"{result.name} {_OUTCOMES[result.outcome][dry_run]}{dropped}{restored}")
    return warn(f"{result.name}: {result.detail}") if result.detail else None


def _print_advice(client: Client, results: list[Relaunched], *, dry_run: bool) -> None:
    if not results:
        echo("there are no agents to relaunch")
        away = [
            one.name for one in _candidates(client).values() if one.state == "away" and one.program | one.is_spawned
        ]
        if away:
            note(f"to start an agent that has exited, name it: {', '.join(away)}")
    elif failed := [result.name for result in results if result.reason not in ("", SETTINGS)]:
        note(
            f"hint: try again with `fleettrio relaunch {' '.join(failed)}`, adding --fresh if a conversation cannot be "
            "resumed; `fleettrio detach NAME` leaves an agent away"
        )
    elif not dry_run and any(result.outcome != "failed" for result in results):
        note("`fleettrio list` shows how to view each agent")
