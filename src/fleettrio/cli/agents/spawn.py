"""`spawn`, `stop` and `prune`: start and stop agents on any host, and clean up after them."""

from __future__ import annotations

import os

import click

from fleettrio.cli.common.body import read_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import BodyArgument, json_option, not_blank, timeout_option
from fleettrio.cli.common.output import echo, note, print_error, print_json
from fleettrio.cli.common.wait import describe, wait_for, worst_exit
from fleettrio.client.connection import Client
from fleettrio.errors import WAITING, is_failure
from fleettrio.schema import ControlResult, Empty, Fleet, Prune, Pruned, Spawn, Stop
from fleettrio.transports.text.sanitise import one_line

__all__ = ("prune", "spawn", "stop")

_DEFAULT_TIMEOUT = "10m"


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio spawn coder\n"
    "  fleettrio spawn coder@beta 'please fix issue 149' --cwd /srv/app --worktree\n"
    "  fleettrio spawn coder@beta --name w9 --group crew --no-wait",
)
@click.argument("profile", metavar="PROFILE[@HOST]")
@click.argument("prompt", cls=BodyArgument, required=False, metavar="[PROMPT|-]")
@click.option("--name", callback=not_blank, help="Agent name (default: derived from the profile name).")
@click.option(
    "--cwd", default="", metavar="DIR", help="Working directory on the target host, under one of the profile's roots."
)
@click.option("--worktree", is_flag=True, help="Give the agent its own git worktree and branch.")
@click.option("--group", "groups", multiple=True, help="Add the agent to a group (repeatable).")
@click.option(
    "--wait/--no-wait", default=True, show_default=True, help="Wait until the agent is ready or fails to start."
)
@timeout_option(_DEFAULT_TIMEOUT)
@json_option
def spawn(
    profile: str,
    prompt: str | None,
    name: str,
    cwd: str,
    worktree: bool,
    groups: tuple[str, ...],
    wait: bool,
    timeout: float,
    as_json: bool,
) -> int:
    """Start an agent from a profile, on any host.

    `fleettrio list` shows each host's profiles. PROMPT is sent as the agent's first message once it is ready, and the
    reply arrives in your inbox. Ctrl-C stops waiting but does not cancel the start.
    """
    profile_name, at, host = profile.partition("@")
    if at and not host:
        raise click.UsageError(f"missing host in {profile!r}; use {profile_name} or {profile_name}@HOST")
    if not profile_name.strip():
        raise click.UsageError("missing profile name, as in coder@beta; `fleettrio list` shows the profiles")
    request = Spawn(
        profile=profile_name,
        host=host,
        name=name,
        cwd=_resolve_cwd(cwd, is_local=not host),
        worktree=worktree,
        groups=list(groups),
        brief=None if prompt is None else read_body(prompt, None),
    )
    with connect() as client:
        result: ControlResult = client.call("spawn", request)
        code = _report_outcome(client, result, timeout, wait=wait, as_json=as_json)
        if code in (0, WAITING) and not as_json:
            _print_next_steps(client, result, is_ready=wait and code == 0)
    return code


@click.command(
    epilog="\b\nExamples:\n  fleettrio stop coder\n  fleettrio stop w9@beta --reason 'its branch is merged'",
)
@click.argument("target", metavar="NAME[@HOST]")
@click.option("--reason", default="", help="Reason to record with the request.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the agent has stopped.")
@timeout_option(_DEFAULT_TIMEOUT)
@json_option
def stop(target: str, reason: str, wait: bool, timeout: float, as_json: bool) -> int:
    """Stop an agent and delete its inbox.

    This is permanent, and messages queued for the agent fail. A git worktree created for it is removed unless
    anything exists only there, even an ignored file. Instead of a name, you can give the id printed by
    `fleettrio spawn`.

    To end only the agent's current turn, use `fleettrio interrupt`.
    """
    with connect() as client:
        result: ControlResult = client.call("stop", Stop(target, reason))
        return _report_outcome(client, result, timeout, wait=wait, as_json=as_json)


def _resolve_cwd(cwd: str, *, is_local: bool) -> str:
    """Return the absolute working directory. Relative paths are allowed only for this host."""
    if cwd and is_local:
        return os.path.abspath(os.path.expanduser(cwd))
    if cwd and not cwd.startswith("/"):
        raise click.UsageError(f"--cwd must be an absolute path on the remote host, not {cwd!r}")
    return cwd


def _report_outcome(client: Client, result: ControlResult, timeout: float, *, wait: bool, as_json: bool) -> int:
    message = result.message
    code = worst_exit([message])
    # An agent that stops itself loses its identity, so it cannot wait for the result.
    if wait and not is_failure(message.exit_code) and result.gid != message.sender_gid:
        note(f"{message.short} to {message.recipient}")
        return wait_for(client, [message], "delivered", timeout, as_json=as_json)
    if as_json:
        print_json(result)
    elif not code:
        echo(f"{message.short}  {describe(message)}", indent=" " * 10)
    if code:
        print_error(f"{message.short} to {message.recipient}: {message.sentence}", f"fleettrio show {message.short}")
    return code


def _print_next_steps(client: Client, result: ControlResult, *, is_ready: bool) -> None:
    """Print the status of the initial prompt and the command that opens the agent's pane."""
    if result.brief:
        short = result.brief[-8:]
        when = (
            "is being delivered"
            if is_ready
            else "will be sent when the agent is ready, if this daemon is still running"
        )
        note(f"the prompt {when}: fleettrio show {short}")
    if is_ready:
        fleet: Fleet = client.call("list", Empty())
        for agent in fleet.agents:
            if agent.gid == result.gid and agent.attach:
                note(f"to view the agent: {agent.attach}")


@click.command(epilog="\b\nExamples:\n  fleettrio prune\n  fleettrio prune --yes")
@click.option("--yes", is_flag=True, help="Remove the leftovers instead of only listing them.")
@json_option
def prune(yes: bool, as_json: bool) -> int:
    """Clean up panes, worktrees and inboxes of former agents.

    Lists the leftovers, and removes them with --yes. Worktrees with unsaved work are always kept. Messages in a
    removed inbox are rejected, and their senders are notified.
    """
    with connect() as client:
        pruned: Pruned = client.call("prune", Prune(yes), 300.0)
    if as_json:
        print_json(pruned)
    for orphan in pruned.orphans if not as_json else ():
        state = "removed" if orphan.gone else "kept"
        echo(one_line(f"{state}  {orphan.kind} {orphan.what}: {orphan.detail}", 1500), indent="  ")
    if not pruned.orphans:
        note("nothing to prune")
    elif not yes:
        note("nothing was removed; `fleettrio prune --yes` removes these, except worktrees with unsaved work")
    elif any(orphan.kind == "worktree" and not orphan.gone for orphan in pruned.orphans):
        note("hint: save the work that you need, then run `git worktree remove --force PATH`")
    return 3 if yes and not all(orphan.gone for orphan in pruned.orphans) else 0
