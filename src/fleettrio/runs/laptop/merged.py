"""Find the commits of earlier runs whose changes the caller's HEAD provably has."""

from __future__ import annotations

import contextlib
import functools
import re
from collections import defaultdict
from collections.abc import Iterator

from fleettrio.attachments.base import Call, FileError
from fleettrio.attachments.projects.branches import is_merged, unmerged
from fleettrio.attachments.projects.packs import present
from fleettrio.attachments.projects.pieces import persist
from fleettrio.attachments.scratch_repository import Change, ScratchRepository
from fleettrio.schema.runs import MergedRun, RunView

__all__ = ("has_work_of", "is_on_own_branch", "merged_commits", "report_merged")


def report_merged(call: Call, repo: ScratchRepository, view: RunView) -> list[str]:
    """Return `merged_commits`, and tell the host, which keeps a run until its work is in a branch of the caller's."""
    commits = [*merged_commits(repo, view)]
    if is_on_own_branch(repo):
        persist(call, "run.merged", MergedRun(view.summary.host, view.summary.id, commits))
    return commits


def merged_commits(repo: ScratchRepository, view: RunView) -> Iterator[str]:
    """Yield such commits of a run, including its base. Those that they imply are skipped, since a squash hides them."""
    base = view.summary.base
    combined = view.summary.combined.commit or ""
    fetched = present(repo, filter(None, (base, combined, *(task.commit for task in view.tasks))))
    if base not in fetched:
        return
    history = _History(repo, base)

    def has(commit: str) -> bool:
        return commit in fetched and _has(repo, history, commit)

    implied: set[int] = set()
    if has(combined):
        implied |= {task.n for task in view.tasks if task.combined == "yes"}
        yield combined
    for task in reversed(view.tasks):
        if task.n in implied:
            implied.update(task.after)
        elif task.commit and has(task.commit):
            implied.update(task.after)
            yield task.commit
    if has(base):
        yield base


def has_work_of(repo: ScratchRepository, tip: str) -> bool:
    """Return whether HEAD has a commit or its changes."""
    base = repo.git("merge-base", tip, repo.head, empty_on=(1,))
    return bool(base) and _has(repo, _History(repo, base), tip)


def is_on_own_branch(repo: ScratchRepository, name: str = "") -> bool:
    """Return whether HEAD is a branch, and not one of the run `name` or, by default, of any run."""
    head = repo.query("symbolic-ref", "-q", "HEAD", empty_on=(1,))
    run = re.escape(name) or r"[\w-]+"
    return bool(repo.head and head) and not re.match(rf"refs/heads/run[/-]{run}[/-](?:all\b|proposed\b|\d)", head)


def _has(repo: ScratchRepository, history: _History, tip: str) -> bool:
    return (is_merged(repo, tip) or history.has(tip)) and not _is_behind(repo, tip)


def _is_behind(repo: ScratchRepository, tip: str) -> bool:
    """Return whether HEAD has a file as an earlier commit of `tip` left it.

    A step that undoes an earlier one, such as the removal of a temporary file, leaves no trace in a squash.
    """
    with contextlib.suppress(FileError):  # a partial clone may lack a tree
        versions = {(change.path, change.new) for change in repo.commit_changes(unmerged(repo, tip))}
        return any((change.path, change.new) in versions for change in repo.diff("diff-tree", "-r", tip, repo.head))
    return True


class _History:
    """The commits since a run's base, in which a squash can be found even if its files have other edits."""

    def __init__(self, repo: ScratchRepository, base: str) -> None:
        self._repo = repo
        self._base = base
        self._lines: dict[Change, list[str]] = {}

    def has(self, tip: str) -> bool:
        """Return whether, for each file that `tip` changes, some commit has made that change."""
        with contextlib.suppress(FileError):  # there is no common ancestor, or a partial clone lacks an object
            start = self._repo.git("merge-base", tip, self._repo.head)
            changes = self._repo.diff("diff-tree", "-r", start, tip)
            return bool(changes) and all(map(self._was_made, changes))
        return False

    @functools.cached_property
    def _changes(self) -> dict[str, list[Change]]:
        changes = defaultdict(list)
        for change in self._repo.commit_changes(self._repo.commits(self._base)):
            changes[change.path].append(change)
        return changes

    def _was_made(self, change: Change) -> bool:
        made = [each for each in self._changes[change.path] if each.mode == change.mode]
        if (change.new or change.status == "D") and any(each.new == change.new for each in made):
            return True
        return any(self._lines_of(each) == self._lines_of(change) != [] for each in made)

    def _lines_of(self, change: Change) -> list[str]:
        """Return the added and removed lines of an edit to a text file."""
        if change.old and change.new and change not in self._lines:
            hunks = self._repo.git("diff", "--no-ext-diff", "-U0", change.old, change.new).partition("\n@@")[2]
            self._lines[change] = [line for line in hunks.split("\n") if line.startswith(("+", "-"))]
        return self._lines.get(change, [])
