"""What `prune`, `restore` and the like do to runs, without a runner. Functions block.

They raise `FleetTrioError` or `OSError`.
"""

import contextlib
import shlex
from pathlib import Path

from fleettrio._util.answers import shorten
from fleettrio._util.files import entries_of
from fleettrio._util.phrases import name_list
from fleettrio._util.process_trees import end_tree
from fleettrio._util.shell_commands import end_commands
from fleettrio.runs.git.comparison import changed_files
from fleettrio.runs.git.objects import write_durably
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import edits, views
from fleettrio.runs.host.consequences import changing_tasks
from fleettrio.runs.host.store import RunStore, is_denied, run_folders
from fleettrio.runs.model import states
from fleettrio.runs.model.records import Run, RunError, now_ms
from fleettrio.schema.runs import Combined, MergedRun

_OTHER_BOOT = "interrupted"
_BUILD_OUTPUT = "refs/kept/build-output-*"


def describe(run: Run) -> str:
    """Say which run this is, and whether it is still needed."""
    finished = "was fetched" if run.fetched_at else "has results that `fleettrio review` has not fetched"
    fate = {"finished": finished, "refused": "could not start"}.get(run.state, "has not finished")
    return f"the run {run.name} of {run.project_name} {fate}"


def unsaved_work(folder: Path) -> str:
    """Say where a run has work that no fetch can get, if it has any."""
    if not entries_of(path := folder / "set-aside"):
        return ""
    return f"checkouts that could not be saved are only in {path}; copy what you need, and delete that folder"


def files_left(folder: Path) -> str:
    """Name the ignored files that no fetch gets, because they are large and look like build output."""
    git = Repository(folder).objects.git
    commits = git("for-each-ref", "--format=%(objectname)", _BUILD_OUTPUT).split()
    if not (names := {name for commit in commits for name in changed_files(git, f"{commit}^", commit)}):
        return ""
    fetch = ["git", "fetch", str(folder / "repo.git"), f"{_BUILD_OUTPUT}:refs/fleettrio/recovered/{folder.name}/*"]
    return (
        f"these large ignored files are only on the run's host, and are removed with the run: {name_list(names)}; "
        f"to get them, run `{shlex.join(fetch)}` in a clone there"
    )


def note_merged(store: RunStore, report: MergedRun) -> None:
    with store.editing_run() as run:
        run.closed = report.tasks
        run.closed_revision = report.revision


def may_remove(store: RunStore, *, is_named: bool) -> bool:
    """Return whether a run is no longer needed. One that its operator has named only needs to have ended."""
    run = store.run()
    return not unsaved_work(store.folder) and (run.is_over if is_named else run.is_disposable and not _undecided(store))


def describe_remains(store: RunStore) -> str:
    """Say why a run is still needed, and what would be lost with it."""
    run = store.run()
    text = describe(run)
    if run.fetched_at and (numbers := _undecided(store)):
        text += f", but has tasks that are neither merged nor dropped: {shorten(', '.join(map(str, numbers)), 100)}"
    return "; ".join(filter(None, (text, unsaved_work(store.folder), files_left(store.folder))))


def _undecided(store: RunStore) -> list[int]:
    judgement = store.judgement()
    run, graph, _, verdicts = judgement.case
    if run.state != "finished":
        return []

    closed = run.closed_tasks
    nodes = (node for node in graph if not (node.is_own or node.dropped_by or node.n in closed))
    return sorted(
        node.n
        for node in nodes
        if node.patches or verdicts.repairs(node.n) or judgement.has_rest(node.n) or not node.is_present
    )


