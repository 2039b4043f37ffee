"""A folder in which one agent, or the checks, work on a run's project.

Its `.git` borrows the run's objects and is built anew at each reset, so no branch, stash, hook or setting reaches the
next attempt. The runner has its own index for the folder, in `indexes/NAME`.
"""

import contextlib
import dataclasses
import fcntl
import hashlib
import json
import os
import re
import shutil
import stat
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from fleettrio._util.files import locked, make_folder, sync_files
from fleettrio._util.usertext import escaped
from fleettrio.errors import FleetTrioError
from fleettrio.runs.git.cleaning import check_out, layout_of, renew
from fleettrio.runs.git.command import Git, GitError
from fleettrio.runs.git.git_folders import linked_worktrees
from fleettrio.runs.git.ignored_files import IgnoredFiles
from fleettrio.runs.git.listing import Listing, submodules_of
from fleettrio.runs.git.objects import Objects, hash_name, write_durably
from fleettrio.runs.git.secrets import BASE, load_secrets
from fleettrio.runs.git.snapshots import LastSnapshot, Snapshot, Snapshotter, Start
from fleettrio.runs.git.worktree_files import (
    changed_files,
    delete,
    digest,
    files_below,
    mode_of,
    permit,
    set_entries,
    stage,
    with_scratch_index,
    written_since,
)

_SPARED_PART = 4
_TICK_MS = 11
"""File times advance in steps of up to 10 ms."""
_MISSING = "The working directory has been deleted or replaced, so none of your work can be found."


class DamagedCheckout(FleetTrioError):
    """The runner's record of a checkout is unusable, so its work cannot be told from its start."""


def begin_merge(git: Git, commit: str) -> set[str]:
    """Merge without committing, in a git directory that no agent has used. Return the paths that conflict."""
    code = git.run("merge", "-q", "--no-commit", "--no-ff", commit, codes=(0, 1)).returncode
    conflicts = {entry.partition("\t")[2] for entry in git.fields("ls-files", "--unmerged")}
    if code and not (git.cwd / ".git/MERGE_HEAD").exists():
        raise GitError(f"git cannot merge {commit} in {git.cwd}")
    return conflicts or ({"."} if code else set())  # a conflict of renamed folders has no path


def _encoded(start: Start) -> bytes:
    return json.dumps(msgspec.structs.asdict(start)).encode()  # paths need not be UTF-8


def _blob_id(path: Path, commit: str) -> str:
    """Return the id that a file would have in the repository of `commit`, or "" if it is empty."""
    size = path.stat().st_size
    hashed = hashlib.new(hash_name(commit), b"blob %d\0" % size)
    with path.open("rb") as file:
        return hashlib.file_digest(file, lambda: hashed).hexdigest() if size else ""


