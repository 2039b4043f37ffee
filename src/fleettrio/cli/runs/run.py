"""`fleettrio run`: give a plan or a list of tasks to agents on one host."""

import contextlib
import os
import re
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from fleettrio.cli.agents.spawn import resolve_cwd
from fleettrio.cli.common.downloads import reporting
from fleettrio.cli.common.group import SectionedCommand
from fleettrio.cli.common.options import DURATION, json_option, not_blank
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.transfer import progress_bar
from fleettrio.cli.runs.dry_run import print_dry_run
from fleettrio.cli.runs.reading import describe_reading, list_keys, load, read
from fleettrio.cli.runs.review import show_review
from fleettrio.cli.runs.session import Session
from fleettrio.cli.runs.starting import report, start
from fleettrio.cli.runs.view import as_document
from fleettrio.deploy.downloads.tmux import ensure_tmux
from fleettrio.git.projects.packs import opened
from fleettrio.runs.laptop.plan_file import MAX_NAME_BYTES, Place, place_of, run_name
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.laptop.sending import send_run
from fleettrio.runs.model.rights import check_allowed
from fleettrio.schema.runs import RunOptions, RunView, StartedRun

_MAX_AGENTS = 64


def _profiles(_ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]) -> list[str]:
    profiles: list[str] = []
    for part in (part.strip() for value in filter(None, values) for part in value.split(",")):
        if not (found := re.fullmatch(r"([^\s:@]+)(?::([1-9][0-9]{0,3}))?", part)):
            hint = "; name the host with --on" if "@" in part else ""
            raise click.BadParameter(f"{part!r} is not PROFILE or PROFILE:N{hint}")
        profiles += [found[1]] * int(found[2] or 1)
    if len(profiles) > _MAX_AGENTS:
        raise click.BadParameter(f"a run has at most {_MAX_AGENTS} agents")
    return profiles


