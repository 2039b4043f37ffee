"""Hand over git work as two attachments: `work.bundle` has the commits since a base, and `work.diff` their net change.

Uncommitted changes and untracked, unignored files become one commit on top of HEAD.

Invariants:
1. The sender's worktree, index, refs and objects do not change, and no program that git is configured with runs.
2. The same worktree and base give the same bytes, so a send can be repeated with its idempotency key.
3. A note names each change that is left out.
4. The recipient's side runs no git command. It reads the bundle's header and suggests commands.
"""

from __future__ import annotations

import os
import re
import shlex
import tempfile
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.git import find_worktree_root
from fleettrio._util.usertext import escaped
from fleettrio.attachments.base import FileError
from fleettrio.attachments.scratch_repository import SUBMODULE, ScratchRepository, parse_raw_diff
from fleettrio.errors import FAILED
from fleettrio.schema import AgentView
from fleettrio.wire.causal import is_object_id

__all__ = ("BUNDLE", "DIFF", "Handover", "Instructions", "announced_commits", "build_handover", "handover_instructions")

BUNDLE, DIFF = "work.bundle", "work.diff"

_ABSENT = "000000"
_NOT_FOUND = (1, 128)
"""The exit codes of git for an unknown revision, or for commits without a merge base."""
_MAX_NAMES = 10
_MAX_HEADER = 64 * 1024
_OBJECT = rb"(?:[0-9a-f]{40}|[0-9a-f]{64})"
_HEADER = re.compile(
    rb"# v[23] git bundle\n(?:@.*\n)*(?:-(%b)(?: .*)?\n(?:-.*\n)*)?%b refs/heads/work\n\n" % (_OBJECT, _OBJECT)
)
_TOP = '"$(git rev-parse --show-toplevel)"'


class Handover(NamedTuple):
    """The files to attach, and what their sender should know."""

    paths: tuple[Path, Path]
    base: str
    """The commit that the recipient needs. Empty if the bundle has the whole history."""
    notes: list[str]


