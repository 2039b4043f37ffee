"""Turn a checkout into one commit, and decide whether that commit is the whole of the agent's work.

The commit always descends from the attempt's start. Its history has no included file, no file that needs a filter and
no nested repository, even if the work is unclean: those go to side work.
"""

import functools
import re
import stat
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Change, Git
from fleettrio.runs.git.git_folders import linked_worktrees
from fleettrio.runs.git.history import History
from fleettrio.runs.git.leaks import Leaks, find_leaks
from fleettrio.runs.git.listing import Listing, submodules_of
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.secrets import PRIVATE, load_secrets
from fleettrio.runs.git.worktree_files import digest, mode_of, set_entries, stage, with_scratch_index

_TICK = re.compile(r"\[[xX]\]")
_UNREADABLE = "git cannot read or store these paths: {}. Correct their permissions, names or encoding, or delete them."
_NESTED = (
    "Files in a nested repository or a submodule cannot be committed: {}. Delete a nested repository's `.git` to keep "
    "its files, or delete the folder. Leave a submodule's folder as you found it."
)
_INCLUDED = "These are private files from .worktreeinclude, or copies of them: {}. No commit may have those."
_IN_FILE = (
    "These files contain a secret: {}. Remove it, also from your commits. Have the program read it at run time, or "
    "write a placeholder."
)
_IN_MESSAGE = "These commits have a secret in their messages: {}. Reword them, or undo them with `git reset --soft`."
_FILTERED = (
    "These files need a git filter, such as Git LFS or git-crypt, which does not run here: {}. Undo your changes to "
    "them, also in your commits, or report that the task cannot be done."
)
_CONFLICTS = (
    "These files have unresolved conflicts: {}. Remove the conflict markers. If a file has none, edit or delete it, or "
    "`touch` it to keep it as it is."
)
_ELSEWHERE = "Your work is only in another branch, stash or worktree: {}. Bring it into this one, or delete it."
_REWRITTEN = "HEAD no longer descends from {}, with which the task started. Merge it, or put your changes on it."
_REBASING = "A rebase or cherry-pick is in progress. Finish or abort it."


class Start(msgspec.Struct):
    """What a checkout held before the agent worked in it."""

    commit: str
    merge: str = ""
    """The commit that is being merged into it. Earlier releases have stored several, separated by spaces."""
    tree: str = ""
    """The commit, or the tree of the merge with any conflict markers. Empty until the reset is complete."""
    conflicts: dict[str, int] = {}
    """The modification time of each file that has a conflict."""
    included: dict[str, str] = {}
    """The blob id of each included file, or "" for an empty one."""
    prepared: dict[str, str] = {}
    """The digest of each path that set-up changed."""
    submodules: dict[str, str] = {}
    """The commit of each submodule."""
    repositories: list[str] = []
    """The nested repositories that set-up created, unless they are ignored."""
    attributes: dict[str, str] = {}
    """The versions of the `.gitattributes` with which the files were written."""
    mode: int = 0
    """The mode of a new folder."""
    reset_ns: int = 0
    """A time of the file system at which no tracked file had been touched yet."""

    @property
    def given(self) -> list[str]:
        return [self.commit, *self.merge.split()]


class Snapshot(msgspec.Struct):
    """An agent's work."""

    commit: str
    unclean: str = ""
    """Tells the model why the commit cannot be its result."""
    side: dict[str, str] = {}
    """Other commits, by labels that are fit for a ref name."""


class LastSnapshot:
    """Remembers a checkout's last clean snapshot, with everything that decided it."""

    def __init__(self) -> None:
        self._known: tuple[object, Snapshot] | None = None

    def get(self, inputs: object, take: Callable[[], Snapshot]) -> Snapshot:
        if self._known is None or self._known[0] != inputs or self._known[1].unclean:
            self._known = (inputs, take())
        return msgspec.structs.replace(self._known[1], side=dict(self._known[1].side))


class _Work(NamedTuple):
    """How the worktree differs from the tree `origin`."""

    origin: str
    files: dict[str, tuple[str, int]]
    """The digest of each changed path, and its time, which also shows a change that was undone meanwhile."""
    nested: dict[str, str]
    """The agent's part of `Listing.nested`."""
    unreadable: set[str]
    unmerged: set[str]
    resolved: list[str]


