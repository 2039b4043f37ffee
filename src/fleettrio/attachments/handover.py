"""Hand over git work as two attachments: `work.bundle` has the commits since a base, and `work.diff` their net change.

Uncommitted changes and untracked, unignored files become one commit on top of HEAD.

Invariants:
1. The sender's worktree, index, refs and objects do not change, and no program that git is configured with runs.
2. The same worktree and base give the same bytes, so a send can be repeated with its idempotency key.
3. The diff is made from the same objects as the bundle. No filtered file is taken from the worktree.
4. Each omission is named to the sender in a note, and to the recipient in a third attachment.
5. The recipient's side runs no git command. It reads the bundle's header and suggests commands.
"""

import os
import re
import shlex
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.phrases import counted
from fleettrio._util.transfers import FileError
from fleettrio.errors import FAILED
from fleettrio.git.likely_secrets import secret_error
from fleettrio.git.omissions import Omitted, describe, read_omissions, write_omissions
from fleettrio.git.packing import NO_LIMIT, Limit, pack_objects
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scope import project_scope
from fleettrio.git.scratch_repository import UNFILTER, UNSHALLOW, ScratchRepository
from fleettrio.git.secret_files import secret_in_history
from fleettrio.git.snapshot import Snapshot, omissions_of, take_snapshot
from fleettrio.schema import AgentView
from fleettrio.wire.causal import is_object_id
from fleettrio.wire.files import OMISSIONS

BUNDLE, DIFF = "work.bundle", "work.diff"

_NOT_FOUND = (1, 128)
"""The exit codes of git for an unknown revision, or for commits without a merge base."""
_MAX_HEADER = 64 * 1024
_OBJECT = rb"(?:[0-9a-f]{40}|[0-9a-f]{64})"
_HEADER = re.compile(
    rb"# v[23] git bundle\n(?:@.*\n)*(?:-(%b)(?: .*)?\n(?:-.*\n)*)?%b refs/heads/work\n\n" % (_OBJECT, _OBJECT)
)
_TOP = '"$(git rev-parse --show-toplevel || echo /dev/null)"'
"""Without a worktree, an empty path would make git use the current directory."""
_PROMISOR = " ".join(f'-c remote.upstream.{key}="$(git config remote.origin.{key})"' for key in ("url", "promisor"))
"""Lets a clone of a partial clone fetch what both lack."""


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
    advice: str
    """What to do if a command fails because the repository is incomplete. Empty if `base` is."""

    def lines(self) -> list[str]:
        """Return the instructions as text."""
        return [
            f"Git work based on commit {self.base}." if self.base else "Git work with its whole history.",
            *(f"Warning: it {phrase}" for phrase in describe(self.omitted)),
            *([f"{OMISSIONS} lists every omission."] if self.omitted else []),
            f"Fetch its commits: {self.fetch}",
            f"Or, if .git is read-only, check them out into {shlex.quote(self.folder)}: {self.checkout}",
            *([f"Or apply the changes to your files: {self.apply}"] if self.apply else []),
            *([self.advice] if self.advice else []),
        ]


