"""`stop` and `prune`: stop agents and runs on any host, and clean up after them."""

import re
import shlex
import time

import click
import msgspec

from fleettrio._util.phrases import name_list
from fleettrio.cli.agents.control import (
    DEFAULT_TIMEOUT,
    await_outcome,
    exit_code,
    print_result,
    report_outcome,
    result_of,
)
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option, timeout_option
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.cli.common.paths import reportable_directory
from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import is_failure
from fleettrio.schema import ControlResult, Pruned, Stop
from fleettrio.schema.keys import Stranded, StrandedTasks
from fleettrio.schema.teams import SKIPPED, Keep, Member, Members, Team, TeamReport, TeamResult
from fleettrio.transports.text.sanitise import one_line

_FOREIGN = "its files may belong to another project; run this command in that one"
_NOT_STOPPED = ("failed", "skipped")


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio stop coder\n"
    "  fleettrio stop w9@beta --reason 'its branch is merged'\n"
    "  fleettrio stop group:crew --keep",
)
@click.argument("targets", nargs=-1, required=True, metavar="NAME[@HOST]...")
@click.option("--keep", is_flag=True, help="End only the program, so that `fleettrio relaunch` can bring it back.")
@click.option("--discard-ignored", is_flag=True, help="Remove the worktree even if it has ignored files.")
@click.option("--reason", default="", help="Reason to record with the request.")
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until the agent has stopped.")
@timeout_option(DEFAULT_TIMEOUT)
@json_option
def stop(
    targets: tuple[str, ...], keep: bool, discard_ignored: bool, reason: str, wait: bool, timeout: float, as_json: bool
) -> int:
    """Stop agents, or cancel a run.

    Without --keep, this deletes the agents' inboxes, so their queued messages fail. Instead of a name, you can give the
    id printed by `fleettrio spawn`, or group:NAME. Members that have open tasks, or another spawner or project, are
    skipped and named, and the exit code is then 3.

    A git worktree created for the agent is removed, unless it has work that this host has not fetched, or ignored
    files other than well-known caches. Such work can still be fetched. --discard-ignored applies only to the agents of
    the project that you are in.

    run:NAME cancels the unfinished tasks of a run, and keeps its results for `fleettrio review`.

    To end only the agent's current turn, use `fleettrio interrupt`.
    """
    if keep and discard_ignored:
        raise click.UsageError("--keep cannot be combined with --discard-ignored")
    if any(target.startswith("run:") for target in targets):
        if keep or discard_ignored or not _are_runs(targets):
            raise click.UsageError(
                "run:NAME needs a name, and cannot be combined with agents, --keep or --discard-ignored"
            )
        from fleettrio.cli.runs.stop import stop_runs  # not at start-up: only runs need it

        return stop_runs(targets, timeout, wait=wait, as_json=as_json)
    request = Stop(targets[0], reason, discard_ignored=discard_ignored or msgspec.UNSET)
    with connect() as client:
        queued = _queued_for(client, targets)
        if len(targets) == 1 and not (keep or discard_ignored or targets[0].startswith("group:")):
            sent: ControlResult = client.call("stop", request)
            code = report_outcome(client, sent, timeout, wait=wait, as_json=as_json)
            _name_queued(queued, set() if is_failure(code) else {sent.gid})
            return code
        team = _find_team(client, targets, discard_ignored=discard_ignored)
        results, ended = _stop_team(client, team, None if keep else request, timeout if wait else 0, as_json=as_json)
        queued = _name_queued(queued, ended)
    results += (TeamResult(agent=f"@{host}", outcome="failed", detail=why) for host, why in team.unanswered.items())
    if as_json:
        print_json(TeamReport(results, queued=queued))
    else:
        _print_advice(results, targets, len(team.members))
    return exit_code(results, wait=wait)


def _are_runs(targets: tuple[str, ...]) -> bool:
    return all(re.match(r"run:[^@]", target) for target in targets)


def _queued_for(client: Client, targets: tuple[str, ...]) -> list[StrandedTasks]:
    try:
        return list(client.call("stranded", Stranded(list(targets))).queued)
    except CallFailed:  # `stop` reports the error
        return []


def _find_team(client: Client, targets: tuple[str, ...], *, discard_ignored: bool) -> Members:
    query = Team(list(targets), stopped=discard_ignored, local=True, cwd=reportable_directory(required=False))
    team: Members = client.call("team", query)
    if team.project and discard_ignored:  # a name means this project's agent, if there is one
        own = {member.address for member in team.members if not member.is_foreign}
        team.members = [each for each in team.members if not (each.is_foreign and each.address in own)]
    return team


def _stop_team(
    client: Client, team: Members, request: Stop | None, limit_s: float, *, as_json: bool
) -> tuple[list[TeamResult], set[str]]:
    """Stop each member in turn. Return the results, and the ids of the members that were stopped or put away."""
    deadline, results, ended = time.monotonic() + limit_s, [], set()
    for member in team.members:
        results.append(result := _stop(client, member, team.project, request, deadline))
        if result.outcome not in _NOT_STOPPED:
            ended.add(member.gid)
        if not as_json:
            print_result(result)
    return results, ended


