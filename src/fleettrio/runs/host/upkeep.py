"""What `erase`, `prune`, `restore` and `uninstall` do to runs. Functions block, and raise `FleetTrioError`."""

from __future__ import annotations

import contextlib
from pathlib import Path

from fleettrio._util.process_trees import end_tree
from fleettrio._util.shell_commands import end_commands
from fleettrio.runs.git.objects import write_durably
from fleettrio.runs.host import edits, views
from fleettrio.runs.host.store import RunStore, run_folders
from fleettrio.runs.model import states
from fleettrio.runs.model.records import Run, RunError

__all__ = ("describe", "end_agents", "erase_tasks", "excuse_attempts", "leave_behind")

_OTHER_BOOT = "interrupted"


def describe(run: Run) -> str:
    """Say which run this is, and whether it is still needed."""
    finished = "was fetched" if run.fetched_at else "has results that `fleettrio review` has not fetched"
    fate = {"finished": finished, "refused": "could not start"}.get(run.state, "has not finished")
    return f"the run {run.name} of {run.project_name} {fate}"


def erase_tasks(runs_dir: Path, msg_ids: set[str]) -> list[Path]:
    """Erase and cancel the tasks for which these messages were sent. Return the folders that may still quote them."""
    kept = []
    for folder in run_folders(runs_dir):
        store = RunStore(folder)
        try:
            numbers = [task.n for task in store.tasks() if not msg_ids.isdisjoint(task.messages)]
        except RunError:  # a damaged run must not hold up every erasure
            kept.append(folder)
            continue
        for n in numbers:
            edits.erase(store, n)
            kept += (path for path in (folder / "repo.git", folder / "checkouts") if any(path.glob("*")))
    return kept


def end_agents(runs_dir: Path) -> None:
    """End the agents and commands of every run, with all that they have started. The daemon must have stopped."""
    for folder in run_folders(runs_dir):
        checkouts = folder / "checkouts"
        if not end_tree(str(checkouts)):
            raise RunError("not-stopped", f"cannot end the processes that work in {checkouts}", "end them by hand")
        with contextlib.suppress(RunError):
            store = RunStore(folder)
            for checkout in checkouts.glob("*"):
                end_commands(checkout / store.run().folder)
            excuse_attempts(store)


def excuse_attempts(store: RunStore) -> None:
    """Treat the loss of the agents, and perhaps of their checkouts, like a reboot, which uses no attempt."""
    for n in store.numbers("working", "checking"):
        with store.editing(n) as task:
            attempt = task.attempt
            attempt.boot = attempt.boot and _OTHER_BOOT
            has_checkout = (store.folder / "checkouts" / attempt.agent).exists()
            if attempt.step == "work" or (attempt.step == "snapshot" and not has_checkout):
                states.end(task, "reboot", "its host was restored, moved or uninstalled")


def leave_behind(store: RunStore) -> None:
    """Make the results available to plain git, and keep a later installation from resuming the tasks."""
    edits.stop(store)
    for ref, commit in views.refs(store).items():
        write_durably(store.folder / "repo.git" / ref, f"{commit}\n".encode())