def announced_commits(agents: Collection[AgentView], to: Iterable[str]) -> list[str]:
    """Return the HEAD of each agent that an address in `to` may select, with "" for each one that is unknown."""

    def addresses(agent: AgentView) -> set[str]:
        names = (
            agent.name,
            f"role:{agent.role}",
            f"session:{agent.session}",
            *(f"group:{name}" for name in agent.groups),
        )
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
    max_bytes: int = NO_LIMIT.size,
) -> Handover:
    """Write the bundle and the diff for the worktree that contains `directory` to the folder `into`. Blocks.

    The base is the merge base of HEAD with the revision `base`, or else with the recipients' `announced` commits.
    `git.scope` decides which uncommitted files are included. With `confined` (see `ScratchRepository`), a
    committed likely secret is an error. Raises `FileError`.
    """
    into = into.resolve()
    try:
        tree = find_worktree_root(os.path.abspath(directory))
        if tree is None:
            text = f"cannot attach git work: {os.path.abspath(directory)} is not in a git worktree"
            raise FileError(text, reason="no-work-tree", hint="change to the repository, or attach files instead")
        with tempfile.TemporaryDirectory(dir=into) as scratch:
            repo = ScratchRepository(Path(tree), Path(scratch), confined=confined)
            scope = project_scope(repo, directory, private, tokens)
            base = _given_base(repo, base) if base else _default_base(repo, announced)
            if confined and (found := secret_in_history(repo, base, tokens)):
                otherwise = "name a later commit as the base, or attach single files"
                raise secret_error(f"git work whose commits change {found[0]}", found[1], "--attach-git", otherwise)
            limit = Limit(max_bytes, "have git ignore large files, name a later commit as the base")
            return _write(repo, base, into, take_snapshot(repo, into, scope, limit), limit)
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
    except KeyError, OSError:
        return None
    if header is None:
        return None
    ref = f"refs/fleettrio/{short}"
    folder = str(saved[BUNDLE].with_name(f"work-{short}"))
    bundle, clone = shlex.quote(str(saved[BUNDLE])), shlex.quote(folder)
    base, git = (header[1] or b"").decode(), f"git -C {clone}"
    # `checkout` exits with 0 if it cannot read a file's contents, but `reset` fails.
    checkout = (
        f"git clone -q --shared --no-checkout {_PROMISOR} {_TOP} {clone} && {git} fetch -q {bundle} work"
        f" && {git} checkout -q FETCH_HEAD && {git} reset -q --hard"
    )
    advice = (
        f"If git lacks commits or files, run `{UNSHALLOW}` in a shallow clone, `{UNFILTER}` in a partial one or"
        f" `git sparse-checkout disable` in a sparse one, and get the base with `git fetch origin {base}`."
        " Then delete any failed checkout, and try again. If you cannot, ask the sender for an earlier --base,"
        " or for the changed files."
    )
    return Instructions(
        omitted=omitted,
        base=base,
        advice=advice if base else "",
        ref=ref,
        folder=folder,
        fetch=f"git fetch {bundle} {shlex.quote(f'work:{ref}')}",
        checkout=checkout if base else f"git clone -q --branch work {bundle} {clone}",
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


def _write(repo: ScratchRepository, base: str, into: Path, snapshot: Snapshot, limit: Limit) -> Handover:
    """Write the attachments. Raises `FileError` if they would be empty."""
    empty_tree, work = repo.git("mktree"), snapshot.commit
    old, commits = base or empty_tree, repo.commits(base)
    changes = [*repo.commit_changes(commits), *repo.diff("diff-tree", "-r", old, work or empty_tree)]
    omitted = omissions_of(repo, snapshot, changes)
    notes = [*snapshot.included, *describe(omitted)]
    if work == base:
        text = f"there is no git work to attach: {repo.tree} has no changes" + (f" since {base[:12]}" if base else "")
        hint = "name an earlier commit as the base" if base else "add some files first"
        raise FileError("; it ".join([text, *notes]), reason="no-changes", hint=hint)

    _write_bundle(repo, base, work, into / BUNDLE, limit)
    with (into / DIFF).open("wb") as file:
        try:
            repo.write_patch(old, work, file)
        except FileError as error:
            if repo.is_partial:
                error.hint = f"`git diff {old[:12]}` fetches only the files that this needs"
            raise
    if omitted:
        write_omissions(_by_folder(repo, omitted), into / OMISSIONS)
    parts = [counted(len(commits), "commit")] if commits else []
    if work != repo.head:
        parts.append("uncommitted changes")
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


def _write_bundle(repo: ScratchRepository, base: str, work: str, path: Path, limit: Limit) -> None:
    """Write a bundle whose first prerequisite is `base`. `git bundle` would list them in another order."""
    required = [base] if base else []
    if repo.is_shallow:  # the parents of these commits are missing
        required += repo.git("rev-list", "--max-parents=0", work, *(f"^{commit}" for commit in required)).split()
    header = ["# v2 git bundle"] if repo.object_format == "sha1" else ["# v3 git bundle", "@object-format=sha256"]
    header += [*(f"-{commit} " for commit in required), f"{work} refs/heads/work", "", ""]
    # Several threads would give different deltas each time, and reused objects would differ after `git gc`.
    options = ("--thin", "--threads=1", "--no-reuse-object")
    with path.open("wb") as file:
        file.write("\n".join(header).encode())
        pack_objects(repo, [work, *(f"^{commit}" for commit in required)], options, file, limit)
