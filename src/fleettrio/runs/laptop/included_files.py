"""Select the ignored files that `.worktreeinclude` names. Nothing outside the worktree is selected."""

import fnmatch
import os
import re
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from fleettrio.git.scratch_repository import ScratchRepository

INCLUDE = ".worktreeinclude"


class Selection(NamedTuple):
    """The regular files that are included, and the symlinks that were named but not followed."""

    files: list[str]
    symlinks: set[str]


def _include_lists(repo: ScratchRepository, folder: str) -> list[PurePosixPath]:
    """Return the lists that apply to a run which is started in `folder`."""
    start = PurePosixPath(folder)
    return [each / INCLUDE for each in (start, *start.parents) if (repo.tree / each / INCLUDE).is_file()]


def select(repo: ScratchRepository, folder: str) -> Selection:
    """Apply each list as git would a `.gitignore`, but enter a wholly ignored folder only if a pattern names it."""
    lists = {path.parent: (repo.tree / path).read_bytes() for path in _include_lists(repo, folder)}
    if not lists:
        return Selection([], set())
    # In a worktree that has only the lists, git matches paths against nothing else.
    mirror = Path(tempfile.mkdtemp(dir=repo.folder))
    for parent, text in lists.items():
        (mirror / parent).mkdir(parents=True, exist_ok=True)
        (mirror / parent / ".gitignore").write_bytes(text)
    repo.query("-C", str(mirror), "init", "-q", "--template=")
    matcher = ("-C", str(mirror), f"--git-dir={mirror}/.git", "-c", f"core.excludesFile={os.devnull}")
    ignored = repo.git("ls-files", "-z", "--others", "--ignored", "--exclude-standard").split("\0")[:-1]
    named = _matching(repo, ignored, *matcher)
    closed = _wholly_ignored(repo, {parent for name in named for parent in _folders_above(name)})
    opened = _matching(repo, (f"{each}/" for each in closed), *matcher)
    patterns = [*_patterns(lists)]

    def is_reached(name: str) -> bool:
        outermost = next((parent for parent in _folders_above(name) if parent in closed), "")
        return not outermost or f"{outermost}/" in opened or any(_names(*each, outermost) for each in patterns)

    reached = sorted(filter(is_reached, named))
    literal = (str(parent.joinpath(*parts[:end])) for parent, parts in patterns for end in range(1, len(parts) + 1))
    symlinks = {name for name in (*reached, *literal) if os.path.islink(repo.tree / name)}
    return Selection([name for name in reached if name not in symlinks and (repo.tree / name).is_file()], symlinks)


def _matching(repo: ScratchRepository, paths: Iterable[str], *options: str) -> set[str]:
    """Return the paths that git ignores. With `./` in front, none is taken for a pathspec with magic."""
    data = "".join(f"./{path}\0" for path in paths)
    env = {"GIT_LITERAL_PATHSPECS": "0"}
    command = ("check-ignore", "--no-index", "--verbose", "-z", "--stdin")  # git 2.25 lists negated matches in any case
    fields = repo.git(*options, *command, data=data, env=env, empty_on=(1,)).split("\0")
    matches = zip(fields[2::4], fields[3::4], strict=True)
    return {path.removeprefix("./") for pattern, path in matches if not pattern.startswith("!")}


def _folders_above(name: str) -> list[str]:
    """Return the folders that lead to a path, outermost first."""
    return [str(parent) for parent in PurePosixPath(name).parents[-2::-1]]


def _wholly_ignored(repo: ScratchRepository, folders: set[str]) -> set[str]:
    """Return the folders that git ignores, or that ignore themselves as a `.venv` does, and have no tracked file."""
    own = {f"{folder}/.gitignore": folder for folder in folders if (repo.tree / folder / ".gitignore").is_file()}
    ignored = {own.get(name, name) for name in _matching(repo, (*folders, *own))}
    tracked = repo.git("ls-files", "-z").split("\0")
    return {folder for folder in ignored if not any(name.startswith(f"{folder}/") for name in tracked)}


def _patterns(lists: Mapping[PurePosixPath, bytes]) -> Iterator[tuple[PurePosixPath, list[str]]]:
    """Yield the folder and the components of each pattern that includes something."""
    for parent, text in lists.items():
        for line in os.fsdecode(text).splitlines():
            if not line.startswith(("#", "!")):
                yield parent, re.sub(r"\\(.)", r"\1", line).strip().strip("/").split("/")


def _names(parent: PurePosixPath, parts: list[str], folder: str) -> bool:
    """Return whether a pattern of the list in `parent` leads through a folder, by more than a `*` for its name."""
    path = PurePosixPath(folder)
    starts = (parent.joinpath(*parts[:end]) for end in range(1, len(parts)) if parts[end - 1].strip("*"))
    return any(
        fnmatch.fnmatchcase(path.name, start.name) and fnmatch.fnmatchcase(folder, str(start).replace("**/", "*"))
        for start in starts
    )
