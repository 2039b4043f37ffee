"""`fleettrio spawn`: start agents on any host."""

import contextlib
import itertools
import os
import re
import sys
import time

import click
import msgspec

from fleettrio.cli.agents.control import (
    DEFAULT_TIMEOUT,
    await_outcome,
    exit_code,
    print_result,
    report_outcome,
    result_of,
)
from fleettrio.cli.agents.peek_view import command_line, decision_command, quote
from fleettrio.cli.common.body import read_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import BodyArgument, json_option, not_blank, timeout_option
from fleettrio.cli.common.output import note, print_json, warn
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.transfer import progress_bar
from fleettrio.client.connection import CallFailed, Client
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, WAITING
from fleettrio.schema import AgentView, ControlResult, Empty, Fleet, Spawn
from fleettrio.schema.spawns import BRANCH_PREFIX
from fleettrio.schema.steering import Decide, Peek, Peeked
from fleettrio.schema.teams import TeamReport, TeamResult
from fleettrio.transports.text.sanitise import one_line

_ANNOUNCE_S = 3.0
_SINGLE_FAILURES = ("", "stopped", "crashed-mid-spawn", "spawn: name", "spawn: died", "spawn: limit")
"""The reasons that concern one agent. After any other, the next would fail too."""


def _refuse_client_options(ctx: click.Context, _param: click.Parameter, prompt: str | None) -> str | None:
    """Refuse a prompt that has only options and their values, as `fleettrio codex` takes them after `--`."""
    options = [bool(re.match(r"--?[A-Za-z]", word)) for word in (prompt or "").split()]
    if options and options[0] and all(map(any, itertools.pairwise(options))):
        raise click.UsageError(
            f"{prompt!r} is not a prompt, and spawn passes no options to the client; add them to the `command` of a "
            "profile on the agent's host. To send this text anyway, use - and standard input",
            ctx,
        )
    return prompt


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio spawn claude@box --from-here --count 3 --group crew\n"
    "  fleettrio spawn coder@beta 'please fix issue 149' --cwd /srv/app --worktree\n"
    "  fleettrio spawn coder --name w9 --no-wait\n\n"
    "\b\nIn this profile, `fleettrio reply --exec` pipes each frame to a script.\n"
    "Add it to the file that `fleettrio config path config` names:\n"
    "  [[profile]]\n"
    '  name = "counter"\n'
    '  runtime = "process"\n'
    '  command = ["fleettrio", "reply", "--exec", "wc -w"]\n'
    '  roots = ["~/src"]',
)
@click.argument("profile", metavar="PROFILE[@HOST]")
@click.argument("prompt", cls=BodyArgument, required=False, callback=_refuse_client_options, metavar="[PROMPT|-]")
@click.option("--name", callback=not_blank, help="Agent name (default: derived from the profile name).")
@click.option("--from-here", is_flag=True, help="Give the agent a worktree of this repository, as it is now.")
@click.option("--count", type=click.IntRange(1, 1_000), metavar="N", help="Start N agents, one after the other.")
@click.option(
    "--cwd", default="", metavar="DIR", help="Working directory on the target host, under one of the profile's roots."
)
@click.option("--worktree", is_flag=True, help="Give the agent its own git worktree and branch.")
@click.option("--group", "groups", multiple=True, help="Add the agent to a group (repeatable).")
@click.option(
    "--wait/--no-wait", default=True, show_default=True, help="Wait until the agent is ready or fails to start."
)
@timeout_option(DEFAULT_TIMEOUT)
@json_option
def spawn(
    profile: str,
    prompt: str | None,
    name: str,
    from_here: bool,
    count: int | None,
    cwd: str,
    worktree: bool,
    groups: tuple[str, ...],
    wait: bool,
    timeout: float,
    as_json: bool,
) -> int:
    """Start agents from a profile, on any host.

    `fleettrio list` shows each host's profiles, which include its installed clients, such as claude. PROMPT is sent as
    each agent's first message once it is ready, and the reply arrives in your inbox. Ctrl-C stops waiting but does not
    cancel the start.

    With --from-here, each agent gets a worktree at your HEAD, with your uncommitted work as one more commit. The host
    needs no clone, and is sent only what it lacks; with --cwd, that clone supplies the history. `fleettrio fetch`
    brings the work back.

    A client may first ask whether to trust the folder. On a terminal, this command passes the question on. Otherwise
    the agent is blocked until `fleettrio approve`. A caller that may not peek at the agent cannot see such a question,
    and is told only that the agent has started.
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
        cwd=resolve_cwd(cwd, is_local=not host),
        worktree=worktree,
        groups=list(groups),
        brief=None if prompt is None else read_body(prompt, None),
    )
    with connect() as client:
        if from_here or count:
            report = _send_project(client, request) if from_here else TeamReport([])
            deadline = time.monotonic() + (timeout if wait else 0)
            _spawn_team(client, request, report, count or 1, deadline, as_json=as_json)
            return exit_code(report.agents, wait=wait)
        result: ControlResult = client.call("spawn", request)
        code = report_outcome(client, result, timeout, wait=wait, as_json=as_json)
        outcome = _pass_on_questions(client, result.gid, may_ask=not as_json) if wait and code == 0 else "pending"
        if outcome == "failed":
            return FAILED
        if code in (0, WAITING) and not as_json:
            _print_next_steps(client, result, outcome)
    return code


def resolve_cwd(cwd: str, *, is_local: bool) -> str:
    """Return the working directory. Relative paths are allowed only for this host."""
    if cwd and is_local:
        return os.path.abspath(os.path.expanduser(cwd))
    if cwd and cwd.partition("/")[0] not in ("", "~"):
        raise click.UsageError(f"--cwd must be an absolute path on the remote host, or start with '~/', not {cwd!r}")
    return cwd


def _send_project(client: Client, request: Spawn) -> TeamReport:
    """Send this worktree to the host, and make it the start of `request`."""
    from fleettrio.git.projects.sending import send_project  # not at start-up: only this option needs it

    def show(line: str) -> None:
        note(one_line(line, 2_000))

    paths = resolve_paths(os.environ)
    with progress_bar("sending the project") as progress:
        sent = send_project(client.call, working_directory(), request, paths, show, progress=progress)
    request.start = sent.start
    return TeamReport([], sent.start.commit, sent.size)


def _spawn_team(
    client: Client, request: Spawn, report: TeamReport, count: int, deadline: float, *, as_json: bool
) -> None:
    """Start the agents one at a time, because simultaneous starts can invalidate a shared login."""
    host = request.host or client.welcome.host
    for number in range(1, count + 1):
        name = f"{request.name}-{number}" if request.name and count > 1 else request.name
        label = f"{name or request.profile}@{host}"
        if count > 1 and not name:
            label += f" ({number} of {count})"
        try:
            sent: ControlResult = client.call("spawn", msgspec.structs.replace(request, name=name))
        except CallFailed as error:
            if number == 1:
                raise
            result = TeamResult(agent=label, outcome="failed", reason=error.reason, detail=str(error))
        else:
            result = result_of(label, view := await_outcome(client, sent, deadline))
            if result.outcome == "ready":
                result.agent = f"{view.detail}@{host}"
                if request.worktree or request.start:
                    result.branch = f"{BRANCH_PREFIX}{view.detail}-{sent.gid[:8]}"
                result.outcome = _pass_on_questions(client, sent.gid, may_ask=not as_json)
        report.agents.append(result)
        if not as_json:
            print_result(result)
        if result.outcome == "failed" and result.reason not in _SINGLE_FAILURES and number < count:
            note(f"the remaining {count - number} of {count} were not started")
            break
    if as_json:
        print_json(report)


def _pass_on_questions(client: Client, gid: str, *, may_ask: bool) -> str:
    """Show the operator each question at which a new agent stops. Return `ready`, `blocked` or `failed`.

    Return `started` for a program that may be at a question which the caller cannot see.
    """
    listed = _announced(client, gid)
    while peeked := _peek(client, gid):
        agent, dialog = peeked.agent, peeked.dialog
        if peeked.task:
            return "ready"
        if peeked.status == "away":
            warn(f"{agent} has exited; `{command_line('stop', agent)}` removes it")
            return "failed"
        if dialog is None:
            return "ready"
        if not dialog.request:
            command = command_line("peek", agent, "--terminal")
            warn(f"{agent} has stopped at a question, such as a login; answer it: {command}")
            return "blocked"
        print(f"{one_line(agent, 140)} asks:", *quote(dialog.text), sep="\n", file=sys.stderr)
        if not (may_ask and sys.stdin.isatty() and sys.stderr.isatty()):
            warn(f"{agent} takes no task until you approve or deny this: {decision_command('approve', agent, dialog)}")
            return "blocked"
        client.call("approve" if click.confirm("Approve this?", err=True) else "deny", Decide(agent, dialog.request))
    if listed and listed.harness in ("", "acp"):  # no screen is read
        return "ready"
    warn(
        f"{one_line(listed.address, 140) if listed else 'the agent'} has started, but you cannot peek at it to see "
        "whether it has stopped at a question, such as a login; if so, `fleettrio list` shows it as blocked"
    )
    return "started"


def _announced(client: Client, gid: str) -> AgentView | None:
    """Return a new agent's roster entry, which may trail its receipt."""
    deadline = time.monotonic() + _ANNOUNCE_S
    while True:
        fleet: Fleet = client.call("list", Empty())
        if (agent := next((each for each in fleet.agents if each.gid == gid), None)) or time.monotonic() > deadline:
            return agent
        time.sleep(0.1)


def _peek(client: Client, gid: str) -> Peeked | None:
    """Return None if the caller may not peek at the agent, or its host does not answer."""
    with contextlib.suppress(CallFailed):
        return client.call("peek", Peek(gid, lines=0)) if client.welcome.is_person else None
    return None


def _print_next_steps(client: Client, result: ControlResult, outcome: str) -> None:
    """Print the status of the initial prompt and the command that opens the agent's pane."""
    if result.brief:
        later = "will be sent when the agent is ready, if this daemon is still running"
        when = {"ready": "is being delivered", "pending": later}.get(outcome, "waits until the agent can take it")
        note(f"the prompt {when}: fleettrio show {result.brief[-8:]}")
    if outcome != "pending" and (agent := _announced(client, result.gid)) and agent.attach:
        print(f"to view the agent: {one_line(agent.attach, 1_000)}", file=sys.stderr)  # unwrapped, for copying