class Snapshotter:
    """Takes one snapshot of the worktree of `git`, whose index holds `start.tree` and stays unchanged."""

    def __init__(self, objects: Objects, git: Git, start: Start, plan: str) -> None:
        self._objects = objects
        self._original = git
        self._git = with_scratch_index(git)
        self._start = start
        self._plan = plan
        self._secrets = load_secrets(objects)
        self._given = start.given
        self._history = History(objects, git, self._given)
        self._linked = linked_worktrees(git.cwd)
        self._problems = [_REBASING] if self._history.is_rebasing else []
        self._side: dict[str, str] = {}
        """The name of each commit that is kept beside the result."""

    def take(self, message: str, last: LastSnapshot) -> Snapshot:
        parents = self._parents()
        work = self._survey(self._start.tree if parents == self._given else parents[0])
        store = functools.partial(self._store, work, parents, self._secrets.mask(message))
        if self._linked:
            return store()
        return last.get(
            (work, parents, message, self._start, self._secrets, self._history.tips, *self._problems), store
        )

    def _store(self, work: _Work, parents: list[str], message: str) -> Snapshot:
        nested = work.nested
        self._stage(work)
        self._restore_plan(parents, message)
        tree = self._git("write-tree")
        commit = self._commit(tree, parents, message)

        changes = self._objects.git.changes("diff-tree", self._start.tree, commit)
        leaks = self._leaks(commit)
        self._report(_FILTERED, leaks.filters)
        self._report(_INCLUDED, leaks.included.difference(leaks.filters))
        self._report_secrets(_IN_FILE, leaks.files, leaks.files.keys() - leaks.included - leaks.filters.keys())
        self._report_secrets(_IN_MESSAGE, leaks.messages, leaks.messages)
        withheld = leaks.paths | self._links(changes, set(nested.values()))
        lost = self._lost(commit, parents)
        if nested:
            self._set_nested_aside(nested, commit, message)
        if withheld or leaks.messages or self._start.commit in lost:
            self._side[commit] = "original"
            commit = self._rebuild(tree, [one for one in changes if one.path in withheld], lost, message)

        for name in self._linked:
            if name.startswith("../"):
                self._set_worktree_aside(name, message)
        elsewhere = self._history.side_work([commit, *self._side])
        if not changes:
            self._report(_ELSEWHERE, {*elsewhere.values(), *self._linked} - {""})
            commit = self._without_empty_history(commit)
        self._side |= elsewhere
        self._keep_side_work()
        return Snapshot(commit, " ".join(self._problems), self._labelled())

    def _parents(self) -> list[str]:
        """Return the parents that the agent's next commit would have."""
        if not self._history.head:
            return self._given
        return [*dict.fromkeys([self._history.head, *self._history.merging])]

    def _lost(self, commit: str, parents: list[str]) -> list[str]:
        """Return the commits with which the task started, and from which `commit` does not descend."""
        lost = [given for given in self._given if given not in parents and not self._git.contains(commit, given)]
        self._report(_REWRITTEN, lost)
        return lost

    def _set_nested_aside(self, nested: dict[str, str], parent: str, message: str) -> None:
        """Commit the files of nested repositories as side work."""
        folders = {folder.rstrip("/") for folder in nested.values()}
        stage(self._git, {*nested, *folders})
        commit = self._commit(self._git("write-tree"), [parent], message)
        self._side[commit] = "nested-repository"

    def _set_worktree_aside(self, name: str, message: str) -> None:
        """Commit the uncommitted work of a linked worktree outside the checkout as side work."""
        head = self._history.head_in(self._linked[name]) or self._start.commit
        folder = (self._git.cwd / name).resolve()
        git = self._git.using(GIT_WORK_TREE=folder, GIT_INDEX_FILE=f"{self._git.env['GIT_INDEX_FILE']}.linked")
        git("read-tree", head)
        listing = Listing(git, submodules_of(git, head), (), folder)
        unstored = stage(git, listing.changed.union(listing.nested)) | listing.unreadable
        self._report(_UNREADABLE, [f"{name}/{path}" for path in unstored])
        if (commit := self._commit(git("write-tree"), [head], message)) != head:
            self._side[commit] = "worktree"

    def _rebuild(self, tree: str, withheld: list[Change], lost: list[str], message: str) -> str:
        """Commit `tree` directly on the start, without the withheld changes and the agent's own commits."""
        self._git("read-tree", tree)
        self._undo(withheld)
        parents = [one for one in self._given if one == self._start.commit or one not in lost]
        return self._commit(self._git("write-tree"), parents, message)

    def _restore_plan(self, parents: list[str], message: str) -> None:
        """Undo any change to the plan's file in the index. An edit that is more than ticked boxes becomes side work."""
        git = self._git
        changes = git.changes("diff-index", "--cached", self._start.tree, "--", self._plan) if self._plan else []
        for edit in (one for one in changes if one.status == "M"):
            if len({_TICK.sub("[ ]", git("cat-file", "blob", blob)) for blob in (edit.old, edit.new)}) > 1:
                self._side[self._commit(git("write-tree"), parents, message)] = "plan"
        self._undo(changes)

    def _undo(self, changes: list[Change]) -> None:
        set_entries(self._git, ((one.old_mode, one.old, one.path) for one in changes))

    def _without_empty_history(self, commit: str) -> str:
        """Return the result of work that changes no file. Commits that cancel out become side work."""
        if self._start.merge or commit == self._start.commit:
            return commit
        self._side[commit] = ""
        return self._start.commit

    def _keep_side_work(self) -> None:
        for tip in {self._history.head, *self._side} - {"", self._start.commit}:
            self._objects.keep(tip)

    def _report(self, problem: str, names: Collection[str]) -> None:
        if names:
            self._problems.append(problem.format(name_list([self._secrets.mask(name) for name in names])))

    def _report_secrets(self, problem: str, origins: Mapping[str, set[str]], names: Iterable[str]) -> None:
        self._report(problem, [f"{name} ({'; '.join(sorted(origins[name]))})" for name in names])

    def _commit(self, tree: str, parents: list[str], message: str) -> str:
        if len(parents) == 1 and self._objects.git("rev-parse", f"{parents[0]}^{{tree}}") == tree:
            return parents[0]
        return self._objects.commit(tree, parents, message)

    def _survey(self, origin: str) -> _Work:
        """Fill the index with `origin` and what only the agent's index shows, and find the other changes."""
        git = self._git
        prepared = dict(self._start.prepared)
        if origin != self._start.tree:
            git("read-tree", "--reset", "-i", origin)
            for change in git.changes("diff-tree", self._start.tree, origin, "--"):
                prepared.pop(change.path, None)
        is_untouched = origin == self._start.tree and self._history.has_index(
            Path(self._original.env["GIT_INDEX_FILE"])
        )
        staged, resolved = ([], []) if is_untouched else self._history.staged(origin)
        # Only the agent's index shows `git rm --cached`, `git add --force` and a submodule's new commit.
        if copied := [one for one in staged if one.status == "D" or one.mode == SUBMODULE]:
            set_entries(git, ((one.mode, one.new, one.path) for one in copied))
            origin = git("write-tree")
            for change in copied:
                prepared.pop(change.path, None)
        added = {one.path for one in staged if one.status == "A" and one.mode != SUBMODULE}
        submodules = self._start.submodules
        if origin != self._start.tree or not self._start.reset_ns:  # release 0.5.0 recorded neither
            submodules = {name: submodules.get(name, "") for name in submodules_of(git, origin)}
        listing = Listing(git, submodules, self._linked, git.cwd)

        def is_work(name: str) -> bool:
            return name not in self._start.included and (
                name not in prepared or prepared[name] != digest(git.cwd, name)
            )

        return _Work(
            origin,
            {
                name: (digest(git.cwd, name), mode_of(git.cwd, name) and (git.cwd / name).lstat().st_ctime_ns)
                for name in {*added, *filter(is_work, listing.changed - self._history.sparse())}
            },
            {name: folder for name, folder in listing.nested.items() if is_work(name)},
            set(filter(is_work, listing.unreadable)),
            {one.path for one in staged if one.status == "U"},
            resolved,
        )

    def _stage(self, work: _Work) -> None:
        unstored = stage(self._git, work.files)
        self._report(_UNREADABLE, unstored | work.unreadable)
        suspects = {*self._start.conflicts, *work.unmerged, *work.resolved} - unstored
        conflicts = [name for name in suspects if self._has_conflict(name, is_unmerged=name in work.unmerged)]
        self._report(_CONFLICTS, conflicts)

    def _has_conflict(self, name: str, *, is_unmerged: bool) -> bool:
        """Judge by the file, because an agent may be unable to write the index."""
        path = self._git.cwd / name
        mode = mode_of(self._git.cwd, name)
        if mode and is_unmerged and path.lstat().st_mtime_ns == self._start.conflicts.get(name):
            return True
        if not (stat.S_ISREG(mode) and (markers := self._markers(name, "--cached"))):
            return False
        markers -= self._markers(name, self._start.commit)  # a file may show markers on purpose
        for other in self._given[1:]:
            fork = self._git("merge-base", self._start.commit, other)
            markers -= self._markers(name, other) - self._markers(name, fork)
        return bool(markers)

    def _markers(self, name: str, version: str) -> Counter[str]:
        found = self._git("grep", "-ahE", "-e", "^(<{7,}|>{7,}) ", version, "--", name, codes=(0, 1))
        return Counter(found.splitlines())

    def _links(self, changes: list[Change], nested: set[str]) -> set[str]:
        """Return the nested repositories that were added as if they were submodules."""
        links = {one.path for one in changes if one.mode == SUBMODULE != one.old_mode}
        if links:
            declared = self._git("config", "-z", "--blob=:.gitmodules", "--list", codes=(0, 1, 128))
            links = {name for name in links if f".path\n{name}\0" not in declared}
        self._report(_NESTED, nested | {f"{name}/" for name in links})
        return links

    def _leaks(self, commit: str) -> Leaks:
        span = (commit, "--not", *self._given)
        return find_leaks((self._original, self._git), span, self._start.tree, self._start.included, self._secrets)

    def _labelled(self) -> dict[str, str]:
        commits: dict[str, str] = {}
        for commit, name in sorted(self._side.items()):
            words = re.findall(r"[a-z0-9]+", self._secrets.mask(name)[:40].lower() or "abandoned")
            label = "-".join([PRIVATE if self._leaks(commit).has_secret else "side", *words])
            commits[f"{label}_{len(commits)}" if label in commits else label] = commit
        return commits