class Instructions(NamedTuple):
    """Alternative shell commands that use a saved hand-over. Each runs anywhere in the recipient's worktree."""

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
) -> Handover:
    """Write the bundle and the diff for the worktree that contains `directory` to the folder `into`. Blocks.

    The base is the merge base of HEAD with the revision `base`, or else with the recipients' `announced` commits.
    Uncommitted files in the `private` folders are left out. With `confined` (see `ScratchRepository`), so are untracked
    files outside `directory`, because the worktree may be the home folder. Raises `FileError`.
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
            within = Path(directory).resolve() if confined else repo.tree.resolve()
            named = _stage(repo, [folder.resolve() for folder in private], into, within)
            submodules = _changed_submodules(repo, Path(scratch), confined=confined)
            return _write(repo, base, into, named, submodules)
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
    except (KeyError, OSError):
        return None
    if header is None:
        return None
    ref = f"refs/fleettrio/{short}"
    folder = str(saved[BUNDLE].with_name(f"work-{short}"))
    bundle, clone = shlex.quote(str(saved[BUNDLE])), shlex.quote(folder)
    return Instructions(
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


def _stage(repo: ScratchRepository, private: list[Path], into: Path, within: Path) -> dict[str, Collection[str]]:
    """Update the temporary index from the worktree. Return the paths that need a note, by the text of the note."""
    (changed, untracked), top = repo.changes(), repo.tree.resolve()
    in_output, in_private = _prefixes(repo.tree, [into]), _prefixes(repo.tree, private)
    untracked = [path for path in untracked if not path.casefold().startswith(in_output)]
    deleted = {path for path, (mode, _) in changed.items() if mode == _ABSENT}
    conflicts = {path for path, (_, status) in changed.items() if status == "U"}
    written = {*changed, *untracked} - deleted
    nested = {path for path in written if path.endswith("/") or changed.get(path, ("",))[0] == SUBMODULE}
    secret = {path for path in written if path.casefold().startswith(in_private)}
    # Without its filter, such a file would be committed as plain text (git-crypt) or in full (Git LFS).
    filtered = _filtered(repo, written - nested - secret)
    outside = {path for path in untracked if not (top / path).is_relative_to(within)}
    omitted = nested | secret | filtered | outside

    repo.git_paths("update-index", "--force-remove", paths=sorted(deleted | (conflicts & omitted)))
    if repo.head and conflicts & omitted:  # a tree cannot hold a conflict, so these keep their committed version
        committed = repo.git("ls-tree", "-z", repo.head, "--", *conflicts & omitted)
        repo.git("update-index", "-z", "--index-info", data=committed)
    repo.add(sorted(written - omitted))
    return {
        "includes untracked files": set(untracked) - omitted,
        "includes files with unresolved conflicts, as they are in the worktree": conflicts - omitted,
        "omits unstaged changes to files that need a git filter (stage or attach them)": filtered,
        "omits untracked files outside the working directory (stage them)": outside - secret,
        "omits nested repositories": nested & set(untracked),
        "omits fleettrio's own files": secret,
    }


def _prefixes(tree: Path, folders: Iterable[Path]) -> tuple[str, ...]:
    """Return the case-folded path prefixes of those `folders` that are in `tree`. The disk may ignore case."""
    top, *others = (os.path.join(folder, "").casefold() for folder in (tree, *folders))
    return tuple(folder.removeprefix(top) for folder in others if folder.startswith(top))


def _filtered(repo: ScratchRepository, paths: Iterable[str], only: str = "") -> set[str]:
    """Return the paths whose attributes select a configured filter, or the filter `only`."""
    fields = repo.git_paths("check-attr", "filter", paths=paths)
    return {
        path
        for path, name in zip(fields[::3], fields[2::3], strict=True)
        if (name == only if only else any(repo.settings.get(f"filter.{name}.{key}") for key in ("clean", "process")))
    }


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


def _write(
    repo: ScratchRepository, base: str, into: Path, named: dict[str, Collection[str]], submodules: set[str]
) -> Handover:
    """Commit the temporary index, and write the bundle and the diff. Raises `FileError` if they would be empty."""
    empty_tree = repo.git("mktree")
    work = _commit(repo, empty_tree)
    old = base or empty_tree
    changed = parse_raw_diff(repo.git("diff-tree", "-r", "--raw", "-z", old, work or empty_tree))
    present = {path: mode for path, (mode, _) in changed.items() if mode != _ABSENT}
    named = named | {
        "omits changes inside submodules": submodules | {path for path, mode in present.items() if mode == SUBMODULE},
        "has only pointers for Git LFS files (push their content)": _filtered(repo, present, only="lfs"),
    }
    notes = [f"{text}: {_names(paths)}" for text, paths in named.items() if paths]
    if work == base:
        text = f"there is no git work to attach: {repo.tree} has no changes" + (f" since {base[:12]}" if base else "")
        hint = "name an earlier commit as the base" if base else "add some files first"
        raise FileError("; it ".join([text, *notes]), reason="no-changes", hint=hint)

    _write_bundle(repo, base, work, into / BUNDLE)
    with (into / DIFF).open("wb") as file:
        try:
            repo.git("diff-tree", "-p", "--binary", "--full-index", "-M", old, work, output=file)
        except FileError as error:
            if any(key.endswith((".promisor", ".partialclone")) for key in repo.settings):
                error.hint = f"this is a partial clone; `git diff {old[:12]}` fetches the missing files"
            raise
    commits = int(repo.git("rev-list", "--count", repo.head, *([f"^{base}"] if base else []))) if repo.head else 0
    parts = [f"{commits} commit{'s' * (commits > 1)}"] * (commits > 0) + ["uncommitted changes"] * (work != repo.head)
    since = f"since {base[:12]}" if base else "(the whole history: no commit is known to be shared with the recipient)"
    notes.insert(0, f"has {' and '.join(parts)} {since}")
    return Handover((into / BUNDLE, into / DIFF), base, [f"the git work {note}" for note in notes])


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


def _names(paths: Collection[str]) -> str:
    more = f" and {len(paths) - _MAX_NAMES} more" if len(paths) > _MAX_NAMES else ""
    return ", ".join(map(escaped, sorted(paths)[:_MAX_NAMES])) + more
