"""Describe drift: the changes to a recipient's worktree since a message was written.

Rules:
1. There is no note if the recipient was in another repository all along. A failed check gets an `unchecked` note.
2. The base is the commit that the message was written against. If the sender is on the recipient's branch but behind
   its HEAD, the base is the sender's commit, because the sender has not seen the later ones. Otherwise it is the
   recipient's HEAD as last known to the sender.
3. If the base is an ancestor of HEAD, the commits in between are drift. If it is not an ancestor or is unknown locally,
   the note says so, and only files whose content changed are drift.
4. A file is unchanged if it matches the sender's copy. It is also unchanged if it matches the base commit: the sender's
   copy then differed from the start, as happens with worktrees on different branches.
5. A change that no commit explains counts if the file was modified after the message was written, as far as the clocks
   can tell.
"""

import enum
from collections import Counter
from collections.abc import Iterable, Sequence

import msgspec

from fleettrio._util.durations import format_duration
from fleettrio.ids import WallMs
from fleettrio.wire.causal import Causal, is_object_id

MAX_NOTE_LENGTH = 400
"""The maximum length of a drift note, in characters."""
_MAX_NAME_LENGTH = 40
_MAX_FILES, _MAX_AUTHORS = 4, 3
_SLACK_MS = 2_000
"""Allows for files being fingerprinted shortly before the message is timestamped."""


class WorktreeSnapshot(msgspec.Struct, frozen=True):
    """The state of the sender's git worktree. `tree` is its local root path, which is never transmitted."""

    tree: str
    repo: str
    head: str
    paths: tuple[str, ...] = ()
    fingerprints: tuple[bytes, ...] = ()
    branch: str = ""
    """Empty if HEAD is detached or the branch name is too long to transmit."""
    age_ms: int = 0
    """For a scheduled send, the time since the snapshot was taken."""
    announced: dict[str, tuple[str, str]] = {}
    """For a scheduled send, the repository and HEAD that each recipient had announced at that time, by gid."""

    def causal(self, head: str) -> Causal:
        """Build the `causal` header field for a recipient whose last known HEAD is `head`."""
        heads_differ = self.branch != "" and self.head != head
        return Causal(
            repo=self.repo,
            head=head,
            own_head=self.head if heads_differ else "",
            own_branch=self.branch if heads_differ else "",
            paths=self.paths,
            fingerprints=self.fingerprints,
            age_ms=self.age_ms,
        )

    def causal_for(self, repo: str, head: str, *, is_shared: bool) -> Causal | None:
        """Build the `causal` header field for a recipient that announced `repo` and `head`.

        Returns None if there is nothing to compare. `is_shared` means that the recipient uses the sender's worktree, so
        the sender's own HEAD applies.
        """
        if is_shared:
            return self.causal(self.head)
        if repo and repo != self.repo:
            return None
        head = head if repo and is_object_id(head) else ""
        return self.causal(head) if head or self.paths else None


class Relation(enum.Enum):
    """How the commit that a message was written against relates to the recipient's HEAD."""

    SAME = "same"
    BEHIND = "behind"
    """The commit is an ancestor of HEAD."""
    DIVERGED = "apart"
    """The commit exists locally but is not an ancestor of HEAD."""
    MISSING = "missing"
    """The commit does not exist locally."""
    UNKNOWN = "unsaid"
    """The sender named no commit, or the clone is too shallow to tell."""


class Change(msgspec.Struct, frozen=True):
    """A commit that touched a file."""

    at: WallMs
    by: str


class FileState(msgspec.Struct, frozen=True, kw_only=True):
    """A file that does not match the sender's fingerprint. A blob id is empty where the file does not exist."""

    path: str
    exists: bool
    blob: str
    """The git blob id of the file in the worktree."""
    blob_base: str
    """The blob id in the commit that the message was written against."""
    blob_head: str
    """The blob id in HEAD."""
    modified_at: WallMs
    """The modification time, or 0 if the file does not exist."""
    changes: tuple[Change, ...] = ()
    """The commits between the base and HEAD that touched the file, newest first."""


class TreeState(msgspec.Struct, frozen=True):
    """The result of inspecting the recipient's worktree for one message."""

    head: str
    base: str
    """The commit that the message was written against (rule 2); empty if unknown."""
    relation: Relation
    commits: int = 0
    """The number of commits between `base` and HEAD."""
    files: tuple[FileState, ...] = ()
    repo: str = ""


