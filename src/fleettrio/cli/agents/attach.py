"""`attach`, `detach` and `token`: register agents on this host and issue their tokens."""

import os
import re
import shlex
import sys

import click
import msgspec

from fleettrio.cli.common.connect import TOKEN_VARIABLE, attach_with_env, connect
from fleettrio.cli.common.current_pane import qualify_pane
from fleettrio.cli.common.group import Group, SectionedCommand
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import echo, note, print_json, warn
from fleettrio.cli.common.paths import expand_home, reportable_directory
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.schema import Attach, Attached, Detach, Done, Empty, Fleet, Token
from fleettrio.transports.text.sanitise import one_line
lazy from fleettrio.cli.common.client_versions import version_warnings

HERE = "(here)"
_PANE = re.compile(r"([^:\s]+:)?%\d+")

fresh_option = click.option(
    "--fresh/--no-fresh", default=None, help="Start a new conversation for each task. The agent keeps this setting."
)


def fresh_setting(fresh: bool | None) -> bool | msgspec.UnsetType:
    """Leave the field out unless the option was given."""
    return msgspec.UNSET if fresh is None else fresh


@click.command(
    cls=SectionedCommand,
    sections={
        "Name and membership": "--name --take --role --group --no-group",
        "What to attach": "--here --pane --herdr --command --stream --transport --target --pid",
        "Delivery": "--takes --harness --reply --fresh",
    },
    epilog="\b\nExamples:\n"
    '  eval "$(fleettrio attach --name lead)"\n'
    "  fleettrio attach --name worker --here\n"
    "  fleettrio attach --name worker --pane %3\n"
    "  fleettrio attach --name reviewer --herdr w2:p1\n"
    "  fleettrio attach --name batch --command 'fleettrio reply --exec ./work.sh'\n"
    "  fleettrio attach --name aide --command 'python aide.py' --stream\n"
    "  fleettrio attach --name old --transport screen --target work",
)
@click.option("--name", callback=not_blank, help="Agent name (default: derived from the harness and directory).")
@click.option("--role", default="", help="Role label, such as lead or worker.")
@click.option(
    "--takes",
    type=click.Choice(["push", "pull"]),
    help="Delivery mode: inject messages (push) or let the agent fetch them (pull).",
)
@click.option("--pane", default="", metavar="PANE", help="Deliver to this tmux pane: %3 or socket:%3.")
@click.option("--here", is_flag=True, help="Deliver to the current tmux pane.")
@click.option(
    "--herdr",
    is_flag=False,
    flag_value=HERE,
    metavar="[TARGET]",
    help="Deliver to this herdr terminal, pane or name (default: the current pane).",
)
@click.option("--command", help="Run this command for each message, with its frame on standard input.")
@click.option("--stream", is_flag=True, help="Keep --command running and write one JSON line per message.")
@click.option(
    "--transport", default="", metavar="NAME", help="Deliver through this transport: http, codex-queue or a plugin."
)
@click.option("--target", default="", help="Address of the agent for --transport.")
@click.option("--harness", default="", help="Program the agent runs in, if not detected: claude, codex, opencode, etc.")
@click.option("--group", "groups", multiple=True, help="Add the agent to a group (repeatable).")
@click.option("--no-group", is_flag=True, help="Remove the agent from all groups.")
@click.option("--pid", type=click.IntRange(1), help="Process id of the agent. Its child processes act as the agent.")
@click.option(
    "--reply",
    type=click.Choice(["auto", "nag", "manual"]),
    help="If the agent does not reply: send its final output (auto), remind it once (nag) or do nothing (manual).",
)
@fresh_option
@click.option("--take", is_flag=True, help="Take over the name even if an active session is using it.")
@json_option
def attach(
    name: str,
    role: str,
    takes: str | None,
    pane: str,
    here: bool,
    herdr: str | None,
    command: str | None,
    stream: bool,
    transport: str,
    target: str,
    harness: str,
    groups: tuple[str, ...],
    no_group: bool,
    pid: int | None,
    reply: str | None,
    fresh: bool | None,
    take: bool,
    as_json: bool,
) -> int:
    """Register a terminal, command or script as an agent.

    Prints a shell command that exports the agent's token. Give the name of an existing agent to reattach it; without
    --group, it keeps its groups.

    A --command reads the frame: lines about the message, around body lines that begin with "│ ". FLEETTRIO_MSG_ID and
    FLEETTRIO_SENDER name the message and its sender. To get only the body, use `sed -n 's/^│ //p'`.

    In a pane, a program without a harness file gets only a one-line notice, and only at a plain prompt on its last
    line. A full-screen client receives nothing; start it with `fleettrio acp --name NAME -- COMMAND` if it supports the
    Agent Client Protocol.

    Push agents receive fleet-wide broadcasts automatically. Pull agents receive only broadcasts to their groups; add
    `--group all` to include fleet-wide ones.
    """
    if groups and no_group:
        raise click.UsageError("--group cannot be combined with --no-group")
    if herdr is not None:
        if transport or target:
            raise click.UsageError("--herdr cannot be combined with --transport or --target")
        transport, target = "herdr", _herdr_target(herdr)
    request = Attach(
        name=name,
        role=role,
        takes=takes or "",
        groups=list(groups) if groups or no_group else None,
        pane=_resolve_pane(pane, here=here),
        command=_parse_command(command),
        stream=stream,
        transport=transport,
        target=target,
        harness=harness,
        cwd=reportable_directory(required=command is not None),
        pid=pid or 0,
        reply=reply or "",
        take=take,
        fresh=fresh_setting(fresh),
    )
    if sum(map(bool, (request.pane, request.command, transport))) > 1:
        raise click.UsageError("specify only one of --pane, --here, --herdr, --command and --transport")
    if stream and not request.command:
        raise click.UsageError("--stream requires --command")
    if bool(transport) != bool(target):
        raise click.UsageError("--transport and --target must be used together: --transport screen --target work")
    with connect() as client:
        attached = attach_with_env(client, request, os.environ if command or transport not in ("", "herdr") else {})
    again = "" if attached.is_new else " again, with its previous id and inbox"
    if attached.found and not as_json:
        note(one_line(f"found: {attached.found}", 600))
    if attached.harness in HARNESSES:
        _warn_of_version(attached.harness)
    advice = "its command gets this token automatically" if command else "run the line above in its shell"
    return _print_token(attached, f"is attached{again}; {advice}", as_json=as_json)


