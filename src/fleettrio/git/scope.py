"""Decide which of a worktree's files are the caller's project. Everything that sends git work follows these rules.

1. The project is the worktree that `git status` shows in the caller's folder. Where that fails, there is none.
2. Untracked files are not part of it if `git status` is set to hide them, or if the worktree contains the home folder.
   A folder without a tracked file is then not part of it either.
3. Changes to likely secrets are left out until they are staged. A confined caller cannot send them at all.
"""

import os
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.transfers import FileError
from fleettrio.git.scratch_repository import ScratchRepository


class Scope(NamedTuple):
    """What a snapshot takes. The defaults suit a worktree that was made for an agent, in which everything is work."""

    private: tuple[Path, ...] = ()
    """fleettrio's own folders, which are left out."""
    has_untracked: bool = True
    has_secrets: bool = True
    within: Path | None = None
    """The working directory of a confined caller, who gets no untracked files outside it."""
    tokens: Collection[bytes] = ()
    """Texts that make a file a secret."""


def project_scope(
    repo: ScratchRepository, directory: str | Path, private: Iterable[Path], tokens: Collection[bytes]
) -> Scope:
    """Return the scope for a caller in `directory`. Raises `FileError` if that is in no project."""
    here = Path(directory).resolve()
    if not repo.is_worktree_of(here):
        text = f"{here} is not in a git worktree: `git status` fails there, or shows another folder"
        raise FileError(text, reason="no-work-tree", hint="change to a folder in which your files are checked out")
    is_hidden = repo.settings.get("status.showuntrackedfiles", "yes").lower() in ("no", "false", "off", "0", "")
    has_untracked = not is_hidden and not Path(os.path.realpath(os.path.expanduser("~"))).is_relative_to(repo.tree)
    if not has_untracked and not repo.git("ls-files", "--", str(here.relative_to(repo.tree))):
        text = f"{here} is not a project: it is inside the repository {repo.tree}, which tracks no file in it"
        raise FileError(text, reason="no-work-tree", hint="run `git init` in it, or add its files with `git add`")
    within = here if repo.is_confined else None
    return Scope(tuple(private), has_untracked, has_secrets=False, within=within, tokens=tokens)
