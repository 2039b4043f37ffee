"""Hand over git work as two attachments: `work.bundle` has the commits since a base, and `work.diff` their net change.

Uncommitted changes and untracked, unignored files become one commit on top of HEAD.

Invariants:
1. The sender's worktree, index, refs and objects do not change, and no program that git is configured with runs.
2. The same worktree and base give the same bytes, so a send can be repeated with its idempotency key.
3. The diff is made from the same objects as the bundle. No filtered file is taken from the worktree.
4. Each omission is named to the sender in a note, and to the recipient in a third attachment.
5. The recipient's side runs no git command. It reads the bundle's header and suggests commands.
"""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.git import find_worktree_root
from fleettrio.attachments.base import FileError
from fleettrio.attachments.git_secrets import (
    filters_of,
    moved_plaintext,
    secret_changes,
    secret_in_history,
    worktree_filters,
)
from fleettrio.attachments.likely_secrets import by_place, secret_error
from fleettrio.attachments.omissions import Omitted, describe, name_list, read_omissions, write_omissions
from fleettrio.attachments.scratch_repository import SUBMODULE, ScratchRepository
from fleettrio.errors import FAILED
from fleettrio.schema import AgentView
from fleettrio.wire.causal import is_object_id
from fleettrio.wire.files import OMISSIONS

__all__ = ("BUNDLE", "DIFF", "Handover", "Instructions", "announced_commits", "build_handover", "handover_instructions")

BUNDLE, DIFF = "work.bundle", "work.diff"

_NOT_FOUND = (1, 128)
"""The exit codes of git for an unknown revision, or for commits without a merge base."""
_MAX_HEADER = 64 * 1024
_OBJECT = rb"(?:[0-9a-f]{40}|[0-9a-f]{64})"
_HEADER = re.compile(
    rb"# v[23] git bundle\n(?:@.*\n)*(?:-(%b)(?: .*)?\n(?:-.*\n)*)?%b refs/heads/work\n\n" % (_OBJECT, _OBJECT)
)
_TOP = '"$(git rev-parse --show-toplevel)"'


class Handover(NamedTuple):
    """The files to attach, and what their sender should know."""

    paths: tuple[Path, ...]
    """The bundle, the diff and, if there are any, the list of omissions."""
    base: str
    """The commit that the recipient needs. Empty if the bundle has the whole history."""
    notes: list[str]


class Instructions(NamedTuple):
    """Alternative shell commands that use a saved hand-over. Each runs anywhere in the recipient's worktree."""

    omitted: dict[str, list[str]]
    """The paths that the work leaves out, by reason code."""
    base: str
    """The commit that the repository must have. Empty if the bundle has the whole history."""
    ref: str
    fetch: str
    """Fetches the commits as `ref`."""
    checkout: str
    """Checks the commits out in a new clone beside the bundle. It does not write to the repository."""
    apply: str
    """Changes the worktree's files without writing to `.git`. Empty if the diff is empty or missing."""
    folder: str
    """The clone that `checkout` creates."""

    def lines(self) -> list[str]:
        """Return the instructions as text."""
        return [
            f"Git work based on commit {self.base}." if self.base else "Git work with its whole history.",
            *(f"Warning: it {phrase}" for phrase in describe(self.omitted)),
            *([f"{OMISSIONS} lists every omission."] if self.omitted else []),
            f"Fetch its commits: {self.fetch}",
            f"Or, if .git is read-only, check them out into {shlex.quote(self.folder)}: {self.checkout}",
            *([f"Or apply the changes to your files: {self.apply}"] if self.apply else []),
        ]


def announced_commits(agents: Collection[AgentView], to: Iterable[str]) -> list[str]:
    """Return the HEAD of each agent that an address in `to` may select, with "" for each one that is unknown."""

    def addresses(agent: AgentView) -> set[str]:
        names = (agent.name, f"role:{agent.role}", f"session:{agent.session}")
        return {agent.gid, *names, *(f"{name}@{agent.host}" for name in names)}

    return [head for one in to for head in [agent.head for agent in agents if one in addresses(agent)] or [""]]


