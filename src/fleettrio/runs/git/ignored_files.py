"""Keep the ignored files that a task has written, without a copy of the build output for every task.

Caches are left out, and so are the files that a nested repository has committed: its own commits are kept as patches.
Any other file is left out only if set-up, the check or another task has written the same path, and either the contents
are the same, or it is no document and shows two of these signs that it can be made again:

1. The check writes it.
2. It looks like build output or a log.
3. The task changed tracked files, which explains other contents.

A file with two signs that nobody else has written is most likely build output too, and so is one with one sign that
set-up writes. These get a commit that the review's table does not mention. Beyond a few megabytes, they stay on the
host, as `refs/kept/build-output-TASK`.

Likely secrets get a commit of their own, which stays on the host, so that a report can be fetched without them.
"""

import contextlib
import errno
import fnmatch
import functools
import hashlib
import itertools
import json
import os
import re
import stat
from collections.abc import Collection, Iterator
from pathlib import Path

from fleettrio._util.files import locked
from fleettrio._util.phrases import name_list
from fleettrio.git.likely_secrets import OVERLAP, by_content, by_name
from fleettrio.git.safety import CACHE_MARKS, CACHES, git_version
from fleettrio.runs.git.command import Git, GitError
from fleettrio.runs.git.nested_repositories import NestedRepository
from fleettrio.runs.git.objects import Objects
from fleettrio.runs.git.secrets import PRIVATE, Secrets, load_secrets
from fleettrio.runs.git.worktree_files import delete, digest, files_below, mode_of, permit, stage

_CHECK = 0
_SETUP = -1
"""These two stand among the numbers of tasks."""
_SMALL_BYTES = 4 * 2**20
"""Files beyond this total get a commit of their own, so that they cannot keep the others from being fetched."""
_LISTS_ALL_IGNORED = (2, 32)
_INTERMEDIATE = (
    *(".git", ".cache", ".venv", ".coverage", ".coverage.*", ".hypothesis", ".nyc_output", ".terraform", ".dart_tool"),
    *(".next", ".nuxt", ".svelte-kit", ".angular", ".zig-cache", "CMakeFiles", "*.o", "*.class", "*.tsbuildinfo"),
)
_SKIPPED = re.compile("|".join(map(fnmatch.translate, (*CACHES, *_INTERMEDIATE))))
_BUILT = re.compile(
    r"""(^|/)([._]?build|cmake-build-\w+|dist|target|bin|obj|\.deps|\.libs|coverage|htmlcov|test-results)/
    | \.(log|jar|map|d|d\.ts|lo|la|gcda|gcno|gcov|profraw|whl)$ | (^|/)(coverage\.xml|junit\.xml|lcov\.info)$""",
    re.VERBOSE,
)
_PROGRAM_STARTS = (b"\x7fELF", b"\xcf\xfa\xed\xfe", b"!<arch>\n")
_DOCUMENTS = (".md", ".pdf", ".docx", ".xlsx", ".csv", ".tsv", ".jsonl", ".parquet", ".ipynb", ".patch")


def is_in_build_output(path: str) -> bool:
    """Return whether a path is that of a cache, a dependency or a build's output."""
    return bool(_BUILT.search(path)) or any(map(_SKIPPED.match, path.split("/")))