def damage_of(store: RunStore) -> RunError | None:
    """Return the error for a run whose records cannot all be read."""
    try:
        with store.transaction(writes=False):
            store.run()
            store.evidence()
            for n in store.numbers():
                store.task(n)
    except RunError as error:
        folder = store.folder
        if is_denied(folder):
            hint = f"make this user the owner of {folder} and its files, with the right to read and write them"
            return RunError("damaged", f"the run cannot continue, because this user may not read {folder}", hint)

        fetch = ["git", "fetch", str(folder / "repo.git"), f"refs/kept/*:refs/fleettrio/recovered/{folder.name}/*"]
        hint = (
            f"to get its commits, run `{shlex.join(fetch)}` in a clone on its host; unfinished work is in "
            f"{folder / 'checkouts'}; then remove it with `rm -rf {shlex.quote(str(folder))}`"
        )
        return RunError("damaged", f"the run cannot continue, and its agents were ended: {error}", hint)
    return None


def erase_tasks(runs_dir: Path, msg_ids: set[str]) -> list[Path]:
    """Erase and cancel the tasks for which these messages were sent. Return the folders that may still quote them."""
    kept = []
    for folder in run_folders(runs_dir):
        store = RunStore(folder)
        try:
            with store.transaction(writes=False):
                numbers = [task.n for task in store.tasks() if not msg_ids.isdisjoint(task.messages)]
        except RunError:  # a damaged run must not hold up every erasure
            kept.append(folder)
            continue
        for n in numbers:
            edits.erase(store, n)
            kept += (path for path in (folder / "repo.git", folder / "checkouts") if entries_of(path))
    return kept


def end_agents(runs_dir: Path) -> None:
    """End the agents and commands of every run, with all that they have started. The daemon must have stopped."""
    for folder in run_folders(runs_dir):
        store = RunStore(folder)
        subfolder = ""
        with contextlib.suppress(RunError):
            subfolder = store.run().folder
        end_processes(folder, subfolder)
        with contextlib.suppress(RunError):
            excuse_attempts(store)


def end_processes(folder: Path, subfolder: str) -> None:
    """End the agents and commands of the run in `folder`, without its database. `subfolder` is `Run.folder`."""
    checkouts = folder / "checkouts"
    if not end_tree(str(checkouts)):
        raise RunError("not-stopped", f"cannot end the processes that work in {checkouts}", "end them by hand")
    for checkout in checkouts.glob("*"):
        end_commands(checkout / subfolder)


def force_stop(store: RunStore, problem: str) -> None:
    """Take the next step of a stop for a runner that always fails. The run's processes must have ended.

    First the cancelled tasks end, which lets the runner try to combine the others. Then the run ends.
    """
    with changing_tasks(store) as run:
        if tasks := [*store.tasks("working", "checking")]:
            for task in (task for task in tasks if task.is_cancelled):
                Repository(store.folder).checkout(task.attempt.agent).set_aside()
                states.end(task, "cancelled", f"the runner failed, so its checkout was set aside: {problem}")
                states.close(task, run.options.attempts, now_ms(), has_other_profile=False)
                store.put(task)
            run.revision += 1
        elif not store.numbers("queued"):
            if run.combined_revision != run.revision:
                run.combined = Combined()
                for task in (task for task in store.tasks() if task.combined == "yes"):
                    task.combined = None
                    store.put(task)
            run.enter("finished", "runner-error", problem)


def excuse_attempts(store: RunStore) -> None:
    """Treat the loss of the agents, and perhaps of their checkouts, like a reboot, which uses no attempt."""
    for n in store.numbers("working", "checking"):
        with store.editing(n) as task:
            attempt = task.attempt
            attempt.boot = attempt.boot and _OTHER_BOOT
            attempt.held_boot = attempt.held_boot and _OTHER_BOOT
            has_checkout = (store.folder / "checkouts" / attempt.agent).exists()
            if attempt.step == "work" or (attempt.step == "snapshot" and not has_checkout):
                states.end(task, "reboot", "its host was restored, moved or uninstalled")


def leave_behind(store: RunStore) -> None:
    """Make the results available to plain git, and keep a later installation from resuming the tasks."""
    edits.stop(store)
    for ref, commit in views.refs(store).items():
        write_durably(store.folder / "repo.git" / ref, f"{commit}\n".encode())