def build_handover(
    directory: str | Path,
    into: Path,
    *,
    base: str = "",
    announced: Iterable[str] = (),
    private: Iterable[Path] = (),
    confined: bool = False,
    tokens: Collection[bytes] = (),
) -> Handover:
    """Write the bundle and the diff for the worktree that contains `directory` to the folder `into`. Blocks.

    The base is the merge base of HEAD with the revision `base`, or else with the recipients' `announced` commits.
    Uncommitted files in the `private` folders are left out. With `confined` (see `ScratchRepository`), so are untracked
    files outside `directory`, because the worktree may be the home folder, and uncommitted changes to likely
    secrets, which include files with one of the `tokens`. A committed one is then an error. Raises `FileError`.
    """
    into = into.resolve()
    try:
        tree = find_worktree_root(os.path.abspath(directory))
        if tree is None:
            text = f"cannot attach git work: {os.path.abspath(directory)} is not in a git worktree"
            raise FileError(text, reason="no-work-tree", hint="change to the repository, or attach files instead")
        with tempfile.TemporaryDirectory(dir=into) as scratch:
            repo = ScratchRepository(Path(tree), Path(scratch), confined=confined)
            base = _given_base(repo, base) if base else _default_base(repo, announced)
            if confined and (found := secret_in_history(repo, base, tokens)):
                otherwise = "name a later commit as the base, or attach single files"
                raise secret_error(f"git work whose commits change {found[0]}", found[1], "--attach-git", otherwise)
            within = Path(directory).resolve() if confined else None
            included, omitted = _stage(repo, [folder.resolve() for folder in private], into, within, tokens)
            omitted["submodule"] = _changed_submodules(repo, Path(scratch), confined=confined)
            return _write(repo, base, into, included, omitted)
    except OSError as error:
        text = f"cannot attach git work: {error}"
        hint = "check the permissions, and that TMPDIR has free space"
        raise FileError(text, reason="git-failed", hint=hint, exit_code=FAILED) from None


def handover_instructions(paths: Iterable[Path], short: str) -> Instructions | None:
    """Return the commands for the saved files of the message `short`, or None if they are not a hand-over."""
    saved = {path.name: path.absolute() for path in paths}
    try:
        with saved[BUNDLE].open("rb") as file:
            header = _HEADER.match(file.read(_MAX_HEADER))
        has_diff = DIFF in saved and saved[DIFF].stat().st_size > 0
        omitted = read_omissions(saved[OMISSIONS]) if OMISSIONS in saved else {}
    except (KeyError, OSError):
        return None
    if header is None:
        return None
    ref = f"refs/fleettrio/{short}"
    folder = str(saved[BUNDLE].with_name(f"work-{short}"))
    bundle, clone = shlex.quote(str(saved[BUNDLE])), shlex.quote(folder)
    return Instructions(
        omitted=omitted,
        base=(header[1] or b"").decode(),
        ref=ref,
        folder=folder,
        fetch=f"git fetch {bundle} {shlex.quote(f'work:{ref}')}",
        checkout=f"git clone -q --shared --no-checkout {_TOP} {clone} && git -C {clone} fetch -q {bundle} work"
        f" && git -C {clone} checkout -q FETCH_HEAD",
        # In a subdirectory, `git apply` silently skips the files outside it.
        apply=f"git -C {_TOP} apply --whitespace=nowarn {shlex.quote(str(saved[DIFF]))}" if has_diff else "",
    )


def _given_base(repo: ScratchRepository, revision: str) -> str:
    commit = ""
    if revision.isprintable() and not revision.startswith("-"):
        commit = repo.query("rev-parse", "-q", "--verify", revision, empty_on=_NOT_FOUND)
    if base := _merge_base(repo, commit):
        return base
    problem = "has no history in common with HEAD" if commit else "is not a commit"
    text = f"the base {revision!r} {problem} in {repo.tree}"
    raise FileError(text, reason="bad-base", hint="name a commit that the recipient has, such as origin/main")


def _default_base(repo: ScratchRepository, announced: Iterable[str]) -> str:
    """Return the newest ancestor of HEAD that every recipient probably has, or "" to send the whole history."""
    if not repo.head:
        return ""
    bases = {_merge_base(repo, commit) for commit in set(announced)} or {""}
    if "" in bases:
        bases = bases - {""} | {_published_base(repo)}
    return "" if "" in bases else repo.git("merge-base", "--octopus", *sorted(bases), empty_on=_NOT_FOUND)


def _published_base(repo: ScratchRepository) -> str:
    """Return the merge base with the upstream branch, or else with the remote-tracking branches."""
    if base := _merge_base(repo, repo.query("rev-parse", "-q", "--verify", "@{upstream}", empty_on=_NOT_FOUND)):
        return base
    unpublished = repo.query("rev-list", "--boundary", repo.head, "--not", "--remotes").split()
    boundary = [commit[1:] for commit in unpublished if commit.startswith("-")] if unpublished else [repo.head]
    if boundary:
        return repo.git("merge-base", repo.head, *boundary)
    # A shallow clone cannot supply the whole history.
    return repo.git("rev-list", "--max-parents=0", "--max-count=1", repo.head) if repo.is_shallow else ""