def _models(_ctx: click.Context, _param: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    values = (*filter(None, values),)
    if wrong := [value for value in values if not re.fullmatch(r"[^\s=]+=[^\s-]\S*", value)]:
        raise click.BadParameter(f"{wrong[0]!r} is not PROFILE=NAME, such as claude=sonnet")
    return {profile: name for profile, _, name in (value.partition("=") for value in values)}


def _may_be_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str:
    return not_blank(context, parameter, value or None)


def _on_host(option: str, path: str, *, is_local: bool) -> str:
    """Name a path in the home folder from `~`, which this machine's shell has expanded, since the host's may differ."""
    if not (is_local or path.startswith(("/", "~"))):
        raise click.UsageError(f"--{option} needs a path on the host that starts with '/' or '~/', not {path!r}")
    if path.startswith("~"):
        return path
    full = Path(os.path.abspath(path))
    return str("~" / full.relative_to(Path.home()) if full.is_relative_to(Path.home()) else full)


def _positive(_ctx: click.Context, _param: click.Parameter, value: float) -> float:
    if value <= 0:
        raise click.BadParameter("must be more than 0")
    return value


@click.command(
    cls=SectionedCommand,
    sections={
        "Order": "--in-order --as-list --settle",
        "Agents": "--on --with --model --terminal --cwd",
        "Rights": "--read --write --allow --skip-permissions",
        "Checks": "--setup --check --teardown --no-base-check --allow-dirty --warm --parallel-checks",
        "Verification": "--verify --no-verify",
        "Limits": "--idle-timeout --task-timeout --attempts --reserve --overage",
        "Running again": "--name --new --rerun-failed",
    },
    epilog="\b\nExamples:\n"
    "  fleettrio run tasks.md --on box --setup 'uv sync' --check 'uv run pytest'\n"
    "  fleettrio run specs/003-init/tasks.md --on box --check 'npm test'\n"
    "  fleettrio run tasks.md --with claude:2,codex --check 'make test' --wait\n"
    "  gh issue list --json title,body | fleettrio run - --dry-run",
)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option("--in-order", is_flag=True, help="Chain the tasks, or make steps of a document's numbered headings.")
@click.option(
    "--as-list", is_flag=True, help="Read FILE as a list of independent items, even if it is a plan or a document."
)
@click.option(
    "--settle/--no-settle",
    default=True,
    help="Have an agent adapt each task that conflicts with other work or breaks its check (default: on).",
)
@click.option("--on", "host", metavar="HOST", callback=not_blank, help="A host that you manage (default: this one).")
@click.option(
    "--with",
    "profiles",
    metavar="PROFILE[:N],...",
    multiple=True,
    callback=_profiles,
    help="The agents (default: one each of the installed Claude Code, Codex and opencode, or two of the only one).",
)
@click.option(
    "--model", "models", metavar="PROFILE=NAME", multiple=True, callback=_models, help="A client's model. Repeatable."
)
@click.option(
    "--read", metavar="PATH", multiple=True, help="Let agents and commands read a closed PATH on the host. Repeatable."
)
@click.option(
    "--write",
    metavar="PATH",
    multiple=True,
    help="Let agents and commands write to PATH on the host, or use that socket. Repeatable.",
)
@click.option(
    "--allow",
    metavar="CMD",
    multiple=True,
    help="Approve CMD, with any further arguments, although a client's settings ask about it. Repeatable.",
)
@click.option("--terminal", is_flag=True, help="Run the clients' interactive screens in tmux.")
@click.option(
    "--reserve",
    type=click.IntRange(0, 99),
    default=0,
    metavar="PERCENT",
    help="Start no task for a client that has only this share of a subscription's window left.",
)
@click.option("--overage/--no-overage", help="Go on with paid extra usage once a subscription's limit is reached.")
@click.option("--setup", metavar="CMD", callback=_may_be_empty, help="Prepare a checkout, before each task and check.")
@click.option(
    "--check",
    metavar="CMD",
    callback=_may_be_empty,
    help="A command that must exit with 0 for a task to pass. A project with tests needs one, or '' for none.",
)
@click.option(
    "--teardown",
    metavar="CMD",
    callback=_may_be_empty,
    help="Stop what set-up has started elsewhere, such as containers.",
)
@click.option(
    "--no-base-check", is_flag=True, help="Start even if set-up or the check fails on HEAD, or the check cannot fail."
)
@click.option("--allow-dirty", is_flag=True, help="Start from HEAD even if it lacks your work or a named document.")
@click.option("--warm/--no-warm", help="Keep ignored files, such as build output, between tasks and between checks.")
@click.option(
    "--parallel-checks",
    type=click.IntRange(1, 64),
    default=1,
    show_default=True,
    metavar="N",
    help="How many set-ups and checks may run on the host at once.",
)
@click.option(
    "--verify",
    "verifier",
    metavar="PROFILE",
    callback=_may_be_empty,
    help="Who tries the finished work and writes tests for its gaps (default: the client that wrote least of it).",
)
@click.option("--no-verify", "verify", flag_value=False, default=True, help="Finish once the check passes.")
@click.option("--skip-permissions/--no-skip-permissions", help="Give agents and commands the account's full rights.")
@click.option(
    "--idle-timeout",
    "idle_timeout_s",
    type=DURATION,
    default="30m",
    show_default=True,
    callback=_positive,
    help="Time limit for an attempt without activity, and for set-up and the check.",
)
@click.option(
    "--task-timeout",
    "task_timeout_s",
    type=DURATION,
    default="4h",
    show_default=True,
    callback=_positive,
    help="Time limit per attempt.",
)
@click.option(
    "--attempts", type=click.IntRange(1, 10), default=2, show_default=True, metavar="N", help="Attempts per task."
)
@click.option(
    "--name",
    metavar="NAME",
    callback=not_blank,
    help="The run's name (default: the file's or, for a plan with a name such as tasks.md, its folder's).",
)
@click.option("--new", is_flag=True, help="Start a new run with all unmerged tasks, even if one has this name.")
@click.option("--rerun-failed", is_flag=True, help="Repeat failed and cancelled tasks, and continue blocked ones.")
@click.option("--cwd", metavar="DIR", callback=_may_be_empty, help="A clone on the host that supplies the history.")
@click.option("--dry-run", is_flag=True, help="Print the tasks that would run and their order, and send nothing.")
@click.option("--wait", is_flag=True, help="Wait until the run has finished, and review it.")
@json_option
def run(
    file: str,
    in_order: bool,
    as_list: bool,
    host: str,
    profiles: list[str],
    setup: str,
    check: str,
    no_base_check: bool,
    allow_dirty: bool,
    skip_permissions: bool,
    idle_timeout_s: float,
    task_timeout_s: float,
    attempts: int,
    name: str,
    new: bool,
    rerun_failed: bool,
    cwd: str,
    dry_run: bool,
    wait: bool,
    as_json: bool,
    **extra: Any,
) -> int:
    """Turn a plan or a list of tasks into checked branches.

    FILE is a plan from spec-kit, OpenSpec, Kiro, superpowers, Task Master, beads or Ralph, a Markdown list, one task on
    each line, JSON, CSV or YAML; - is standard input. Any other document is one task. Each task starts from your HEAD
    and the work of the tasks that it builds on, in a clean checkout and a new conversation. The command returns once
    the host can continue alone. `fleettrio review` fetches the results, and `fleettrio stop run:NAME` cancels the rest.

    With a check, an agent then verifies the combined work against each task's text, and adds a failing test for each
    gap. If the run sees such a test fail, another conversation repairs the work.

    Run it again after editing FILE to add and drop tasks. Nothing is repeated, and omitted options keep their values.
    After you have merged, it starts a new run with the rest. A new run takes --setup, --check, --teardown, --with,
    --verify, --model, --read, --write and --cwd from the last one in this folder and on that host; an empty value turns
    one off.

    Claude Code, Codex, opencode, set-up and checks may run anything. They can write only to their checkout, temporary
    folders and package caches, and your home folder is closed to them, apart from toolchains. The network stays open.
    """
    if name and name != run_name(name):
        rule = f"have at most {MAX_NAME_BYTES} bytes and be fit for a branch name"
        raise click.UsageError(f"--name must {rule}, such as {run_name(name)}")
    _check_extra(extra, is_local=not host)
    is_file = file != "-" and Path(file).is_file()
    data = load(file)
    place = place_of(Path(file), Path()) if is_file else Place()
    if place.last and not new and ((place.last.in_order and not in_order) or not (place.last.format or as_list)):
        in_order |= place.last.in_order
        as_list |= not place.last.format
        flags = [flag for flag, is_set in (("--as-list", as_list), ("--in-order", in_order)) if is_set]
        note(f"as in the run {place.last.summary.name}: {' '.join(flags)}")
    tasks = read(file, data, place, as_list=as_list, in_order=in_order)
    is_plan = tasks.format != "list"
    options = RunOptions(
        setup=setup,
        check=check,
        base_check=not no_base_check,
        skip_permissions=skip_permissions,
        idle_timeout_s=idle_timeout_s,
        task_timeout_s=task_timeout_s,
        attempts=attempts,
    )
    context = click.get_current_context()
    omitted = [name for name in context.params if context.get_parameter_source(name) is ParameterSource.DEFAULT]
    omitted = [name for name in omitted if not (name == "verify" and extra["verifier"])]
    plan = RunPlan(
        name=name or (place.plan_name if is_plan else place.list_name),
        tasks=tasks,
        options=options,
        omitted=omitted,
        extra={field: value for field, value in extra.items() if field not in omitted},
        directory=Path(working_directory()).resolve(),
        file=Path(file).resolve() if is_file else None,
        host=host,
        profiles=profiles,
        cwd=resolve_cwd(cwd, is_local=not host),
        new=new,
        allow_dirty=allow_dirty,
        rerun_failed=rerun_failed,
        as_list=as_list,
        in_order=in_order,
        list_name="" if name else place.list_name,
        list_keys=list_keys(data) if is_plan and not name else [],
    )
    if dry_run:
        print_dry_run(plan, as_json=as_json)
        return 0
    note(describe_reading(tasks))
    started, view = _send_and_start(plan, in_terminal=extra["terminal"], as_json=as_json)
    if wait:
        with contextlib.closing(Session()) as session:
            return show_review(session, view.summary, wait=True, as_json=as_json)
    if as_json:
        print_json(
            as_document(view) | {"added": started.added, "dropped": started.dropped, "repeated": started.repeated}
        )
    else:
        echo("to see the results: fleettrio review")
    return 0


def _check_extra(extra: dict[str, Any], *, is_local: bool) -> None:
    """Validate the options in `extra`, drop their empty values, and make their paths those of the host."""
    if extra["verifier"] and not extra["verify"]:
        raise click.UsageError("--verify and --no-verify conflict")
    extra["allow"] = [*filter(None, extra["allow"])]
    check_allowed(extra["allow"])
    for option in ("read", "write"):
        extra[option] = [_on_host(option, path, is_local=is_local) for path in extra[option] if path]


def _send_and_start(plan: RunPlan, *, in_terminal: bool, as_json: bool) -> tuple[StartedRun, RunView]:
    """Start or update the run on its host, and report that."""
    with contextlib.ExitStack() as stack:
        repo = stack.enter_context(opened(plan.directory))
        session = stack.enter_context(contextlib.closing(Session()))
        plan.locate(repo, session.host)
        with progress_bar("sending the project") as progress:
            prepared = send_run(session.call, repo, plan, note, progress)
        needs_tmux = any(each.is_builtin and (in_terminal or not each.is_headless) for each in prepared.profiles)
        if prepared.host == session.host and needs_tmux:
            with reporting() as reporter:
                ensure_tmux(reporter)
        started, view = start(session, repo, plan, prepared, may_ask=not as_json)
    report(plan, prepared, started, view, is_local=prepared.host == session.host, as_json=as_json)
    return started, view
