"""Decide what `run` does about the earlier runs of its task file: update one, go on from them, or refuse."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio._util.phrases import counted, name_list
from fleettrio._util.transfers import Call
from fleettrio.client.errors import CallFailed
from fleettrio.errors import USAGE
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.host.continuing import remaining
from fleettrio.runs.host.edits import NEW_RUN
from fleettrio.runs.host.readings import READER
from fleettrio.runs.laptop.finding import KnownRun, forget, known_runs
from fleettrio.runs.laptop.progress import Progress, progress_since, report_merged
from fleettrio.runs.laptop.results import fetch_results, load_results, local_name, recorded_results
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.laptop.source import file_of
from fleettrio.runs.model.prompts import rest_prompt
from fleettrio.runs.model.records import RunError
from fleettrio.runs.reading.equal_items import context_of, with_stored_keys
from fleettrio.runs.reading.task_file import TaskFile
from fleettrio.runs.wording.status import task_list
from fleettrio.schema.runs import EarlierWork, RunResults

_FOR_A_RUN = ("allow", "read", "write", "models", "reserve", "overage", "settle")
"""With these, a command is meant for the run that has its tasks, even after HEAD has moved."""
_TICK_MERGED = f"tick or remove the tasks that you have merged, and {NEW_RUN}"
_NOTES = {
    "unchanged": "changed nothing; to have such a task done, reword it",
    "reverted": "HEAD no longer has that work, so it is done again",
    "unmerged": "HEAD lacks that finished work, so it is done again",
    "carried": "the follow-up goes to the new run",
    "lost": "HEAD lacks the follow-up, which is not done again, because the file has no open item for it",
}


class Continuation(NamedTuple):
    """A task file, with the keys under which its runs have its items."""

    tasks: TaskFile
    earlier: EarlierWork
    updated: RunResults | None
    """The run that the command updates."""
    notes: list[str]


def refresh(call: Call, repo: ScratchRepository, plan: RunPlan, *, reports: bool = True) -> None:
    """Renew the records that the command depends on. If it `reports`, tell their hosts what is merged."""
    known = known_runs(repo)
    groups = [[run for run in known if _has_stem(run, name)] for name in {plan.name, plan.list_name or plan.name}]
    groups.append([run for run in known if run.source == plan.source])
    newest = {run.id for group in groups for run in group[:1]}
    away: set[str] = set()
    for run in reversed(known):
        if run.host in away or (run.id not in newest and load_results(repo, local_name(run.id))):
            continue
        try:
            results = fetch_results(call, repo, run.host, run.id)
            if reports and run.id in newest and run.base != repo.head:
                report_merged(call, repo, results, progress_since(repo, results))
        except CallFailed as error:  # the record of its last review has all that can be merged
            if error.reason in ("no-such-run", "no-such-host"):
                forget(repo, run.id)
            elif error.reason not in ("store", "damaged"):
                away.add(run.host)


def _runs_of(repo: ScratchRepository, plan: RunPlan) -> list[RunResults]:
    """Return the records of the runs of the plan's file, even from before it was moved, oldest first."""
    file = file_of(plan.source)
    given = dict.fromkeys(plan.tasks.ticked, "") | {task.key: context_of(task.text) for task in plan.tasks.tasks}

    def is_same(run: RunResults) -> bool:
        stored = {part.key: part.context for part in run.parts if part.key and part.state != "removed"}
        if not (file and file_of(run.source)):  # a stream, or a run of 0.5.0
            return _is_named(run, plan) and run.folder == plan.folder and not stored.keys().isdisjoint(given)
        has_moved = run.plan and not (repo.tree / run.plan).exists()
        has_all = all(key in given and (has_moved or given[key] in ("", stored[key])) for key in stored)
        return file_of(run.source) == file or (bool(stored) and has_all)

    return [*filter(is_same, recorded_results(repo))]