def _merge_base(repo: ScratchRepository, commit: str) -> str:
    return repo.git("merge-base", repo.head, commit, empty_on=_NOT_FOUND) if repo.head and is_object_id(commit) else ""


def _stage(
    repo: ScratchRepository, private: list[Path], into: Path, within: Path | None, tokens: Collection[bytes]
) -> tuple[list[str], dict[str, set[str]]]:
    """Update the temporary index from the worktree. Return notes on what it includes, and the omissions.

    `within` is the working directory of a confined caller.
    """
    (changed, others), top = repo.changes(), repo.tree.resolve()
    in_output, in_private = _prefixes(repo.tree, [into]), _prefixes(repo.tree, private)
    untracked = {path for path in others if not path.casefold().startswith(in_output)}
    conflicts = {change.path for change in changed if change.status == "U"}
    deleted = {change.path for change in changed if not int(change.mode)}
    written = {*(change.path for change in changed), *untracked} - deleted
    nested = {path for path in written if path.endswith("/")}
    submodules = {change.path for change in changed if change.mode == SUBMODULE}
    own = {path for path in written if path.casefold().startswith(in_private)}
    outside = {path for path in untracked - own if within and not (top / path).is_relative_to(within)}
    rest = written - nested - submodules - own - outside
    # Without its filter, such a file would be committed as plain text (git-crypt) or in full (Git LFS).
    filtered = set(worktree_filters(repo, rest))
    hidden = {path for path in (rest & untracked) - filtered if within and by_place((top / path).relative_to(within))}
    added = rest - filtered - hidden

    kept = conflicts - deleted - added
    repo.git_paths("update-index", "--force-remove", paths=sorted(deleted | kept))
    if repo.head and kept:  # a tree cannot hold a conflict, so these keep their committed version
        repo.git("update-index", "-z", "--index-info", data=repo.git("ls-tree", "-z", repo.head, "--", *kept))
    repo.add(sorted(added))

    uncommitted = repo.diff("diff-index", "--cached", repo.head or repo.git("mktree"))
    plaintext = moved_plaintext(repo, uncommitted)
    secret = set(secret_changes(repo, uncommitted, tokens)) - plaintext if within else set()
    if withheld := plaintext | secret:
        undo = "".join(change.undo for change in uncommitted if change.path in withheld)
        repo.git("update-index", "-z", "--index-info", data=undo)
    included = {
        "untracked files": (untracked & added) - withheld,
        "files with unresolved conflicts, as they are in the worktree": conflicts - kept - withheld,
    }
    return [f"includes {text}: {name_list(paths)}" for text, paths in included.items() if paths], {
        "unstaged-filter": filtered,
        "plaintext": plaintext,
        "secret": secret | hidden,
        "outside": outside,
        "nested-repository": nested - outside - own,
        "own-files": own,
    }


def _prefixes(tree: Path, folders: Iterable[Path]) -> tuple[str, ...]:
    """Return the case-folded path prefixes of those `folders` that are in `tree`. The disk may ignore case."""
    top, *others = (os.path.join(folder, "").casefold() for folder in (tree, *folders))
    return tuple(folder.removeprefix(top) for folder in others if folder.startswith(top))


def _changed_submodules(repo: ScratchRepository, scratch: Path, *, confined: bool) -> set[str]:
    """Return the checked-out submodules that differ from the commit in the index, or cannot be inspected."""
    found = set()
    for commit, path in re.findall(rf"(?<![^\0]){SUBMODULE} (\w+) \d\t([^\0]+)", repo.git("ls-files", "-z", "--stage")):
        tree = repo.tree / path
        if find_worktree_root(str(tree)) != str(tree):
            continue
        try:
            inner = ScratchRepository(tree, scratch, confined=confined)
            if (
                inner.head != commit
                or any(inner.changes())
                or inner.git("diff-index", "--cached", "--name-only", commit)
                or _changed_submodules(inner, scratch, confined=confined)
            ):
                found.add(path)
        except FileError:
            found.add(path)
    return found