class Drift(msgspec.Struct, frozen=True):
    """A note for the recipient about changes to its worktree."""

    note: str
    is_stale: bool
    """False if the note is only informational: nothing that the message refers to has changed."""


def drift(causal: Causal, seen: TreeState, written: WallMs) -> Drift | None:
    """Return the drift for a message, or None if there is nothing to report.

    `written` is the message's timestamp, on the recipient's clock.
    """
    written = WallMs(written - causal.age_ms)
    changed = [file for file in seen.files if _has_changed(file, seen.relation, written)]
    names = _names(causal.paths)
    parts = [_describe_file(file, names[file.path], seen.base, written) for file in changed]
    note = _join_note(parts, _describe_head(seen))
    return Drift(note, bool(changed) or seen.relation is Relation.BEHIND) if note else None


def _join_note(files: Sequence[str], head: str) -> str:
    """Join as many file descriptions as fit in a note, and count the rest."""
    for shown in range(min(len(files), _MAX_FILES), -1, -1):
        left = len(files) - shown
        rest = f"{left} more file{'s' if left > 1 else ''} changed" if left else ""
        note = " · ".join(part for part in (*files[:shown], rest, head) if part)
        if len(note) <= MAX_NOTE_LENGTH:
            break
    return note


def _has_changed(file: FileState, relation: Relation, written: WallMs) -> bool:
    if file.blob_base and file.blob == file.blob_base:
        return False
    if relation in (Relation.DIVERGED, Relation.MISSING):
        return True
    if relation is not Relation.UNKNOWN:
        if not file.exists and not file.blob_base:
            return False  # the file never existed in this worktree
        if file.changes or not file.exists:
            return True
    return file.exists and file.modified_at >= written - _SLACK_MS


def _describe_file(file: FileState, name: str, base: str, written: WallMs) -> str:
    is_uncommitted = file.blob != file.blob_head
    if not file.exists:
        text = "was deleted, uncommitted" if is_uncommitted else "was deleted"
    elif file.changes:
        text = f"changed {_times(len(file.changes))}"
    elif is_uncommitted:
        text = "has an uncommitted change"
    else:
        text = "differs from the sender's copy"
    first = file.changes[-1].at if file.changes else file.modified_at
    if first and first >= written - _SLACK_MS:
        last = file.changes[0].at if file.changes else file.modified_at
        text += f" since this was written ({format_duration((last - written) / 1000)} later)"
    elif file.changes and base:
        text += f" since {base[:7]}"
    if file.changes:
        text += f", by {_authors(change.by for change in file.changes)}"
        if file.exists and is_uncommitted:
            text += ", and has an uncommitted change"
    return f"{name} {text}"


def _describe_head(seen: TreeState) -> str:
    head = seen.base
    match seen.relation:
        case Relation.BEHIND:
            return f"HEAD {head[:7]} → {seen.head[:7]}, {seen.commits} commit{'s' if seen.commits != 1 else ''}"
        case Relation.DIVERGED:
            return f"written against another branch ({head[:7]}, HEAD here is {seen.head[:7]})"
        case Relation.MISSING:
            return f"written against a commit that is not here ({head[:7]}, HEAD here is {seen.head[:7]})"
        case _:
            return ""


def _names(paths: Sequence[str]) -> dict[str, str]:
    """Map each path to its base name, or to the full path if the base name is ambiguous."""
    ends = Counter(path.rpartition("/")[2] for path in paths)
    return {path: end if ends[end := path.rpartition("/")[2]] == 1 else path for path in paths}


def _times(count: int) -> str:
    return {1: "once", 2: "twice"}.get(count, f"{count} times")


def _authors(names: Iterable[str]) -> str:
    """List distinct authors, newest first. The names are untrusted, so they are sanitised and truncated."""
    cleaned = (
        "".join(c for c in name if c.isprintable()).strip()[:_MAX_NAME_LENGTH] or "unknown author" for name in names
    )
    known = list(dict.fromkeys(cleaned))
    if len(known) > _MAX_AUTHORS:
        known[_MAX_AUTHORS:] = ["others"]
    return known[0] if len(known) == 1 else f"{', '.join(known[:-1])} and {known[-1]}"
