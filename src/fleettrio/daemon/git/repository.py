"""Snapshots of a sender's git worktree, and their comparison with the recipient's worktree.

Invariants:

1. Nothing here modifies a repository.
2. Each operation takes at most `LIMIT_S` by default, however large the repository is.
3. git is only queried about commits. File contents are read by `git.files`, never through git.
4. None means that there is nothing to compare: no repository, no commit, or another repository. A timeout or a failure
   always raises `GitError`, so that it cannot be mistaken for an unchanged worktree.
5. HEAD is read anew for every operation. git is skipped only if the files say exactly what it has already confirmed.
"""

import contextlib
import math
import os
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec
import trio

from fleettrio.core.model.drift import Change, FileState, Relation, TreeState, WorktreeSnapshot
from fleettrio.daemon.git.command import GitError, git_output, run_git
from fleettrio.daemon.git.files import FingerprintError, read_file
from fleettrio.daemon.git.head import Head, read_head
from fleettrio.daemon.git.roots import ROOT_COMMITS
from fleettrio.daemon.git.tracked import answers_for
from fleettrio.git.safety import find_worktree_root
from fleettrio.ids import WallMs
from fleettrio.wire.causal import MAX_BRANCH, MAX_CAUSAL, MAX_PATHS, Causal, is_branch, is_object_id
from fleettrio.wire.tree_paths import is_tree_path

LIMIT_S = 1.0
TOO_SLOW = "reading the repository took too long"
_SHALLOW = "a shallow clone lacks the first commit, which identifies the repository"
_MAX_CHANGES = 100
"""Maximum number of commits listed per file."""
_MAX_MENTIONS, _MAX_SCANNED_CHARS = 200, 64 * 1024
_PATH_BUDGET = MAX_CAUSAL - MAX_BRANCH - 300
"""Bytes left for paths and fingerprints in a `causal` field, after three object ids and a branch name."""
_READERS = trio.CapacityLimiter(4)
"""Bounds the threads used for disk access, because a read that hangs never releases its thread."""
_WORD = re.compile(r"[^\s`'\"()<>\[\]{},;|]+")
_MAX_CONFIRMED = 1_024
_confirmed: dict[str, Head] = {}
"""For each worktree, the last reading of its files that git agreed with."""


class IncompleteComparison(GitError):
    """A comparison failed after it had related the commits. `seen` has that relation, but no files."""

    def __init__(self, problem: str, seen: TreeState) -> None:
        super().__init__(problem)
        self.seen = seen


class WorktreeInfo(msgspec.Struct, frozen=True):
    """The root directory of a worktree and its current commit."""

    tree: str
    repo: str
    """Id of the root commit, which identifies the repository. Empty in a shallow clone."""
    head: str
    is_shallow: bool
    branch: str
    """Empty if HEAD is detached or the name is too long to send."""


async def inspect_worktree(cwd: str, limit_s: float = 0.0) -> WorktreeInfo | None:
    """Describe the worktree that contains `cwd`."""
    with trio.move_on_after(limit_s or LIMIT_S):
        return await _inspect(cwd)
    raise GitError(TOO_SLOW)


async def worktree_roots(folders: Iterable[str]) -> dict[str, str]:
    """Map each directory to the root of its worktree, omitting those that are outside any worktree."""
    unique = tuple(set(folders))

    def look_up() -> dict[str, str]:
        return {folder: top for folder in unique if (top := find_worktree_root(folder)) is not None}

    with trio.move_on_after(LIMIT_S):
        return await _in_thread(look_up)
    raise GitError(TOO_SLOW)


async def take_snapshot(cwd: str, paths: Sequence[str], mentions: Sequence[str] = ()) -> WorktreeSnapshot | None:
    """Record the commit and file hashes that a sender in `cwd` currently sees.

    The snapshot covers `paths` or, if that is empty, the tracked files among `mentions`. Both may be absolute or
    relative to `cwd`; mentions may also be relative to the worktree root. Raises `FingerprintError` if one of `paths`
    cannot be fingerprinted.
    """
    with trio.move_on_after(LIMIT_S):
        worktree = await _inspect(cwd)
        if worktree is None:
            return None
        if worktree.is_shallow:
            raise GitError(_SHALLOW)
        tree = worktree.tree
        if paths:
            names = await _in_thread(lambda: [_tree_path(tree, cwd, path) for path in paths])
        else:
            names = await _tracked(tree, cwd, mentions) if mentions else []
        if len(set(names)) > MAX_PATHS:
            raise FingerprintError(
                f"{len(set(names))} paths were given, but a message can refer to at most {MAX_PATHS}"
            )
        fingerprints: dict[str, bytes] = {}
        budget = _PATH_BUDGET
        for name in dict.fromkeys(names):
            budget -= len(name.encode()) + 2 + 34
            if budget < 0 and not paths:
                break
            if budget < 0:
                raise FingerprintError(
                    "the combined length of the paths is too large for one message; give fewer paths"
                )
            if (sha256 := await _fingerprint(tree, name, required=bool(paths))) is not None:
                fingerprints[name] = sha256
            elif paths:
                raise FingerprintError(f"{name} does not exist in {worktree.tree}")
        return WorktreeSnapshot(
            worktree.tree,
            worktree.repo,
            worktree.head,
            tuple(fingerprints),
            tuple(fingerprints.values()),
            worktree.branch,
        )
    raise GitError(TOO_SLOW)