def continuation(repo: ScratchRepository, plan: RunPlan) -> Continuation:
    """Raises `RunError` if no run can start."""
    _check_host(repo, plan)
    runs = _runs_of(repo, plan)
    named = [run for run in runs if _is_named(run, plan) and not plan.new]
    here = [run for run in named if plan.host in ("", run.summary.host)]
    last = here[-1] if here and here[-1].summary.id in (run.id for run in known_runs(repo)) else None
    updated = last if last and last.summary.base == repo.head else None
    contexts = {part.key: part.context for run in runs for part in run.parts}
    tasks = with_stored_keys(plan.tasks, contexts, must_know=bool(updated))
    keys = {task.key for task in tasks.tasks}
    newest = {part.key for run in runs[-1:] for part in run.parts}
    progress = Progress(repo, (run for run in runs if run is not updated), keys | newest)
    if runs and not plan.new:
        _check_reading(runs[-1], progress, plan)
        _check_reader(runs, progress, tasks)
    earlier = EarlierWork(runs=[run.summary.id for run in runs])
    if last and not updated and (error := _refusal(last, progress, keys)):
        if not _only_changes_run(plan, tasks, last):
            raise error
        notes = [] if last.head == repo.head else [f"its tasks start from {last.head[:12]}, and not from HEAD"]
        return Continuation(tasks, earlier, last, notes)
    _add_progress(earlier, tasks, progress, has_namesake=bool(named))
    if not (updated or remaining(tasks.tasks, earlier)):
        hint = "add a task, or reword one to have it done again"
        if any(progress.items[key].state != "merged" for key in keys):
            hint += f"; or {NEW_RUN} with the others"
        raise RunError("no-tasks", "no task remains: each one is merged, dropped or changed nothing", hint)
    notes = [] if updated or not runs else [*_notes(runs, progress, earlier, keys)]
    return Continuation(tasks, earlier, updated, notes)


def _only_changes_run(plan: RunPlan, tasks: TaskFile, last: RunResults) -> bool:
    """Return whether the command has an option for a run that exists, and neither adds nor drops a task of `last`."""
    is_for_it = plan.rerun_failed or plan.options.skip_permissions or plan.extra.keys() & _FOR_A_RUN
    keys = {task.key for task in tasks.tasks}
    own = {part.key for part in last.parts if part.key and part.state != "removed"}
    return bool(is_for_it) and keys <= {*own, *last.omitted} and own <= {*keys, *tasks.ticked}


def _add_progress(earlier: EarlierWork, tasks: TaskFile, progress: Progress, *, has_namesake: bool) -> None:
    """Record which tasks are done, and what is left of the others."""
    for key in (task.key for task in tasks.tasks):
        item = progress.items[key]
        if item.state == "merged" or (item.is_done and has_namesake):
            earlier.done.append(key)
            if item.state == "dropped":
                earlier.dropped.append(key)
        elif text := rest_prompt(item.left, item.follow_ups, item.failure, is_begun=item.state == "begun"):
            earlier.left[key] = text
            earlier.gaps |= {key: item.gaps} if item.gaps else {}


def _is_named(run: RunResults, plan: RunPlan) -> bool:
    return plan.name in (run.stem, run.summary.name)


def namesakes(repo: ScratchRepository, name: str) -> list[KnownRun]:
    """Return the known runs that a list with this name could update."""
    return [run for run in known_runs(repo) if run.base == repo.head and _has_stem(run, name)]


def _has_stem(run: KnownRun, name: str) -> bool:
    return bool(re.fullmatch(rf"{re.escape(name)}(-\d+)?", run.name))


def _check_host(repo: ScratchRepository, plan: RunPlan) -> None:
    """Refuse to repeat on one host what another has been given, as after a forgotten `--on`."""
    same = namesakes(repo, plan.name)
    if same and plan.host and not plan.new and all(run.host != plan.host for run in same):
        hint = f"update it with --on {same[0].host}, or start another on {plan.host} with --new"
        raise RunError("other-host", f"the run {same[0].name} is on {same[0].host}", hint, USAGE)