class Checkout:
    """One checkout of the run in `folder`. Each method can be repeated after a failure or a kill.

    No snapshot changes the file `plan`, because the next run reads there which tasks are still open.
    """

    def __init__(self, folder: Path, name: str, objects: Objects, plan: str) -> None:
        self.path = folder / "checkouts" / name
        self._objects = objects
        self._plan = plan
        self._ignored = IgnoredFiles(folder, objects)
        self._aside = folder / "set-aside"
        self._private = folder / "indexes" / name
        self._index = self._private / "index"
        self._record = self._private / "start.json"
        self._last = LastSnapshot()

    def reset(self, commit: str, merge: str = "", *, warm: bool = False, renews: bool = False) -> None:
        """Make it a fresh clone of `commit` with the included files. With `warm`, keep its ignored files.

        With `renews`, unchanged files get new times too, for which git has to read them all. Leave the merge of the
        commit `merge` in progress. Nothing is durable before `prepared`.
        """
        with self._locked() as git:
            has_merge = merge and not self._objects.git.contains(commit, merge)
            start = Start(commit, merge if has_merge else "")
            try:
                self._fill(git, start, self._forget(), warm=warm, renews=renews)
            except GitError, DamagedCheckout, PermissionError:
                self._discard()
                self._fill(git, start, Start(""), warm=False, renews=False)
            self._record.write_bytes(_encoded(start))

    def merge_in_progress(self) -> tuple[str, list[str]]:
        """Return a commit of the merge as the last reset left it, and the files that conflict."""
        with self._locked():
            start = self._load()
        commit = self._objects.commit(start.tree, start.given, "Merge, before any conflict is resolved")
        return commit, sorted(map(escaped, start.conflicts))

    def prepared(self) -> None:
        """Record that the changes so far are those of set-up, and not the task's work."""
        with self._locked() as git:
            start = self._load()
            if self._is_usable(start):
                listing = Listing(with_scratch_index(git), start.submodules, linked_worktrees(self.path), self.path)
                names = listing.changed.union(listing.nested, listing.unreadable).difference(start.conflicts)
                start.prepared = {name: digest(self.path, name) for name in names}
                start.repositories = sorted({folder.rstrip("/") for folder in listing.nested.values()})
                self._exclude({*listing.changed, *listing.nested.values()})
                sync_files([self._index])
                write_durably(self._record, _encoded(start))
                self._await_tick()

    def snapshot(self, message: str) -> Snapshot:
        """Store the agent's work durably. This changes nothing in the checkout, except to make files readable."""
        with self._locked() as git:
            start = self._load()
            if not self._is_usable(start):
                return Snapshot(start.commit, _MISSING)
            return Snapshotter(self._objects, git, start, self._plan).take(message, self._last)

    def save_ignored(self, n: int, commit: str) -> dict[str, str]:
        """Store the ignored files that task `n` wrote beside its snapshot `commit`. Return their commits by label."""
        with self._locked() as git:
            start = self._load()
            if not self._is_usable(start):
                return {}
            since_ns = self._record.stat().st_mtime_ns
            changes = self._objects.git.changes("diff-tree", start.tree, commit)

            def save(top: Path, repositories: list[str]) -> dict[str, str]:
                scratch = with_scratch_index(git).using(GIT_WORK_TREE=top)
                set_entries(scratch, ((one.mode, one.new, one.path) for one in changes))  # quicker than `read-tree`
                has_changes = commit != start.commit
                return self._ignored.save(scratch, since_ns, repositories, n=n, parent=commit, has_changes=has_changes)

            kept = save(self.path, [*start.submodules, *start.repositories])
            outside = (name for name in linked_worktrees(self.path) if name.startswith("../"))
            for number, name in enumerate(outside, 1):
                more = save((self.path / name).resolve(), [])
                kept |= {f"{label}-worktree-{number}": tip for label, tip in more.items()}
            return kept

    @contextlib.contextmanager
    def checking(self) -> Iterator[None]:
        """Record the ignored files that are written during the block as the check's, and earlier ones as set-up's."""
        os.utime(self._record)
        self._await_tick()
        yield
        with self._locked() as git:
            if self._is_usable(start := self._load()):
                checked_ns = self._record.stat().st_mtime_ns
                self._ignored.note_check(git, start.reset_ns, checked_ns, list(start.submodules))

    def modified(self) -> list[str]:
        """Return the tracked files that differ from those of the last reset."""
        with self._locked() as git:
            start = self._load()
            if not self._is_usable(start):
                return sorted(layout_of(self._objects, start.commit).files)
            return changed_files(with_scratch_index(git))

    def mask(self, text: str) -> str:
        """Replace each secret with a mark."""
        return load_secrets(self._objects).mask(text)

    def shed(self, min_bytes: int) -> dict[str, int]:
        """If the agent's untracked files take `min_bytes`, delete all but a small part. Return their sizes by name.

        Ignored files go first, and then the largest files of the fullest folders, which spares hand-written ones.
        """
        sizes = written_since(self.path, self._record.stat().st_mtime_ns) if self._record.exists() else {}
        if sum(sizes.values()) < min_bytes:
            return {}
        with self._locked() as git:
            for index in (self._index, self.path / ".git/index"):
                with contextlib.suppress(GitError):
                    tracked = git.using(GIT_INDEX_FILE=index).fields("ls-files") if stat.S_ISREG(mode_of(index)) else []
                    sizes = {name: sizes[name] for name in sizes.keys() - tracked}
            if (left := sum(sizes.values())) < min_bytes:
                return {}
            visible = set(git.fields("ls-files", "--others", "--exclude-standard"))
            folders = Counter[str]()
            for name, size in sizes.items():
                folders[os.path.dirname(name)] += size
            deleted = {}
            ranks = {name: (name in visible, -folders[os.path.dirname(name)], -size) for name, size in sizes.items()}
            for name in sorted(ranks, key=ranks.__getitem__):
                if left > min_bytes // _SPARED_PART:
                    delete(self.path / name)
                    deleted[name] = sizes[name]
                    left -= sizes[name]
            for partial in self._objects.path.glob("objects/*/tmp_*"):  # of a snapshot that found no room
                partial.unlink(missing_ok=True)
            return deleted

    def set_aside(self) -> Path | None:
        """Move it, in any state, to a new folder that is never reused. Return that, or None if there is no checkout.

        This takes no lock, because a git command that hangs may hold it.
        """
        target = self._aside / f"{self.path.name}-{os.urandom(4).hex()}" if mode_of(self.path) else None
        if target:
            try:
                self._aside.mkdir(mode=0o700, exist_ok=True)
            except OSError:  # on a full disk, only an existing folder can be had
                for path in self._private.iterdir():
                    delete(path)
                self._private.rename(self._aside)
            permit(self.path)
            beside = [self.path.parent / name[3:] for name in linked_worktrees(self.path) if name.startswith("../")]
            self.path.rename(target)
            for path in beside:
                with contextlib.suppress(OSError):
                    path.rename(f"{target}-{path.name}")
        delete(self._private)
        return target

    def remove(self) -> None:
        if mode_of(self.path) or mode_of(self._private):
            with self._locked():
                self._discard()
                delete(self._private)

    @contextlib.contextmanager
    def _locked(self) -> Iterator[Git]:
        """Wait for the git commands of a killed runner, after which any lock file is stale."""
        make_folder(self._private)
        handle = os.open(self._private, os.O_RDONLY)
        try:
            fcntl.flock(handle, fcntl.LOCK_EX)
            for stale in self._private.glob("*.lock"):
                stale.unlink()
            git = self._objects.git.using(GIT_WORK_TREE=self.path, GIT_INDEX_FILE=self._index)
            yield dataclasses.replace(git, locks=(handle,))
        finally:
            os.close(handle)

    def _await_tick(self) -> None:
        """Wait until a file that is written would be newer than the record."""
        for _ in range(_TICK_MS):
            os.utime(self._private)
            if self._private.stat().st_mtime_ns > self._record.stat().st_mtime_ns:
                return
            time.sleep(0.001)

    def _load(self) -> Start:
        if not stat.S_ISDIR(mode_of(self.path)) and not self._record.exists():
            return Start(self._objects.git("rev-parse", BASE))
        try:
            start = msgspec.convert(json.loads(self._record.read_bytes()), Start)
            if stat.S_ISDIR(mode_of(self.path)):
                self._index.stat()
        except (ValueError, msgspec.ValidationError, FileNotFoundError, IsADirectoryError) as error:
            message = f"the record of the checkout {self.path} in {self._private} is damaged: {error}"
            raise DamagedCheckout(message, hint="copy any work that you need from that checkout") from None
        return start

    def _forget(self) -> Start:
        """Delete the record, so that a partial reset cannot be taken for work. Return what it said."""
        previous = self._load() if mode_of(self.path) or self._record.exists() else Start("")
        delete(self._record)
        return previous

    def _is_usable(self, start: Start) -> bool:
        return bool(start.tree) and stat.S_ISDIR(mode_of(self.path)) and permit(self.path)

    def _discard(self) -> None:
        self._delete_worktrees()
        for path in self._private.iterdir():
            delete(path)
        try:
            delete(self.path)
        except PermissionError:  # files of another user, such as a container's
            self.path.rename(self.path.with_name(f".left-{os.urandom(4).hex()}"))

    def _delete_worktrees(self) -> None:
        for name in linked_worktrees(self.path):
            with contextlib.suppress(PermissionError):
                delete(Path(os.path.normpath(self.path.resolve() / name)))

    def _fill(self, git: Git, start: Start, previous: Start, *, warm: bool, renews: bool) -> None:
        if not previous.mode or not self._is_usable(previous):
            self._discard()
            make_folder(self.path.parent)
            self.path.mkdir()
        self._delete_worktrees()
        start.mode = previous.mode if self._index.exists() else self.path.stat().st_mode
        self.path.chmod(start.mode)
        began_ns = self.path.stat().st_ctime_ns
        for name in previous.included:  # although git ignores them
            if mode_of(self.path, name):
                delete(self.path / name)
        layout = layout_of(self._objects, start.commit)
        merged = git.changes("diff-tree", start.commit, start.merge) if start.merge else []
        merges_attributes = any(one.path.endswith(".gitattributes") for one in merged)
        start.attributes = layout.attributes | ({"": start.merge} if merges_attributes else {})
        check_out(git, layout, previous.reset_ns if previous.attributes == start.attributes else 0, warm=warm)
        if renews:
            renew(git, layout, began_ns)
        self._objects.lend(self.path, start.commit)
        index = shutil.copy2(self._index, self.path / ".git/index")  # git compares its time with those of the files
        if start.merge:
            conflicts = begin_merge(git.using(GIT_DIR=self.path / ".git", GIT_INDEX_FILE=index), start.merge)
            shutil.copy2(index, self._index)
            stage(git, conflicts)
            present = (name for name in conflicts if mode_of(self.path, name))
            start.conflicts = {name: (self.path / name).lstat().st_mtime_ns for name in present}
        start.reset_ns = os.stat(index).st_ctime_ns
        start.tree = git("write-tree") if start.merge else start.commit
        start.submodules = submodules_of(git, start.tree) if start.merge else layout.submodules
        with locked(self._objects.include):
            names = files_below(self._objects.include)
            for name in names:
                self._copy_included(name)
        start.included = {name: _blob_id(self.path / name, start.commit) for name in names}
        self._exclude(names)

    def _copy_included(self, name: str) -> None:
        for parent in reversed(Path(name).parents):
            if not stat.S_ISDIR(mode_of(self.path / parent)):
                delete(self.path / parent)
                (self.path / parent).mkdir()
        delete(self.path / name)
        shutil.copy(self._objects.include / name, self.path / name)

    def _exclude(self, names: Iterable[str]) -> None:
        """Keep these paths out of the agent's `git add --all`."""
        patterns = (re.sub(r"[\\*?\[ ]", r"\\\g<0>", name).replace("\n", "?") for name in names)
        if stat.S_ISREG(mode_of(self.path, ".git/info/exclude")):
            with contextlib.suppress(PermissionError), (self.path / ".git/info/exclude").open("ab") as file:
                file.writelines(os.fsencode(f"/{pattern}\n") for pattern in patterns)