async def compare_worktree(cwd: str, causal: Causal, deadline: float = math.inf) -> TreeState | None:
    """Compare the worktree that contains `cwd` with the sender's snapshot in `causal`, by `deadline` at the latest."""
    seen, problem = None, TOO_SLOW
    with trio.move_on_at(min(deadline, trio.current_time() + LIMIT_S)):
        try:
            worktree = await _inspect(cwd)
            # A sender names a commit only if the recipient was in its repository, whose history may since be replaced.
            if worktree is None or (worktree.repo not in ("", causal.repo) and not causal.head):
                return None
            seen = await _compare_commits(worktree, causal)
            return msgspec.structs.replace(seen, files=await _changed_files(worktree, causal, seen.base, seen.relation))
        except GitError as error:
            problem = str(error)
    raise IncompleteComparison(problem, seen) if seen else GitError(problem)


def mentioned_paths(text: str) -> list[str]:
    """Return the words of `text` that could be file paths: those that contain a dot or a slash."""
    words = (word.strip(".:!?*") for word in _WORD.findall(text[:_MAX_SCANNED_CHARS]))
    likely = (re.sub(r":\d+(?::\d+)?$", "", word) for word in words if "/" in word or "." in word)
    return list(dict.fromkeys(likely))[:_MAX_MENTIONS]


async def _inspect(cwd: str) -> WorktreeInfo | None:
    def locate() -> tuple[str | None, Head | None]:
        tree = find_worktree_root(cwd)
        return tree, read_head(tree) if tree else None

    tree, claimed = await _in_thread(locate)
    if tree is None or (found := await _resolve_head(tree, claimed)) is None:
        return None
    is_shallow, head, name = found
    branch = name.removeprefix("refs/heads/") if name.startswith("refs/heads/") and is_branch(name) else ""
    return WorktreeInfo(tree, "" if is_shallow else await ROOT_COMMITS.find(tree, head), head, is_shallow, branch)


async def _resolve_head(tree: str, claimed: Head | None) -> tuple[bool, str, str] | None:
    """Return whether the clone is shallow, and HEAD's commit and full name. Return None if there is no commit yet."""
    if claimed is not None and _confirmed.get(tree) == claimed:
        return False, claimed.commit, claimed.ref
    queries = ("--is-shallow-repository", "HEAD^{commit}", "--symbolic-full-name", "HEAD")
    try:
        lines = (await git_output(tree, "rev-parse", *queries)).split("\n")
    except GitError:
        if (await run_git(tree, "rev-parse", "--quiet", "--verify", "HEAD", codes=(0, 1))).returncode:
            return None
        raise
    if claimed is not None and lines[:3] == ["false", claimed.commit, claimed.ref]:
        _confirmed[tree] = claimed
        if len(_confirmed) > _MAX_CONFIRMED:
            del _confirmed[next(iter(_confirmed))]
    match lines:
        case [shallow, head, name, *_] if is_object_id(head):
            return shallow == "true", head, name
    raise GitError("git rev-parse printed no commit id")


async def _compare_commits(worktree: WorktreeInfo, causal: Causal) -> TreeState:
    base, relation = await _base(worktree, causal)
    if worktree.is_shallow and (relation is Relation.MISSING or not base):
        raise GitError(_SHALLOW)  # only the base commit could show that this is the sender's repository
    if worktree.is_shallow and relation is Relation.DIVERGED:
        relation = Relation.UNKNOWN  # the connecting history may have been truncated
    count = 0
    if relation is Relation.BEHIND:
        count = int(await git_output(worktree.tree, "rev-list", "--count", f"{base}..HEAD"))
    return TreeState(worktree.head, base, relation, count, repo=worktree.repo)


async def _base(worktree: WorktreeInfo, causal: Causal) -> tuple[str, Relation]:
    """Return the commit that the message was written against and its relation to HEAD (see `core.model.drift`)."""
    if causal.own_head and causal.own_branch == worktree.branch:
        relation = await _relation(worktree, causal.own_head)
        if relation is Relation.BEHIND:
            return causal.own_head, relation
    return causal.head, await _relation(worktree, causal.head)