class _Written:
    """What was written after `since_ns` to the ignored paths of a worktree and to `repositories`, apart from caches."""

    def __init__(self, git: Git, since_ns: int, repositories: Collection[str]) -> None:
        self._git = git
        self._since_ns = since_ns
        self.files: dict[str, os.stat_result] = {}
        """The files, and any unreadable folders."""
        self.omitted: set[str] = set()
        self.patch_folder = Path(f"{git.env['GIT_INDEX_FILE']}.patches")
        self.patches: list[str] = []
        """The files in `patch_folder` that hold the commits of nested repositories."""
        delete(self.patch_folder)
        paths = {
            *(name.rstrip("/") for name in _ignored(git)),
            *(name for name in repositories if mode_of(git.cwd, name)),
        }
        for name in self._walk([name for name in paths if not _is_cached(git.cwd, name)]):
            self._read_repository(name)

    def split(self, names: list[str]) -> tuple[list[str], list[str]]:
        """Return the first of these files that are small in all, and the rest."""
        totals = itertools.accumulate(self.files[name].st_size for name in names)
        count = sum(total <= _SMALL_BYTES for total in totals)
        return names[:count], names[count:]

    def _walk(self, pending: list[str]) -> list[str]:
        """Collect the files at or below these paths, and return the repositories among them."""
        repositories = set()
        while pending:
            name = pending.pop()
            path = self._git.cwd / name
            try:
                status = path.lstat()
                if stat.S_ISDIR(status.st_mode) and permit(path):
                    children = os.listdir(path)
                    if set(CACHE_MARKS).isdisjoint(children):
                        pending += (f"{name}/{child}" for child in children if not _SKIPPED.match(child))
                        if ".git" in children:
                            repositories.add(name)
                elif (
                    stat.S_IFMT(status.st_mode) in (stat.S_IFREG, stat.S_IFDIR) and status.st_ctime_ns > self._since_ns
                ):
                    self.files[name] = status
            except FileNotFoundError, PermissionError:
                pass
            except OSError as error:
                if error.errno != errno.ENAMETOOLONG:
                    raise
                self.omitted.add(name)
        return sorted(repositories)

    def _read_repository(self, name: str) -> None:
        repository = NestedRepository(self._git, name, self._git.cwd)
        patch = f"{name}.patch"
        try:
            if repository.export(self.patch_folder / patch, self._since_ns):
                self.patches.append(patch)
        except (GitError, OSError) as error:
            if isinstance(error, OSError) and error.errno != errno.ENAMETOOLONG:
                raise
            self.omitted.add(f"{name}/.git")
        else:
            if any(file.startswith(f"{name}/") for file in self.files):
                for file in repository.committed_files():
                    self.files.pop(f"{name}/{file}", None)


def _ignored(git: Git) -> list[str]:
    """Return the ignored files and folders. `status` is slow, but an older `ls-files` overlooks untracked folders."""
    if _installed_git() >= _LISTS_ALL_IGNORED:
        return git.fields("ls-files", "--others", "--ignored", "--exclude-standard", "--directory")
    status = git.fields(
        "status", "--porcelain", "--no-renames", "--ignore-submodules=all", "--ignored=matching", "-uall"
    )
    return [entry[3:] for entry in status if entry.startswith("!")]


@functools.cache
def _installed_git() -> tuple[int, ...]:
    return git_version(Git(Path("/"), {})("--version"))


def _is_cached(top: Path, name: str) -> bool:
    """Also look at the parent, because git lists each entry of a cache that has its own `.gitignore`."""
    if any(map(_SKIPPED.match, name.split("/"))):
        return True
    return "/" in name and any(mode_of((top / name).with_name(mark)) for mark in CACHE_MARKS)