def _check_reading(last: RunResults, progress: Progress, plan: RunPlan) -> None:
    """Refuse to repeat merged work whose items have other keys, because the file is now read in another format."""
    formats = (last.format or "list", plan.tasks.format)
    is_merged = any(part.commit and standing == "merged" for part, standing in progress.parts[last.summary.id])
    given = {*plan.list_keys, *(task.key for task in plan.tasks.tasks)}
    if formats[0] != formats[1] and is_merged and given & {*last.list_keys, *(part.key for part in last.parts)}:
        text = f"the run {last.summary.name} read this file as `{formats[0]}`, but it now reads as `{formats[1]}`"
        raise RunError("other-reading", f"{text}, so the merged tasks cannot be told from the others", _TICK_MERGED)


def _check_reader(runs: list[RunResults], progress: Progress, tasks: TaskFile) -> None:
    """Refuse a new item that may be merged work, to which an earlier release has given another key."""
    last = runs[-1]
    if last.reader == READER:
        return
    merged = {part.key for part, standing in progress.parts[last.summary.id] if part.commit and standing == "merged"}
    known = {key for run in runs for key in (*run.omitted, *(part.key for part in run.parts))}
    gone = merged.union(last.omitted) - {"", *tasks.ticked, *(task.key for task in tasks.tasks)}
    if gone and (new := [repr(task.title) for task in tasks.tasks if task.key not in known]):
        cause = f"an earlier release read this file for the run {last.summary.name}, by other rules"
        text = f"{cause}, so these tasks cannot be told from its merged ones: {name_list(new)}"
        raise RunError("other-reading", text, _TICK_MERGED)


def _refusal(last: RunResults, progress: Progress, keys: set[str]) -> RunError | None:
    """Refuse to repeat the work of a run that has not finished, or of which nothing has been merged yet."""
    run = last.summary
    moved = f"HEAD has moved since the run {run.name} started from {run.base[:12]}"
    review = f"fleettrio review --name {run.name}"
    if run.state != "finished":
        hint = f"wait with `{review} --wait`, cancel it with `fleettrio stop run:{run.name}`, or {NEW_RUN}"
        return RunError("head-moved", f"{moved}, and that run has not finished", hint)
    work = [each for each in progress.parts[run.id] if each.part.commit]
    repeated = {part.n for part, _ in work if part.state == "succeeded" and part.key in keys}
    if not repeated or any(standing != "absent" for _, standing in work):
        return None
    hint = f"merge it as `{review}` advises, tick those tasks, or {NEW_RUN} that repeats them"
    return RunError("head-moved", f"{moved}, and lacks its finished work on {task_list(repeated)}", hint)


def _notes(runs: list[RunResults], progress: Progress, earlier: EarlierWork, keys: set[str]) -> Iterator[str]:
    """Say what is omitted, and name what is repeated or lost, by its number in the last run that had it."""
    if count := len(earlier.done):
        reason = "already merged, dropped or without changes"
        yield f"it continues the run {runs[-1].summary.name}, and leaves out {counted(count, 'task')} {reason}"
    named: set[str] = set()
    for run in reversed(runs):
        found: dict[str, set[int]] = {}
        for part, standing in (each for each in progress.parts[run.summary.id] if each.part.key not in named):
            item = progress.items[part.key]
            is_repeated = part.key in keys and not item.is_done and standing != "merged"
            applies = {
                "unchanged": part.key in earlier.done and item.state == "no-change",
                "reverted": is_repeated and standing == "reverted",
                "unmerged": is_repeated and standing == "absent" and part.state == "succeeded",
                "carried": is_repeated and set(part.follow_ups) & set(item.follow_ups),
                "lost": run is runs[-1] and part.key not in keys and standing != "merged" and part.follow_ups,
            }
            for kind in (kind for kind, is_true in applies.items() if is_true):
                found.setdefault(_NOTES[kind], set()).add(part.n)
        named.update(part.key for part in run.parts)
        yield from (f"{task_list(numbers)} of the run {run.summary.name}: {text}" for text, numbers in found.items())