async def _relation(worktree: WorktreeInfo, head: str) -> Relation:
    if not head:
        return Relation.UNKNOWN
    if head == worktree.head:
        return Relation.SAME
    relations = {0: Relation.BEHIND, 1: Relation.DIVERGED, 128: Relation.MISSING}
    result = await run_git(worktree.tree, "merge-base", "--is-ancestor", head, "HEAD", codes=tuple(relations))
    return relations[result.returncode]


async def _changed_files(
    worktree: WorktreeInfo, causal: Causal, base: str, relation: Relation
) -> tuple[FileState, ...]:
    """Return the files whose content differs from the sender's fingerprints."""
    differing: list[tuple[str, str, WallMs]] = []

    def compare(path: str, fingerprint: bytes) -> None:
        with contextlib.suppress(FingerprintError):
            read = read_file(worktree.tree, path)
            if read is None:
                differing.append((path, "", WallMs(0)))
            elif read.sha256 != fingerprint:
                differing.append((path, read.blob_id(like=worktree.head), read.modified_at))

    for path, fingerprint in zip(causal.paths, causal.fingerprints, strict=True):
        await _in_thread(partial(compare, path, fingerprint))
    if not differing:
        return ()
    paths = [path for path, _, _ in differing]
    is_known = relation is not Relation.MISSING and bool(base)
    at_head = await _blobs(worktree.tree, "HEAD", paths)
    at_base = await _blobs(worktree.tree, base, paths) if is_known else {}
    has_changes = relation in (Relation.BEHIND, Relation.DIVERGED)
    return tuple(
        [
            FileState(
                path=path,
                exists=bool(blob),
                blob=blob,
                blob_base=at_base.get(path, ""),
                blob_head=at_head.get(path, ""),
                modified_at=written,
                changes=await _changes(worktree.tree, base, path) if has_changes else (),
            )
            for path, blob, written in differing
        ]
    )


async def _blobs(tree: str, commit: str, paths: Sequence[str]) -> dict[str, str]:
    """Map each of the `paths` that exists in `commit` to its blob id."""
    listed = await git_output(tree, "ls-tree", "-z", "--full-tree", commit, "--", *paths)
    lines = (line.partition("\t") for line in listed.split("\0") if "\t" in line)
    return {path: entry.split(" ")[2] for entry, _, path in lines}


async def _changes(tree: str, since: str, path: str) -> tuple[Change, ...]:
    """Return the commits between `since` and HEAD that changed `path`, newest first."""
    listed = await git_output(
        tree, "rev-list", f"--max-count={_MAX_CHANGES}", "--format=%ct %an", f"{since}..HEAD", "--", path
    )
    lines = (line.partition(" ") for line in listed.split("\n") if line and not line.startswith("commit "))
    return tuple(Change(WallMs(int(at) * 1000), by) for at, _, by in lines if at.isdecimal())


async def _tracked(tree: str, cwd: str, mentions: Iterable[str]) -> list[str]:
    """Return the mentioned files that git tracks. Untracked files may be private, so they are left out."""

    def resolve_mentions() -> tuple[list[str], dict[str, bool]]:
        names: list[str] = []
        for mention in mentions:
            for base in (cwd, tree):
                with contextlib.suppress(FingerprintError):
                    names.append(_tree_path(tree, base, mention))
        names = [name for name in dict.fromkeys(names) if os.path.lexists(f"{tree}/{name}")]  # most are just words
        return names, answers_for(tree) if names else {}

    names, known = await _in_thread(resolve_mentions)
    answers = known
    if not all(name in known for name in names):
        listed = set((await git_output(tree, "ls-files", "-z", "--", *names)).split("\0"))
        answers = {name: name in listed for name in names}
        if await _in_thread(lambda: answers_for(tree)) is known:
            known.update(answers)
    return [name for name in names if answers[name]][:MAX_PATHS]


def _tree_path(tree: str, base: str, path: str) -> str:
    """Convert a path relative to `base` into one relative to `tree`. Raises `FingerprintError` if it is outside."""
    absolute = os.path.normpath(os.path.join(os.path.realpath(base), path))
    name = os.path.relpath(absolute, tree)
    if not is_tree_path(name):
        raise FingerprintError(f"{path!r} is not a file path inside the worktree {tree}")
    return name


async def _fingerprint(tree: str, path: str, *, required: bool) -> bytes | None:
    """Return the SHA-256 of a file, or None if it does not exist.

    An unreadable, oversized or special file raises `FingerprintError` if it is `required`, and gives None otherwise.
    """
    try:
        read = await _in_thread(lambda: read_file(tree, path))
    except FingerprintError:
        if required:
            raise
        return None
    return read.sha256 if read else None


async def _in_thread[T](read: Callable[[], T]) -> T:
    """Run disk I/O in a thread, which is abandoned on cancellation because the I/O may hang."""
    return await trio.to_thread.run_sync(read, abandon_on_cancel=True, limiter=_READERS)