def _stop(client: Client, member: Member, project: str, request: Stop | None, deadline: float) -> TeamResult:
    """Stop one agent or, without a `request`, put it away."""
    if member.is_foreign and request and request.discard_ignored:
        return TeamResult(agent=member.address, outcome="skipped", reason="other-project", detail=_FOREIGN)
    try:
        if request is None:
            client.call("keep", Keep(host=member.host, agent=member.gid, as_member=member.in_group, project=project))
            return TeamResult(agent=member.address, outcome="kept")
        request = msgspec.structs.replace(request, target=f"{member.gid}@{member.host}")
        if member.in_group:
            request.as_member, request.project = True, project or msgspec.UNSET
        sent: ControlResult = client.call("stop", request)
        view = await_outcome(client, sent, deadline)
        result = result_of(member.address, view)
        result.detail = view.detail if view.reason in SKIPPED else result.detail
    except CallFailed as error:
        detail = "; ".join(filter(None, (str(error), error.hint)))
        result = TeamResult(agent=member.address, outcome="failed", reason=error.reason, detail=detail)
    return msgspec.structs.replace(result, outcome="skipped") if result.reason in SKIPPED else result


def _name_queued(queued: list[StrandedTasks], stopped: set[str]) -> list[StrandedTasks]:
    """Print and return the pool tasks whose members have all been stopped."""
    queued = [tasks for tasks in queued if stopped.issuperset(tasks.members)]
    for tasks in queued:
        command = f"fleettrio cancel --key {shlex.quote(tasks.key)}" if tasks.key else "fleettrio cancel ID"
        note(one_line(f"{len(tasks.ids)} still queued for {tasks.pool}: {name_list(tasks.ids)}", 600))
        note(one_line(f"to abandon them: {command}", 400))
    return queued


def _print_advice(results: list[TeamResult], targets: tuple[str, ...], printed: int) -> None:
    for result in results[printed:]:
        print_result(result)
    if skipped := [result.agent for result in results if result.outcome == "skipped" and result.detail != _FOREIGN]:
        note(f"hint: an agent that you name is not skipped: {one_line(' '.join(skipped), 600)}")
    if any(result.outcome == "kept" for result in results):
        note(f"to bring them back: fleettrio relaunch {shlex.join(targets)}")


@click.command(epilog="\b\nExamples:\n  fleettrio prune\n  fleettrio prune --yes\n  fleettrio prune run:tasks --yes")
@click.argument("runs", nargs=-1, metavar="[run:NAME]...")
@click.option("--yes", is_flag=True, help="Remove the leftovers instead of only listing them.")
@json_option
def prune(runs: tuple[str, ...], yes: bool, as_json: bool) -> int:
    """Clean up what former agents have left behind.

    Lists their panes, worktrees, projects and inboxes, and removes them with --yes. Unsaved or unfetched work is always
    kept. Messages in a removed inbox are rejected, and their senders are notified.

    Also lists this host's runs, and removes those that could not start, or whose tasks are all merged or dropped. In a
    project, it looks only at that project's runs, and also removes the branches that your current branch has merged.

    With run:NAME or run:NAME@HOST, it removes only that run, once it has ended, even if its work is not merged or
    fetched. Its branches stay.
    """
    from fleettrio.cli.runs.prune import note_store_copies, prune_here, prune_named  # `stop` does not need them

    if not _are_runs(runs):
        raise click.UsageError("name each run as run:NAME or run:NAME@HOST")
    if runs:
        pruned = Pruned(prune_named(runs, remove=yes))
    else:
        with connect() as client:
            pruned = Pruned(prune_here(client, remove=yes))
        note_store_copies()
    if as_json:
        print_json(pruned)
    for orphan in pruned.orphans if not as_json else ():
        state = "removed" if orphan.gone else "kept" if yes else "found"
        echo(one_line(f"{state}  {orphan.kind} {orphan.what}: {orphan.detail}", 1500), indent="  ")
    if not pruned.orphans:
        note("nothing to prune")
    elif runs and not yes:
        note("nothing was removed; add --yes to remove a run that has ended")
    elif not yes:
        note("nothing was removed; `fleettrio prune --yes` removes those without unsaved work, then unused projects")
    elif any(orphan.kind in ("worktree", "project") and not orphan.gone for orphan in pruned.orphans):
        note("hint: fetch or copy the work that you need, then delete the folder: rm -rf PATH")
    elif not runs and any(orphan.kind == "run" and not orphan.gone for orphan in pruned.orphans):
        note("hint: `fleettrio prune run:NAME --yes` removes a finished run even if its work is not merged")
    return 3 if yes and not all(orphan.gone for orphan in pruned.orphans) else 0
