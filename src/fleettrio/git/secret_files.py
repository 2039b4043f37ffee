"""Apply the rules of `likely_secrets` to what git knows: tracked files, filters, changes and commits.

No filter is run. A file that has one is plaintext in the worktree, and in its stored form in git's objects.
"""

import re
import tempfile
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path, PurePath

from fleettrio._util.transfers import FileError
from fleettrio.git.likely_secrets import PLAINTEXT, by_content, by_name, by_place, may_encrypt
from fleettrio.git.safety import find_worktree_root
from fleettrio.git.scratch_repository import Change, ScratchRepository

_GIT_CRYPT = "git-crypt"
_CIPHERTEXT = b"\0GITCRYPT\0"
_CIPHERTEXT_OVERHEAD = len(_CIPHERTEXT) + 12
"""git-crypt adds its mark and a nonce to the length of a file."""


def filters_of(repo: ScratchRepository, paths: Collection[str]) -> dict[str, str]:
    """Map the paths that have a filter, by the attributes in the worktree or in the index, to its name."""
    found = {}
    for options in (("--cached",), ()) if paths else ():
        fields = repo.git_paths("check-attr", *options, "filter", paths=paths)
        for path, name in zip(fields[::3], fields[2::3], strict=True):
            is_configured = any(repo.settings.get(f"filter.{name}.{key}") for key in ("clean", "process"))
            if is_configured or name == "lfs" or "crypt" in name:  # a locked repository has no settings for git-crypt
                found[path] = name
    return found


def worktree_filters(repo: ScratchRepository, paths: Collection[str]) -> dict[str, str]:
    """Like `filters_of`, but include files that are filtered in the index. `git mv` can take one from its filter."""
    staged = repo.staged(paths)
    deleted = repo.diff("diff-index", "--cached", "--diff-filter=D", repo.head) if repo.head and staged else []
    former = filters_of(repo, [change.path for change in deleted])
    stored = {change.old: former[change.path] for change in deleted if change.path in former}
    stored |= {blob: _GIT_CRYPT for blob, data in repo.read(staged.values()) if data.startswith(_CIPHERTEXT)}
    return filters_of(repo, paths) | {path: stored[blob] for path, blob in staged.items() if blob in stored}


def worktree_secret(path: Path, below: PurePath) -> str:
    """Judge a file by all but its contents. `below` is its path in the working directory."""
    if why := by_name(path):
        return why
    is_tracked, filters = _status(path)
    return PLAINTEXT if any(map(may_encrypt, filters)) else "" if is_tracked else by_place(below)


def _status(path: Path) -> tuple[bool, Iterable[str]]:
    """Return whether git tracks a file, and the filters that may apply to it."""
    if (tree := find_worktree_root(str(path.parent))) is None:
        return False, ()
    name = str(path.relative_to(tree))
    try:
        with tempfile.TemporaryDirectory(prefix="fleettrio-git-") as scratch:
            repo = ScratchRepository(Path(tree), Path(scratch), confined=False)  # no object or error is passed on
            return bool(repo.staged([name])), worktree_filters(repo, [name]).values()
    except FileError, OSError:  # git is missing or refuses the repository, so assume that every filter applies
        files = (folder / ".gitattributes" for folder in path.parents if folder.is_relative_to(tree))
        texts = (file.read_text(errors="replace") for file in files if file.is_file())
        return False, re.findall(r"\sfilter=(\S+)", "\n".join(texts))


def moved_plaintext(repo: ScratchRepository, changes: Sequence[Change]) -> set[str]:
    """Return the new, unfiltered files that have the name or the plaintext's size of a deleted, encrypted one."""
    deleted = {change.path: change.old for change in changes if change.status == "D" and change.old}
    added = {change.path: change.new for change in changes if change.status == "A" and change.new}
    if not (deleted and added):
        return set()
    filters = filters_of(repo, [*deleted, *added])
    sizes = {
        blob: len(data) - _CIPHERTEXT_OVERHEAD
        for blob, data in repo.read(deleted.values())
        if data.startswith(_CIPHERTEXT)
    }
    names = {
        PurePath(path).name for path, blob in deleted.items() if blob in sizes or may_encrypt(filters.get(path, ""))
    }
    added = {path: blob for path, blob in added.items() if names and path not in filters}
    plain = {blob: len(data) for blob, data in repo.read(added.values()) if data and not data.startswith(_CIPHERTEXT)}
    return {
        path
        for path, blob in added.items()
        if blob in plain and (PurePath(path).name in names or plain[blob] in sizes.values())
    }


def secret_changes(repo: ScratchRepository, changes: Sequence[Change], tokens: Collection[bytes]) -> dict[str, str]:
    """Map each changed path whose old or new version is a likely secret to the reason. A diff shows both versions."""
    filters = filters_of(repo, {change.path for change in changes})
    paths: dict[str, set[str]] = {}
    for change in changes:
        for blob in filter(None, (change.old, change.new)):
            paths.setdefault(blob, set()).add(change.path)

    def by_path(path: str) -> str:
        if filters.get(path, "").startswith(_GIT_CRYPT):
            return PLAINTEXT
        return "" if path in filters else by_name(repo.tree / path)

    found: dict[str, str] = {}
    for blob, data in repo.read(paths):
        if data and not data.startswith(_CIPHERTEXT):
            why = next(filter(None, map(by_path, sorted(paths[blob]))), "") or by_content(data, tokens)
            found |= dict.fromkeys(paths[blob] if why else (), why)  # under every name, which covers a renamed file
    return found


def secret_in_history(repo: ScratchRepository, base: str, tokens: Collection[bytes]) -> tuple[str, str] | None:
    """Return a likely secret in the commits since `base`, or in their diff: its place and the reason."""
    commits = repo.commits(base)
    changes = [change._replace(old="") for change in repo.commit_changes(commits)]
    if base:
        changes += repo.diff("diff-tree", "-r", base, repo.head)
    if found := secret_changes(repo, changes, tokens):
        return repr(min(found)), found[min(found)]
    messages = ((f"the message of {commit[:12]}", by_content(data, tokens)) for commit, data in repo.read(commits))
    return next(((place, why) for place, why in messages if why), None)
