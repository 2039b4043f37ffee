"""Find out what a task file's place means for its run: the path that a model can open, and the run's name."""

import contextlib
import os
import re
import unicodedata
from pathlib import Path
from typing import NamedTuple

from fleettrio._util.transfers import FileError
from fleettrio.git.projects.packs import opened
from fleettrio.git.projects.sending import folder_in
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.runs.laptop.source import file_id, file_of
from fleettrio.schema.runs import RunResults

MAX_NAME_BYTES = 50
_GENERIC = re.compile(
    r"(?i)(?:(?:implementation|fix)[-_])?(?:task|plan|step|spec|issue|todo|doc|script)s?|prd|backlog|roadmap|readme|tmp"
)
"""The names of files and folders that do not say what a plan is about."""


class Place(NamedTuple):
    """Where a task file is. The defaults are those of a stream."""

    list_name: str = "stdin"
    plan_name: str = "stdin"
    path: str = ""
    """Relative to the folder in which agents work. Empty if their checkouts lack the file."""
    last: RunResults | None = None
    """Its last run."""
    file: Path | None = None


def run_name(text: str) -> str:
    """Make `text` fit for a branch name."""
    name = re.sub(r"[^\w-]+", "-", unicodedata.normalize("NFC", text))
    return name.encode()[:MAX_NAME_BYTES].decode(errors="ignore").strip("-") or "tasks"


def place_of(file: Path, directory: Path) -> Place:
    """Return the place of `file` for a command in `directory`, which need not be in a repository."""
    name = run_name(file.stem)
    with contextlib.suppress(FileError, OSError), opened(here := directory.resolve()) as repo:
        file = file.resolve()
        # A folder that contains the worktree differs from clone to clone.
        folders = (folder.name for folder in file.parents if not repo.tree.is_relative_to(folder))
        telling = (each for each in map(run_name, (name, *folders)) if not _GENERIC.fullmatch(each))
        path = os.path.relpath(file, repo.tree / folder_in(repo, repo.head, here)) if is_in_head(repo, file) else ""
        runs = [run for run in recorded_results(repo) if file_of(run.source) == file_id(repo, file)]
        return Place(name, next(telling, name), path, runs[-1] if runs else None, file)
    return Place(name, name, file=file)


def is_changed(file: Path) -> bool:
    """Return whether a file differs from its version in HEAD."""
    with opened(file.parent) as repo:
        return bool(repo.query("--no-optional-locks", "status", "--porcelain", "--", str(file)))


def paths_in_head(repo: ScratchRepository) -> list[str]:
    """Return the paths of HEAD's files, from the top."""
    return repo.git("ls-tree", "-r", "-z", "--name-only", repo.head).split("\0")[:-1] if repo.head else []


def is_in_head(repo: ScratchRepository, file: Path) -> bool:
    """Return whether HEAD has some version of a file, whose path has no symlinks."""
    if not (repo.head and file.is_relative_to(repo.tree)):
        return False
    return bool(repo.git("rev-parse", "-q", "--verify", f"{repo.head}:{file.relative_to(repo.tree)}", empty_on=(1,)))
