"""Examine the final combined work for what no single task shows: undone tasks, weakened tests and open gaps."""

import contextlib

from fleettrio.runs.audit.trees import with_files
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.model.decisions import has_doubtful_tests, is_followed_up, undecided
from fleettrio.runs.model.records import Run, Task
from fleettrio.runs.runner.combined_checks import Checks, Outdated
from fleettrio.runs.runner.evidence import closes_gap
from fleettrio.runs.runner.judging import examine_in
from fleettrio.runs.runner.lost_work import remover_of
from fleettrio.runs.runner.workspace import Workspace


def conclude(store: RunStore, repository: Repository, workspace: Workspace) -> None:
    """Store the findings with the tasks, unless the results change meanwhile."""
    with store.transaction(writes=False):
        run = store.run()
        graph = store.graph()
        tasks = [store.task(node.n) for node in graph if node.combined == "yes"]
    if not (tip := run.combined.commit) or run.combined_revision != run.revision:
        return
    updates = [task for task in tasks if task.sent]  # the operator may have merged a task, and reverted it
    removers = {}
    for task in tasks:
        later = [each for each in tasks if task.n in each.contains and not each.sent] + updates
        remover = 0 if task.sent or task.verifies else remover_of(repository.objects.git, task, later, tip)
        is_replaced = remover in graph.family(task.n) or (remover == task.verifier and task.verified == "repaired")
        removers[task.n] = 0 if is_replaced else remover
    with contextlib.suppress(Outdated):
        checks = Checks(store, repository, workspace, run, is_last=True)
        failing = _fail_combined(run, repository, checks, tasks, tip) if run.combined.check == "passed" else []
        gaps = (store.task(node.n) for node in graph if node.verified == "gap" and not node.dropped_by)
        closed = {
            task.n: closes_gap(repository.objects, store.task(task.verifier), task.n, tip, checks.confirmed)
            for task in filter(is_followed_up, gaps)
        }
        with store.editing_run() as stored:
            if stored.revision != run.revision:
                return
            for n, is_closed in closed.items():
                with store.editing(n) as task:
                    task.is_gap_closed = is_closed
            for task in map(store.task, removers):
                if (task.undone_by, task.findings.fails_combined) != (removers[task.n], task.n in failing):
                    task.undone_by, task.findings.fails_combined = removers[task.n], task.n in failing
                    store.put(task)
            stored.undecided = undecided(store.tasks())


def _fail_combined(run: Run, repository: Repository, checks: Checks, tasks: list[Task], tip: str) -> list[int]:
    """Return the tasks that passed with the tests that they found, but whose changes to those hide a later failure."""
    objects = repository.objects
    for task in tasks:
        task.findings.fails_combined = False
    seen = {path for task in tasks if has_doubtful_tests(task) for path in task.findings.doubted}
    unseen = [task for task in tasks if task.findings.weakens and not has_doubtful_tests(task)]

    def passes(commit: str) -> bool:
        return commit == tip or checks.confirmed(commit).is_pass

    def restored(chosen: list[Task]) -> str:
        """Revert these tasks' changes to the tests. Later changes to those files stay, unless they conflict."""
        commit = tip
        for task in reversed(chosen):
            found, paths = task.findings.found, set(task.findings.doubted) - seen
            reverted = repository.merge(commit, with_files(objects, task.commit, found, paths), "Revert the tests")
            commit = reverted or with_files(objects, commit, found, paths)
        return commit

    def passes_as_found(task: Task) -> bool:
        """Later tests may need what the task has changed, so try without those too."""
        trials = examine_in(run, objects, with_files(objects, task.findings.found, tip, seen), tip).trials
        return not trials or any(map(passes, trials))

    unseen = [task for task in unseen if objects.git.changes("diff-tree", task.commit, tip)]
    if passes(restored(unseen)):
        return []
    return [task.n for task in unseen if not (passes(restored([task])) or passes_as_found(task))]