def _warn_of_version(harness: str) -> None:
    """Only warn, because the agent may run another installation than the one on this PATH."""
    try:
        warnings = version_warnings(harness, os.environ)
    except ConfigError as error:
        warnings = [f"{error}; {error.hint}"]
    for warning in warnings:
        warn(warning)


def _resolve_pane(pane: str, *, here: bool) -> str:
    """Return the pane address for the daemon: `%3` on the default server, else `name:%3` or `/path/to/socket:%3`.

    Inside tmux, a bare pane id refers to the server that this command runs in.
    """
    if pane and here:
        raise click.UsageError("--pane cannot be combined with --here")
    if here:
        pane = os.environ.get("TMUX_PANE", "") if os.environ.get("TMUX") else ""
        if not pane:
            raise click.UsageError("--here requires a tmux pane; start tmux or use --pane")
    if pane.startswith("%"):
        pane = qualify_pane(pane, os.environ)
    if pane and _PANE.fullmatch(pane) is None:
        raise click.UsageError(f"invalid pane {pane!r}: use %3 or socket:%3 (tmux list-panes -a -F '#{{pane_id}}')")
    return os.path.abspath(pane) if "/" in pane else pane


def _herdr_target(name: str) -> str:
    """Return the target as `socket#name`, using the socket of the enclosing herdr session or the default one."""
    if name == HERE:
        name = os.environ.get("HERDR_PANE_ID", "")
        if not name:
            raise click.UsageError("--herdr requires a terminal, pane or name when used outside herdr")
    # Imported lazily: only --herdr needs it.
    from fleettrio.panes.herdr import find_herdr_socket

    return expand_home(name) if "#" in name else f"{find_herdr_socket(os.environ)}#{name}"


def _parse_command(command: str | None) -> list[str]:
    if command is None:
        return []
    try:
        argv = shlex.split(command)
    except ValueError as problem:
        raise click.UsageError(f"--command: {problem}") from None
    if not argv or not argv[0]:
        raise click.UsageError("--command must name a program, for example --command './work.sh --quiet'")
    return [expand_home(argv[0]), *argv[1:]]


def _print_token(attached: Attached, summary: str, *, as_json: bool) -> int:
    if as_json:
        print_json(attached)
        return 0
    print(f"export {TOKEN_VARIABLE}={shlex.quote(attached.token)}")
    note(f"{attached.name}@{attached.host} {summary}")
    return 0


@click.command(epilog="\b\nExamples:\n  fleettrio detach worker\n  fleettrio detach worker --forget")
@click.argument("name")
@click.option("--forget", is_flag=True, help="Remove the agent and its inbox permanently. Queued messages fail.")
def detach(name: str, forget: bool) -> int:
    """Detach an agent, keeping its name and inbox.

    The agent is shown as away until it is attached again.
    """
    with connect() as client:
        done: Done = client.call("detach", Detach(name, forget))
    echo(done.detail or f"{name} is away")
    return 0


@click.group(cls=Group, epilog="\b\nExample:\n  fleettrio token create --name ci")
def token() -> None:
    """Manage tokens for programs that run without a terminal."""


@token.command(epilog="\b\nExample:\n  fleettrio token create --name ci")
@click.option("--name", required=True, help="Name of the agent that will use the token.")
@click.option("--yes", is_flag=True, help="Do not ask before revoking the token of a running agent.")
@json_option
def create(name: str, yes: bool, as_json: bool) -> int:
    """Create a token for an agent, revoking its previous one.

    A new name becomes an agent that fetches its own messages. If the name belongs to a running push agent, messages
    keep going to that agent, so the command asks first. With --json or without a terminal, it only warns.
    """
    with connect() as client:
        if not (yes or as_json) and sys.stdin.isatty() and sys.stderr.isatty():
            _confirm_if_running(name, client.call("list", Empty()))
        attached: Attached = client.call("token", Token(name))
    if not attached.is_new:
        warn(f"{attached.name}@{attached.host} already existed, and its previous token is revoked")
    _print_token(attached, "has a new token; run the line above in its shell", as_json=as_json)
    if not as_json:  # not wrapped, so that the path can be copied
        print(f"for a container or ssh, share only {resolve_paths(os.environ).token_socket}", file=sys.stderr)
    return 0


def _confirm_if_running(name: str, fleet: Fleet) -> None:
    for agent in fleet.agents:
        if (agent.name, agent.host, agent.takes) == (name, fleet.host, "push") and agent.status != "away":
            note(
                f"{agent.address} is a running agent, and its messages keep going to it; a new agent needs another name"
            )
            click.confirm("Revoke its token?", abort=True, err=True)