def _commit(repo: ScratchRepository, empty_tree: str) -> str:
    """Commit the temporary index on top of HEAD, with HEAD's date. Return HEAD if nothing differs."""
    tree = repo.git("write-tree", "--missing-ok")  # a partial clone lacks the files outside its sparse checkout
    if tree == (repo.git("rev-parse", f"{repo.head}^{{tree}}") if repo.head else empty_tree):
        return repo.head
    identity = {
        "NAME": repo.settings.get("user.name", "").strip() or "fleettrio",
        "EMAIL": repo.settings.get("user.email") or "fleettrio@localhost",
        "DATE": f"@{repo.git('log', '-1', '--format=%ct', repo.head, '--') or 0 if repo.head else 0} +0000",
    }
    env = {f"GIT_{role}_{field}": value for role in ("AUTHOR", "COMMITTER") for field, value in identity.items()}
    return repo.git("commit-tree", *(("-p", repo.head) if repo.head else ()), "-m", "Uncommitted work", tree, env=env)


def _write(repo: ScratchRepository, base: str, into: Path, included: list[str], omitted: Omitted) -> Handover:
    """Commit the temporary index, and write the attachments. Raises `FileError` if they would be empty."""
    empty_tree = repo.git("mktree")
    work = _commit(repo, empty_tree)
    old, commits = base or empty_tree, repo.commits(base)
    changes = [*repo.commit_changes(commits), *repo.diff("diff-tree", "-r", old, work or empty_tree)]
    filters = filters_of(repo, {change.path for change in changes if change.new})
    omitted = {
        **omitted,
        "submodule": {*omitted["submodule"], *(change.path for change in changes if change.mode == SUBMODULE)},
        "lfs": {path for path, name in filters.items() if name == "lfs"},
        "stored-form": {path for path, name in filters.items() if name != "lfs"},
    }
    omitted = {reason: paths for reason, paths in omitted.items() if paths}
    notes = [*included, *describe(omitted)]
    if work == base:
        text = f"there is no git work to attach: {repo.tree} has no changes" + (f" since {base[:12]}" if base else "")
        hint = "name an earlier commit as the base" if base else "add some files first"
        raise FileError("; it ".join([text, *notes]), reason="no-changes", hint=hint)

    _write_bundle(repo, base, work, into / BUNDLE)
    with (into / DIFF).open("wb") as file:
        try:
            repo.write_patch(old, work, file)
        except FileError as error:
            if any(key.endswith((".promisor", ".partialclone")) for key in repo.settings):
                error.hint = f"this is a partial clone; `git diff {old[:12]}` fetches the missing files"
            raise
    if omitted:
        write_omissions(_by_folder(repo, omitted), into / OMISSIONS)
    count = len(commits)
    parts = [f"{count} commit{'s' * (count > 1)}"] * (count > 0) + ["uncommitted changes"] * (work != repo.head)
    since = f"since {base[:12]}" if base else "(the whole history: no commit is known to be shared with the recipient)"
    notes.insert(0, f"has {' and '.join(parts)} {since}")
    paths = (into / BUNDLE, into / DIFF, *([into / OMISSIONS] if omitted else []))
    return Handover(paths, base, [f"the git work {note}" for note in notes])


def _by_folder(repo: ScratchRepository, omitted: Omitted) -> Omitted:
    """Name a folder that is omitted as a whole instead of its files, whose names may be private too."""

    def folders(path: str) -> list[str]:
        return [path[: slash.end()] for slash in re.finditer("/", path)]

    sent = {folder for path in repo.git("ls-files", "-z").split("\0") for folder in folders(path)}

    def shorten(paths: Collection[str]) -> set[str]:
        tops = {path: next((folder for folder in folders(path) if folder not in sent), path) for path in paths}
        counts = Counter(tops.values())
        return {top if counts[top] > 1 else path for path, top in tops.items()}

    return {reason: shorten(paths) for reason, paths in omitted.items()}


def _write_bundle(repo: ScratchRepository, base: str, work: str, path: Path) -> None:
    """Write a bundle whose first prerequisite is `base`. `git bundle` would list them in another order."""
    required = [base] if base else []
    if repo.is_shallow:  # the parents of these commits are missing
        required += repo.git("rev-list", "--max-parents=0", work, *(f"^{commit}" for commit in required)).split()
    header = ["# v2 git bundle"] if repo.object_format == "sha1" else ["# v3 git bundle", "@object-format=sha256"]
    header += [*(f"-{commit} " for commit in required), f"{work} refs/heads/work", "", ""]
    # Several threads would give different deltas each time, and reused objects would differ after `git gc`.
    options = ("-q", "--revs", "--thin", "--stdout", "--delta-base-offset", "--threads=1", "--no-reuse-object")
    with path.open("wb", buffering=0) as file:
        file.write("\n".join(header).encode())
        repo.git("pack-objects", *options, data="\n^".join([work, *required]) + "\n", output=file)