class IgnoredFiles:
    """The ignored files of the run in `folder`. If its record is lost, more is kept."""

    def __init__(self, folder: Path, objects: Objects) -> None:
        self._record = folder / "ignored" / "writers.json"
        self._include = objects.include
        self._objects = objects

    def note_check(self, git: Git, reset_ns: int, check_ns: int, repositories: Collection[str]) -> None:
        """Record what set-up, and after `check_ns` the check, have written in a checkout that no agent uses."""
        written = _Written(git, reset_ns, repositories)
        with self._writers() as writers:
            for name, status in written.files.items():
                writer = _CHECK if status.st_ctime_ns > check_ns else _SETUP
                if name not in writers or writers[name][0] not in (writer, _CHECK):
                    writers[name] = (writer, digest(git.cwd, name))
            for name in written.patches:
                writers[name] = (_CHECK, _patch_digest(written.patch_folder / name))

    def save(
        self, git: Git, since_ns: int, repositories: Collection[str], *, n: int, parent: str, has_changes: bool
    ) -> dict[str, str]:
        """Commit the files of task `n` on top of `parent`, and return the commits by label.

        The index must hold `parent`, and is replaced.
        """
        written = _Written(git, since_ns, repositories)
        names: list[str] = []
        built: list[str] = []
        included = {name: digest(self._include, name) for name in files_below(self._include)}
        private = set(included)
        with self._writers() as writers:
            for name in sorted(written.files, key=lambda name: (written.files[name].st_size, name)):
                contents = digest(git.cwd, name)
                if name in included:
                    if contents != included[name]:
                        names.append(name)
                    continue
                if written.files[name].st_size and contents in included.values():
                    private.add(name)
                writer, known = writers.setdefault(name, (n, contents))
                is_document = name.endswith(_DOCUMENTS)
                signs = 0 if is_document else (writer == _CHECK) + _looks_built(git.cwd, name) + has_changes
                if writer == n or (contents != known and signs < 2):
                    (built if signs + (writer == _SETUP) >= 2 else names).append(name)
            patches = [
                name
                for name in written.patches
                if name not in writers or writers[name][1] != _patch_digest(written.patch_folder / name)
            ]
        secrets = load_secrets(self._objects)
        built, large_built = written.split(built)
        if large_built:
            self._objects.keep(self._commit(git, parent, "", large_built, set())[1], f"build-output-{n}")
        private = {name for name in (*names, *built) if name in private or _has_secret(git.cwd, name, secrets)}
        small, large = written.split([name for name in names if name not in private])
        kept = []
        if small or written.omitted:
            kept.append(self._commit(git, parent, "ignored-files", small, written.omitted))
        built = [name for name in built if name not in private]
        parts = {"large-ignored-files": large, "build-output": built, PRIVATE: sorted(private)}
        kept += (self._commit(git, parent, label, part, set()) for label, part in parts.items() if part)
        if patches:
            is_private = any(_has_secret(written.patch_folder, name, secrets) for name in patches)
            label = f"{PRIVATE}-nested-commits" if is_private else "nested-commits"
            kept.append(self._commit(git.using(GIT_WORK_TREE=written.patch_folder), parent, label, patches, set()))
        return dict(kept)

    def _commit(self, git: Git, parent: str, label: str, names: list[str], omitted: set[str]) -> tuple[str, str]:
        git("read-tree", parent)
        message = "Keep the task's ignored files"
        if omitted := omitted.union(stage(git, names), (name for name in names if not permit(git.cwd / name))):
            label += "-incomplete"
            message += f"\n\ngit cannot read or store: {name_list(omitted)}"
        return label, self._objects.commit(git("write-tree"), [parent], message)

    @contextlib.contextmanager
    def _writers(self) -> Iterator[dict[str, tuple[int, str]]]:
        """Edit the record, which maps each path to the check, set-up or its first task, and to that digest."""
        with locked(self._record.parent):
            try:
                writers = json.loads(self._record.read_bytes())
            except FileNotFoundError, ValueError:
                writers = {}
            before = dict(writers)
            yield writers
            if writers != before:
                self._record.write_text(json.dumps(writers))


def _patch_digest(patch: Path) -> str:
    """Return a value that does not depend on when the commits were made."""
    hashed = hashlib.sha256()
    with patch.open("rb") as file:
        for line in file:
            hashed.update(b"" if line.startswith((b"From ", b"Date: ")) else line)
    return hashed.hexdigest()[:32]


def _has_secret(top: Path, name: str, secrets: Secrets) -> bool:
    with contextlib.suppress(OSError), (top / name).open("rb") as file:
        data = b""
        while piece := file.read(2**20):
            data = data[-max(OVERLAP, secrets.overlap) :] + piece
            if by_content(data, ()) or secrets.find(data):
                return True
    return bool(by_name(Path(name)) or secrets.find(os.fsencode(name)))


def _looks_built(top: Path, name: str) -> bool:
    with contextlib.suppress(OSError), (top / name).open("rb") as file:
        return bool(_BUILT.search(name)) or file.read(8).startswith(_PROGRAM_STARTS)
    return False
