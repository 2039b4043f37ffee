"""Select the ignored files that `.worktreeinclude` names. Nothing outside the worktree is selected."""

import fnmatch
import itertools
import os
import re
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from fleettrio._util.usertext import decode_lenient, encoding_of, strip_invisible
from fleettrio.git.scratch_repository import ScratchRepository

INCLUDE = ".worktreeinclude"


class Line(NamedTuple):
    """A pattern in the list of a folder."""

    folder: PurePosixPath
    number: int
    text: str

    @property
    def pattern(self) -> str:
        """The line in git's syntax. git would take indentation, `./` and Windows's separator for parts of a name."""
        pattern = re.sub(r"\\(?=\.|\w)", "/", self.text)
        return re.sub(r"^(!?)(?:\./)+", r"\1/", pattern)

    @property
    def parts(self) -> list[str]:
        return re.sub(r"\\(.)", r"\1", self.pattern).strip("/").split("/")

    @property
    def steps(self) -> list[str]:
        """The paths that lead to what it names, if it is taken literally."""
        return [str(self.folder.joinpath(*self.parts[:end])) for end in range(1, len(self.parts) + 1)]


class Selection(NamedTuple):
    """The included regular files, the symlinks that were named but not followed, and the lines without effect."""

    files: list[str]
    symlinks: set[str]
    idle: list[Line]


def select(repo: ScratchRepository, folder: str) -> Selection:
    """Apply each list as git would a `.gitignore`, but enter a wholly ignored folder only if a pattern names it."""
    start = PurePosixPath(folder)
    lines = [line for each in (start, *start.parents) for line in _lines_in(repo, each)]
    if not lines:
        return Selection([], set(), [])

    mirror = _Mirror(repo)
    ignored = repo.git("ls-files", "-z", "--others", "--ignored", "--exclude-standard").split("\0")[:-1]
    named = mirror.matching(lines, ignored)
    closed = _wholly_ignored(repo, {parent for name in named for parent in _folders_above(name)})
    opened = mirror.matching(lines, (f"{each}/" for each in closed))
    including = [line for line in lines if not line.text.startswith("!")]

    def is_reached(name: str) -> bool:
        outermost = next((parent for parent in _folders_above(name) if parent in closed), "")
        return not outermost or f"{outermost}/" in opened or any(_names(line, outermost) for line in including)

    reached = sorted(filter(is_reached, named))
    literal = (step for line in including for step in line.steps)
    symlinks = {name for name in (*reached, *literal) if os.path.islink(repo.tree / name)}
    files = [name for name in reached if name not in symlinks and (repo.tree / name).is_file()]

    # git reports one line for each path, so those that it has reported make way for the others.
    idle = [line for line in including if symlinks.isdisjoint(line.steps)]
    while idle and (used := set(mirror.matching(idle, (*files, *symlinks.intersection(reached))).values())):
        idle = [line for line in idle if line not in used]
    return Selection(files, symlinks, idle)


def _lines_in(repo: ScratchRepository, folder: PurePosixPath) -> Iterator[Line]:
    file = repo.tree / folder / INCLUDE
    data = file.read_bytes() if file.is_file() else b""
    is_plain = encoding_of(data) == "utf-8" and b"\0" not in data  # then a name may be in any encoding
    for number, written in enumerate((os.fsdecode(data) if is_plain else decode_lenient(data)).splitlines(), 1):
        text = strip_invisible(written)
        if text.endswith("\\") and f"{text} " in written:  # an escaped space
            text += " "
        if text and not text.startswith("#"):
            yield Line(folder, number, text)


class _Mirror:
    """A worktree that has only the lists, in which git matches paths against nothing else."""

    def __init__(self, repo: ScratchRepository) -> None:
        self._repo = repo
        self._top = Path(tempfile.mkdtemp(dir=repo.folder))
        repo.query("-C", str(self._top), "init", "-q", "--template=")

    def matching(self, lines: list[Line], paths: Iterable[str]) -> dict[str, Line]:
        """Return the paths that these lines include, each with the line that decides."""
        lists = defaultdict[str, list[Line]](list)
        for line in lines:
            lists[str(line.folder / ".gitignore")].append(line)
        for name, own in lists.items():
            (self._top / name).parent.mkdir(parents=True, exist_ok=True)
            (self._top / name).write_bytes(os.fsencode("".join(f"{line.pattern}\n" for line in own)))

        options = ("-C", str(self._top), f"--git-dir={self._top}/.git", "-c", f"core.excludesFile={os.devnull}")
        found = _matching(self._repo, paths, *options)
        for name in lists:
            (self._top / name).unlink()
        return {path: lists[name][number - 1] for path, (name, number) in found.items()}


def _matching(repo: ScratchRepository, paths: Iterable[str], *options: str) -> dict[str, tuple[str, int]]:
    """Return the paths that git ignores, each with the file and the number of the line that decides."""
    data = "".join(f"./{path}\0" for path in paths)  # with `./` in front, none is taken for a pathspec with magic
    env = {"GIT_LITERAL_PATHSPECS": "0"}
    command = ("check-ignore", "--no-index", "--verbose", "-z", "--stdin")  # git 2.25 lists negated matches in any case
    fields = repo.git(*options, *command, data=data, env=env, empty_on=(1,)).split("\0")[:-1]
    return {
        path.removeprefix("./"): (file, int(number))
        for file, number, pattern, path in itertools.batched(fields, 4, strict=True)
        if not pattern.startswith("!")
    }


def _folders_above(name: str) -> list[str]:
    """Return the folders that lead to a path, outermost first."""
    return [str(parent) for parent in PurePosixPath(name).parents[-2::-1]]


def _wholly_ignored(repo: ScratchRepository, folders: set[str]) -> set[str]:
    """Return the folders that git ignores, or that ignore themselves as a `.venv` does, and have no tracked file."""
    own = {f"{folder}/.gitignore": folder for folder in folders if (repo.tree / folder / ".gitignore").is_file()}
    ignored = {own.get(name, name) for name in _matching(repo, (*folders, *own))}
    tracked = repo.git("ls-files", "-z").split("\0")
    return {folder for folder in ignored if not any(name.startswith(f"{folder}/") for name in tracked)}


def _names(line: Line, folder: str) -> bool:
    """Return whether a pattern leads through a folder, by more than a `*` for its name."""
    path = PurePosixPath(folder)
    parts = line.parts
    starts = (line.folder.joinpath(*parts[:end]) for end in range(1, len(parts)) if parts[end - 1].strip("*"))
    return any(
        fnmatch.fnmatchcase(path.name, start.name) and fnmatch.fnmatchcase(folder, str(start).replace("**/", "*"))
        for start in starts
    )
