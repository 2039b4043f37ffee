"""`fleettrio acp`: run a program that speaks the Agent Client Protocol as an agent."""

import os
import shutil
import time

import click

from fleettrio.cli.agents.attach import fresh_option, fresh_setting
from fleettrio.cli.agents.start import ensure_daemon
from fleettrio.cli.common.connect import attach_with_env
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.options import DURATION, json_option, not_blank
from fleettrio.cli.common.output import note, print_json, warn
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.client.connection import Client
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.acp.command import ACP, AcpCommand
from fleettrio.limits import DEFAULT_APPROVAL_S, MAX_APPROVAL_S
from fleettrio.schema import AgentView, Attach, Detach, Empty, Fleet
from fleettrio.schema.steering import Peek
from fleettrio.wire.gids import OPERATOR_RULE, is_operator_address

_POLL_S = 0.1
_TOOLS_S = 5.0
_LAST_LINES = 12


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio acp --name reviewer -- gemini --acp\n"
    "  fleettrio acp --name coder --mode default --role worker -- qwen --acp\n"
    "  fleettrio acp --name night --approver human@laptop -- opencode acp",
)
@click.option("--name", required=True, callback=not_blank, help="Agent name.")
@click.option("--role", default="", help="Role label, such as lead or worker.")
@click.option("--group", "groups", multiple=True, help="Add the agent to a group (repeatable).")
@click.option("--mode", default="", help="One of the program's modes, which decide when it asks for permission.")
@click.option("--auth", default="", metavar="METHOD", help="Authentication method to use if the program requires one.")
@click.option("--approver", default="human", help="Operator who gets its permission requests: human or human@HOST.")
@click.option(
    "--approval-timeout",
    "approval_s",
    type=DURATION,
    default=f"{DEFAULT_APPROVAL_S / 3_600:g}h",
    show_default=True,
    help="Refuse a permission request that is not decided within this time.",
)
@click.option("--new", is_flag=True, help="Start a new conversation instead of continuing the agent's last one.")
@fresh_option
@click.option("--take", is_flag=True, help="Take over the name even if an active session is using it.")
@click.option("--no-wait", is_flag=True, help="Return without waiting for the program to be ready.")
@json_option
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def acp(
    name: str,
    role: str,
    groups: tuple[str, ...],
    mode: str,
    auth: str,
    approver: str,
    approval_s: float,
    new: bool,
    fresh: bool | None,
    take: bool,
    no_wait: bool,
    as_json: bool,
    command: tuple[str, ...],
) -> int:
    """Start any agent that speaks the Agent Client Protocol (ACP).

    COMMAND runs in the background, in this directory and with this environment. The daemon restarts it after a crash
    or a reboot, with its conversation. Watch it with `fleettrio peek NAME -f`, and end it with `fleettrio detach NAME`.
    """
    check_name(name, "agent name")
    if not is_operator_address(approver):
        raise click.UsageError(f"--approver {OPERATOR_RULE}")
    if not 0 < approval_s <= MAX_APPROVAL_S:
        raise click.UsageError("--approval-timeout must be more than 0 and at most 1d")
    if shutil.which(command[0]) is None:
        hint = "install it, and give its arguments as separate words: fleettrio acp --name NAME -- gemini --acp"
        raise FleetTrioError(f"{command[0]!r} is not installed, or not on PATH", hint=hint)
    request = Attach(
        name=name,
        role=role,
        groups=list(groups) or None,
        command=AcpCommand(command, mode, auth, approver, approval_s).words(),
        stream=True,
        harness=ACP,
        cwd=reportable_directory(required=True),
        take=take,
        fresh=fresh_setting(fresh),
    )
    with ensure_daemon() as client:
        fleet: Fleet = client.call("list", Empty())
        _check_approver(approver, fleet)
        if (known := _local_agent(fleet, name)) and known.harness == ACP:
            _end_previous(client, known, take=take)
            request.session = "" if new else known.session
        attach_with_env(client, request, os.environ)
        agent = _started(client, name, waits=not no_wait)
        if as_json:
            print_json(agent)
            return 0
        about = f" ({agent.about})" if agent.about else ""
        note(f"started {agent.address}{about}; to watch it: fleettrio peek {name} -f")
        if not no_wait and not _connects_to_tools(client, name):
            warn(
                f"{name} has not loaded the fleet tools; it can still answer tasks. Some programs load them at the "
                "first prompt, or only in a folder that you have trusted"
            )
    return 0


def _connects_to_tools(client: Client, name: str) -> bool:
    deadline = time.monotonic() + _TOOLS_S
    while (agent := _local_agent(client.call("list", Empty()), name)) and not agent.has_tools:
        if time.monotonic() > deadline:
            return False
        time.sleep(_POLL_S)
    return True


def _local_agent(fleet: Fleet, name: str) -> AgentView | None:
    return next((agent for agent in fleet.agents if (agent.name, agent.host) == (name, fleet.host)), None)


def _check_approver(approver: str, fleet: Fleet) -> None:
    hosts = [fleet.host, *(host.host for host in fleet.hosts if not host.is_self)]
    if (host := approver.partition("@")[2]) and host not in hosts:
        raise FleetTrioError(f"--approver: this fleet has no host {host}", hint=f"its hosts are {', '.join(hosts)}")


def _end_previous(client: Client, known: AgentView, *, take: bool) -> None:
    """End the program that has this name, so that the new one starts at once even if its command is the same."""
    if known.profile:
        raise FleetTrioError(f"{known.name} was spawned", hint=f"choose another name, or `fleettrio stop {known.name}`")
    if known.about and not take:
        raise FleetTrioError(f"{known.name} is already running", hint="choose another name, or restart it with --take")
    client.call("detach", Detach(known.name))


def _started(client: Client, name: str, *, waits: bool) -> AgentView:
    """Return the agent once it is ready. The adapter limits how long its program may take."""
    while True:
        agent = _local_agent(client.call("list", Empty()), name)
        if agent is None or not agent.wakes:
            raise FleetTrioError(f"{name} was detached while it was starting", hint="run the command again")
        if agent.about or not waits:
            return agent
        if agent.problem:
            for line in client.call("peek", Peek(name, _LAST_LINES)).output.splitlines():
                note(line)
            raise FleetTrioError(
                f"{name} is not ready: {agent.problem}",
                hint="fix that and run the command again. Its messages stay queued, and the daemon keeps trying; "
                f"to give up: fleettrio detach {name} --forget",
            )
        time.sleep(_POLL_S)
