"""Follow the start of a run, and report its outcome."""

import functools
import sys
from collections import Counter
from collections.abc import Iterator

import click

from fleettrio._util.phrases import counted
from fleettrio.cli.agents.peek_view import quote
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.interrupts import deferred_interrupt
from fleettrio.cli.common.output import advise, warn
from fleettrio.cli.runs.questions import Questions
from fleettrio.cli.runs.session import Session
from fleettrio.errors import FleetTrioError
from fleettrio.git.projects.pieces import persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.fetching import read_run
from fleettrio.runs.laptop.finding import forget
from fleettrio.runs.laptop.results import fetch_results
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.laptop.sending import start_run
from fleettrio.runs.wording.rights import describe_rights
from fleettrio.runs.wording.status import describe_team, status_of
from fleettrio.schema.runs import OneRun, PreparedRun, RunView, StartedRun

_WIDEN = (
    "allow the file that the last lines name with --read PATH or --write PATH, and a socket with --write PATH; "
    "--skip-permissions gives the account's full rights, which sudo needs"
)
_HIDDEN = "before a `|`, a `;` or a line break, where a plain shell would hide that"
_UNHIDE = (
    "correct that command, or write `(COMMAND || true)` if it may fail; if `head` or `grep -q` cuts it short, have it "
    "write to a file"
)
_REFUSALS = {
    "setup-error": (
        "set-up failed on your HEAD",
        (
            "correct --setup; it runs in each new checkout, with only the ignored files that .worktreeinclude names; "
            "if it starts containers, stop them with --teardown; if the tasks create the project, add --no-base-check"
        ),
    ),
    "check-failed": (
        "the check failed on your HEAD",
        (
            "correct --check, install dependencies with --setup, or name ignored files (.env) in .worktreeinclude; "
            "if the tasks are meant to repair the check, add --no-base-check"
        ),
    ),
    "setup-hides-failure": (
        f"a command of set-up failed on your HEAD, {_HIDDEN}",
        f"{_UNHIDE}; if the tasks create the project, add --no-base-check",
    ),
    "check-hides-failure": (
        f"a command of the check failed on your HEAD, {_HIDDEN}",
        f"{_UNHIDE}; if the tasks are meant to repair the check, add --no-base-check",
    ),
    "check-cannot-fail": (
        "the check passes even if every source file is broken, so it would pass any work",
        (
            "keep the tests' exit code, which `|| true` and `&` lose, and have --setup install the project inside each "
            "checkout; if the check is not meant to test the sources, as for documentation, add --no-base-check"
        ),
    ),
    "check-error": ("the check did not finish on your HEAD", "correct --check, or raise --idle-timeout"),
    **{
        f"{step}-confined": (f"{name} passes on your HEAD only outside the boundary", _WIDEN)
        for step, name in (("setup", "set-up"), ("check", "the check"), ("teardown", "tear-down"))
    },
    "no-agent": (
        "no agent is ready",
        "correct that, or choose other agents with --with; --read or --write allows a path that was denied",
    ),
}


def start(
    session: Session, repo: ScratchRepository, plan: RunPlan, prepared: PreparedRun, *, may_ask: bool
) -> tuple[StartedRun, RunView]:
    """Start the run, and wait until it needs nobody. Remove one that is refused, or interrupted before then."""
    host = prepared.host
    questions = Questions(session, host, may_ask=may_ask)
    started = None
    try:
        with deferred_interrupt():
            started = start_run(session.call, repo, plan, prepared)
        for view in session.watch(host, started.id):
            if view.summary.state != "starting":
                break
            blocked = [agent.name for agent in view.agents if agent.state == "blocked"]
            for name in blocked:
                questions.pass_on(name)
            session.show(f"waiting at a question: {', '.join(blocked)}" if blocked else status_of(view))
    except KeyboardInterrupt, click.Abort:
        if started and started.is_new:
            session.reconnect()
            _remove(session, repo, host, started)
        raise
    session.line.clear()
    if view.summary.state == "refused":
        for line in quote(view.detail):
            print(line, file=sys.stderr)
        _remove(session, repo, host, started)
        cause, hint = _REFUSALS.get(view.summary.reason, (view.summary.reason, "correct that, and try again"))
        raise FleetTrioError(f"the run did not start on {host}: {cause}", hint=hint)
    if view.summary.state == "stalled":
        warn(f"the run has stalled: {view.detail or view.summary.reason}")
    fetch_results(functools.partial(persist, session.call), repo, host, started.id)
    return started, read_run(session.call, host, started.id)


