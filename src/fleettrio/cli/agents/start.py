"""`fleettrio HARNESS`, such as `fleettrio claude`: launch a harness that is attached as an agent from the start.

Inside tmux, the command execs the harness, which keeps the process and terminal and sets the exit code. Outside tmux,
the command creates a session on fleettrio's own tmux server, runs itself again there and attaches the terminal.
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import click

from fleettrio._util.environment import AUTOSTART, agent_path
from fleettrio.cli.agents.attach import fresh_option, fresh_setting
from fleettrio.cli.common.connect import TOKEN_VARIABLE, attach_with_env, connect, try_connect
from fleettrio.cli.common.current_pane import current_pane
from fleettrio.cli.common.ignored import given_options
from fleettrio.cli.common.names import check_name
from fleettrio.cli.common.options import not_blank
from fleettrio.cli.common.output import note, print_json, warn, warn_ignored
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.client.connection import Client
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.agents.launch.records import LaunchRecord, LaunchRecords
from fleettrio.daemon.agents.launch.variables import Variables
from fleettrio.errors import NO_BROKER, ConfigError, FleetTrioError
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.integrations.harnesses.launch import Launch, is_utility
from fleettrio.integrations.harnesses.versions import ask_version
from fleettrio.schema import Attach, Attached, Detach

START_TIMEOUT_S = 60.0
_READ_S = 3.0
"""How long a warning stays in view before the harness draws over it."""
_ATTACHED = "receives messages in this pane"


def launch_command(harness: str) -> click.Command:
    """Build the command that launches one of `HARNESSES`."""
    integration = integration_of(harness)

    @click.command(
        harness,
        epilog=f"\b\nExamples:\n  fleettrio {harness} --name a\n"
        f"  fleettrio {harness} --name b -- {integration.example}\n"
        f"  fleettrio {harness} --detach    # start in the background",
        help=f"Start {HARNESSES[harness]} as an agent.\n\n"
        "The agent receives messages and has tools to send them. Inside tmux it runs in the current pane; otherwise "
        "it opens in a new tmux session (press Ctrl-b d to leave it running). Starts the daemon if needed, and does "
        "not change your settings.\n\n"
        "Without --name, the agent reuses the name, id and inbox of one that previously ran in this directory and has "
        f"exited. Arguments after -- are passed to {harness}.",
    )
    @click.option("--name", callback=not_blank, help="Agent name (default: derived from the program and directory).")
    @click.option("--role", default="", help="Role label, such as lead or worker.")
    @click.option("--group", "groups", multiple=True, help="Add the agent to a group (repeatable).")
    @fresh_option
    @click.option("--take", is_flag=True, help="Take over the name even if an active session is using it.")
    @click.option("--detach", "-d", is_flag=True, help="Start in a new tmux session in the background.")
    @click.option("--here", is_flag=True, help="Run in the current tmux pane; fail outside tmux.")
    @click.option("--json", "as_json", is_flag=True, help="Output as JSON (requires --detach).")
    @click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
    def start(
        name: str,
        role: str,
        groups: tuple[str, ...],
        fresh: bool | None,
        take: bool,
        detach: bool,
        here: bool,
        as_json: bool,
        arguments: tuple[str, ...],
    ) -> int:
        program = shutil.which(harness)
        if program is None:
            raise FleetTrioError(
                f"{harness} is not installed, or not on PATH", hint=f"install it: {integration.install}"
            )
        if is_utility(arguments, integration.utilities):
            if given := given_options(click.get_current_context()):
                warn_ignored(", ".join(given), f"because these arguments do not start a {harness} session")
            _exec(program, Launch(arguments), {})
        warnings = integration.requirements.check_version(harness, ask_version(harness, [program], os.environ, Path()))
        warnings += integration.requirements.check(program, arguments, os.environ, Path())
        for warning in warnings:
            warn(warning)
        launch = integration.launch(program, arguments, os.environ)
        _check_options(name, detach=detach, here=here, as_json=as_json)
        request = Attach(
            name=name,
            role=role,
            groups=list(groups) or None,
            harness=harness,
            cwd=reportable_directory(required=True),
            take=take,
            fresh=fresh_setting(fresh),
            program=os.getpid(),
            session=launch.session,
        )
        request.pane = "" if detach else current_pane(os.environ)
        if request.pane:
            return _start_in_this_pane(harness, request, program, arguments, launch, has_warned=bool(warnings))
        if here:
            raise FleetTrioError("--here requires a tmux pane", hint=f"run `fleettrio {harness}` without --here")
        return _start_in_new_session(harness, request, arguments, detach=detach, as_json=as_json)

    return start


def _check_options(name: str, *, detach: bool, here: bool, as_json: bool) -> None:
    if detach and here:
        raise click.UsageError("--detach cannot be combined with --here")
    if as_json and not detach:
        raise click.UsageError("--json requires --detach")
    check_name(name or None, "agent name")


def _start_in_this_pane(
    harness: str, request: Attach, program: str, arguments: Sequence[str], launch: Launch, *, has_warned: bool
) -> int:
    """Attach the agent, and replace this process with the harness."""
    with ensure_daemon() as client:
        attached = _attach(client, request, program, ("PATH", *integration_of(harness).transport_variables))
    _save_record(attached.gid, harness, arguments)
    note(f"{attached.name}@{attached.host} {_ATTACHED}")
    time.sleep(_READ_S if has_warned else 0)
    return _exec(program, launch, {TOKEN_VARIABLE: attached.token, "FLEETTRIO_NAME": attached.name})


def ensure_daemon() -> Client:
    """Connect to the daemon, starting it if necessary. Raise `FleetTrioError` if it fails to start."""
    client = try_connect()
    if client is not None:
        return client
    # Use an intermediate process, so that the harness that replaces this one is not the daemon's parent.
    command = [sys.executable, "-P", "-m", "fleettrio", "up"]
    done = subprocess.run(command, env={**os.environ, AUTOSTART: "1"}, stdout=subprocess.DEVNULL, check=False)
    if done.returncode not in (0, NO_BROKER):  # the daemon runs even if the managed broker fails
        raise FleetTrioError(
            "the daemon could not be started", hint="run `fleettrio up` or `fleettrio doctor` for details"
        )
    return connect()


def _attach(client: Client, request: Attach, program: str, variables: Sequence[str]) -> Attached:
    """Attach the agent, with the `variables` that the daemon needs to deliver messages to it."""
    attached = attach_with_env(client, request, {name: os.environ[name] for name in variables if name in os.environ})
    if not os.access(program, os.X_OK):  # removed since the PATH lookup
        client.call("detach", Detach(attached.name))
        raise FleetTrioError(f"{program} is not executable", hint="reinstall it")
    return attached


def _save_record(gid: str, harness: str, arguments: Sequence[str]) -> None:
    """Save the settings that `relaunch` needs. The agent starts even if that fails."""
    kept, dropped = integration_of(harness).resume.select(arguments)
    records = LaunchRecords(resolve_paths(os.environ))
    try:
        saved, hashed = Variables(records, [harness, *kept], ".").record(os.environ)
        saved |= {"PATH": os.environ["PATH"]} if "PATH" in os.environ else {}
        records.save(gid, LaunchRecord(program=os.getpid(), arguments=kept, dropped=dropped, env=saved, hashed=hashed))
    except ConfigError as error:
        warn(f"`fleettrio relaunch` will not be able to start this agent: {error}")


def _exec(program: str, launch: Launch, identity: dict[str, str]) -> int:
    """Replace this process with `program`. Never returns."""
    sys.stdout.flush()
    sys.stderr.flush()
    # Python ignores these signals, and the new program would inherit that.
    for number in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(number, signal.SIG_DFL)
    env = {**os.environ, **launch.env, **identity}
    env |= agent_path(env) if identity else {}
    os.execve(program, [os.path.basename(program), *launch.arguments], env)  # noqa: S606  deliberately without a shell


def _start_in_new_session(
    harness: str, request: Attach, arguments: Sequence[str], *, detach: bool, as_json: bool
) -> int:
    """Start the harness in a new tmux session."""
    # Imported lazily: it loads Trio, which running in the current pane does not need.
    from fleettrio.cli.common.panes import NewPane

    if not detach and not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise FleetTrioError(
            f"cannot open {harness} without a terminal", hint=f"fleettrio {harness} --detach, or run it in a terminal"
        )
    with ensure_daemon() as client:
        _check_caller(client, request.name, detach=detach)
        flags = ["--name", request.name] if request.name else []
        flags += ["--role", request.role] if request.role else []
        flags += [flag for group in request.groups or () for flag in ("--group", group)]
        flags += ["--fresh" if request.fresh else "--no-fresh"] if isinstance(request.fresh, bool) else []
        flags += ["--take"] if request.take and request.name else []
        pane = NewPane(harness, [sys.executable, "-P", "-m", "fleettrio", harness, "--here", *flags, "--", *arguments])
        if not detach:
            return pane.show()
        agent = pane.wait_attached(client, START_TIMEOUT_S)
        pane.wait_started(harness, after=_ATTACHED)
    if as_json:
        print_json(agent)
    else:
        print(f"started {agent.address}; to view it: {agent.attach}", file=sys.stderr)  # not wrapped, for copying
    return 0


def _check_caller(client: Client, name: str, *, detach: bool) -> None:
    """Reject an unauthorised caller now, because an error inside the new pane would go unread.

    Allow the operator, an agent that starts under its own name, and an unidentified script that uses `--detach`.
    """
    welcome = client.welcome
    if welcome.is_person or (welcome.caller and welcome.caller == name) or (detach and welcome.is_nobody):
        return
    reason = welcome.caller_problem or f"you are {welcome.caller}"
    raise FleetTrioError(
        f"only the operator can start an agent this way: {reason}", hint="agents can use `fleettrio spawn`"
    )
