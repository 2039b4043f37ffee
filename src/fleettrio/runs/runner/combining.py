"""Merge the tasks that succeeded, in order, and leave out those that conflict or break the check."""

from __future__ import annotations

import bisect
import functools
from collections.abc import Callable, Iterable
from typing import NamedTuple

from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore
from fleettrio.runs.host.views import combined_branch
from fleettrio.runs.model.records import SUCCEEDED, Run
from fleettrio.runs.runner.workspace import Verdict, Workspace
from fleettrio.schema.runs import Combined

__all__ = ("Part", "combine", "merge_in_order", "parts_of")


class Part(NamedTuple):
    """What combining needs of a task."""

    n: int
    title: str
    commit: str
    contains: dict[int, str]
    combined: str | None


_Chain = list[tuple[Part, str]]
"""The merged tasks, each with the commit after its merge."""


class _Outdated(Exception):
    """The run's results have changed."""


def parts_of(store: RunStore) -> list[Part]:
    """Return the tasks that succeeded, are not dropped, and contain only such tasks."""
    with store.transaction(writes=False):
        wanted = {task.n for task in store.tasks(*SUCCEEDED) if not task.dropped_by}
        tasks = (task for task in store.tasks(*SUCCEEDED) if wanted.issuperset((task.n, *task.contains)))
        return [Part(task.n, task.title, task.commit, task.contains, task.combined) for task in tasks]


def merge_in_order(repository: Repository, tip: str, parts: Iterable[Part]) -> _Chain:
    chain = []
    for part in parts:
        if merged := repository.merge(tip, part.commit, f"Merge task {part.n}: {part.title}"):
            tip = merged
            chain.append((part, tip))
    return chain


def combine(store: RunStore, repository: Repository, workspace: Workspace) -> None:
    """Store the combined branch and each task's part in it, unless the results change meanwhile."""
    with store.transaction(writes=False):
        run = store.run()
        parts = parts_of(store)

    def is_outdated() -> bool:
        return store.run().revision != run.revision

    @functools.cache
    def verify(commit: str) -> Verdict:
        workspace.remove()  # no file of another commit's check may help
        verdict = workspace.verify(commit, is_outdated)
        if is_outdated():
            raise _Outdated
        return verdict

    try:
        chain, breaking, verdict = _search(repository, run, parts, verify)
    except _Outdated:
        return
    merged = {commit for part, _ in chain for commit in (part.commit, *part.contains.values())}
    left_out = {part.n: "breaks-check" if part.n in breaking else "conflict" for part in parts}
    with store.editing_run() as stored:
        if stored.revision != run.revision:
            return
        for task in store.tasks(*SUCCEEDED):
            task.combined = "yes" if task.n in left_out and task.commit in merged else left_out.get(task.n, "dropped")
            task.output = breaking.get(task.n, task.output)
            store.put(task)
        check = None if verdict is None else "passed" if verdict.outcome == "passed" else "failed"
        stored.combined = Combined(combined_branch(run), chain[-1][1], check) if chain else Combined()
        stored.combined_output = verdict.output if verdict and check == "failed" else ""
        stored.combined_revision = run.revision


def _search(
    repository: Repository, run: Run, parts: list[Part], verify: Callable[[str], Verdict]
) -> tuple[_Chain, dict[int, str], Verdict | None]:
    """Return the merges, the output for each task that breaks the check, and the verdict on the last merge."""

    def fails(link: tuple[Part, str]) -> bool:
        return verify(link[1]).outcome != "passed"

    chain = merge_in_order(repository, run.base, parts)
    breaking: dict[int, str] = {}
    good = 0
    while chain and run.options.check and fails(chain[-1]):
        good = bisect.bisect_left(chain, True, good, len(chain) - 1, key=fails)
        if good == 0 and _is_broken(run, verify(run.base)):  # the fault is the machine's, and no task's
            break
        culprit, commit = chain[good]
        breaking[culprit.n] = verify(commit).output
        tip = chain[good - 1][1] if good else run.base
        chain[good:] = merge_in_order(repository, tip, (part for part in parts if part.n > culprit.n))
    return chain, breaking, verify(chain[-1][1]) if chain and run.options.check else None


def _is_broken(run: Run, base: Verdict) -> bool:
    return base.outcome != "passed" if run.options.base_check else base.outcome == "setup-error"