def _remove(session: Session, repo: ScratchRepository, host: str, started: StartedRun) -> None:
    try:
        persist(session.call, "run.stop", OneRun(host, started.id))
    except FleetTrioError as error:
        warn(f"the run is still on {host}: {error}; end it with `fleettrio stop run:{started.name}`")
    else:
        forget(repo, started.id)


def report(
    plan: RunPlan, prepared: PreparedRun, started: StartedRun, view: RunView, *, is_local: bool, as_json: bool
) -> None:
    """Print what has started, and then what needs attention."""
    for line in _describe(plan, started, view, prepared, is_local=is_local):
        advise(line, indent="  ", file=sys.stderr if as_json else None)
    sys.stdout.flush()
    for warning in _warnings(started, view, prepared):
        warn(warning)


def _warnings(started: StartedRun, view: RunView, prepared: PreparedRun) -> Iterator[str]:
    for agent in view.agents:
        if agent.state == "left-out":
            yield f"{agent.name} ({agent.profile}) is left out: {agent.detail}"
    if started.cancelled:
        numbers = ", ".join(map(str, started.cancelled))
        remedy = "--rerun-failed repeats them or, if they were dropped, `fleettrio review N --again TEXT`"
        yield f"these tasks stay cancelled, and will not run: {numbers}; {remedy}"
    if prepared.logout_fix and view.summary.state != "finished":
        yield (
            f"the run stops when your last login on {prepared.host} closes, even one over ssh; stay logged in, or "
            f"run `{prepared.logout_fix}` and `fleettrio service install` on {prepared.host}"
        )
    if started.exposed:
        yield (
            f"agents and checks can reach the host's keys and each other's checkouts, because {started.exposed} is in "
            "a temporary folder, a cache, or a path of --read or --write"
        )
    yield from view.warnings


def _unsuccessful(view: RunView) -> str:
    tasks = (task for task in view.tasks if task.combined not in ("yes", "dropped"))
    return ", ".join(str(task.n) for task in tasks if task.state in ("failed", "check-failed", "blocked"))


def _describe(
    plan: RunPlan, started: StartedRun, view: RunView, prepared: PreparedRun, *, is_local: bool
) -> Iterator[str]:
    """Say what has started, what it may do, and which machine it needs."""
    host = prepared.host
    agents = Counter(agent.profile for agent in view.agents if agent.state != "left-out" and not agent.only_verifies)
    if started.is_new:
        team = describe_team(agents, ", ")
        yield f"run {started.name} has started on {host}: {counted(len(view.tasks), 'task')} for {team}"
    else:
        changes = {"added": started.added, "dropped": started.dropped, "repeated": started.repeated}
        parts = [f"{counted(len(numbers), 'task')} {verb}" for verb, numbers in changes.items() if numbers]
        unchanged = "no task was added" if started.cancelled else "it has these tasks already"
        yield f"run {started.name} on {host}: {', '.join(parts) or unchanged}"
        if plan.extra.keys() & {"allow", "read", "write", "models", "reserve", "overage"}:
            yield "the options that you gave apply from each task's next attempt or follow-up"
        if view.summary.state == "finished":
            if not plan.rerun_failed and (numbers := _unsuccessful(view)):
                yield f"these tasks have failed or are blocked: {numbers}; add --rerun-failed to run them again"
            return
    if started.is_new:
        yield from (one_line(f"{agent.name}: {agent.about}", 2_000) for agent in view.agents if agent.about)
    yield one_line(describe_rights(view, prepared, started.left_open), 2_000)
    yield from _describe_options(view)
    if is_local:
        yield "this machine must stay awake"
    else:
        yield f"{host} must stay awake" if prepared.logout_fix else f"{host} must stay awake; this machine may sleep"
    if prepared.survives_reboot:
        yield f"the run continues after a reboot of {host}"
    else:
        yield f"after a reboot of {host}, the run waits until its daemon is started"


def _describe_options(view: RunView) -> Iterator[str]:
    if view.shell != "bash" and (view.options.setup or view.options.check):
        yield f"set-up and checks run in {view.shell}, which hides a failure before a `|` or a `;`"
    if not view.options.check:
        yield "without --check, nothing verifies the agents' work"
    if view.verifiers:
        yield f"at the end, {' or '.join(view.verifiers)} verifies the work against the tasks' texts"
    if view.extra.reserve:
        yield f"a client starts no task once it reports {100 - view.extra.reserve}% of a subscription's window as used"
    if view.extra.overage:
        yield "beyond a subscription's limit, agents go on with paid extra usage"
