"""Read a git worktree through a temporary repository, so that its own repository is neither written nor obeyed.

The temporary repository borrows the objects and has a copy of the index. Its configuration has only the settings that
decide what counts as a change, so attributes that name a filter or a diff driver select no program. The real
repository is used only for commands that read refs and settings, unless `write` is called.
"""

import contextlib
import os
import shutil
import stat
import subprocess
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, NamedTuple

from fleettrio._util.nofollow import open_folders, open_regular
from fleettrio._util.transfers import FileError
from fleettrio._util.usertext import escaped
from fleettrio.errors import FAILED
from fleettrio.git.safety import GIT_OPTIONS, OTHER_OWNER, git_environment, is_owner_refused, without_programs

SUBMODULE = "160000"
"""The mode of a submodule in an index or tree."""
UNSHALLOW, UNFILTER = "git fetch --unshallow", "git fetch --refetch --no-filter"
"""The commands that complete a shallow and a partial clone."""
_REGULAR = "100"
"""The start of the mode of a regular file."""
_LIMIT_S = 600
_OBJECTS_AT_ONCE = 500
_COPIED_SETTINGS = (
    *("core.attributesfile", "core.autocrlf", "core.checkstat", "core.eol", "core.excludesfile", "core.filemode"),
    *("core.ignorecase", "core.precomposeunicode", "core.sparsecheckout", "core.symlinks", "core.trustctime"),
)
_CONFIG = """\
[core]
repositoryFormatVersion = 0
bare = false
filemode = true
symlinks = true
ignorecase = false
splitIndex = false
"""
_SHA256_CONFIG = """\
[core]
repositoryFormatVersion = 1
[extensions]
objectFormat = sha256
"""
_NEED_OBJECTS = ("pack-objects", "index-pack", "rev-list", "diff-tree")
_HINT = "attach the files themselves instead"


class Change(NamedTuple):
    """One entry of a raw diff."""

    path: str
    status: str
    mode: str
    """The new mode."""
    old: str
    """The old blob. Like `new`, it is empty unless that version is a regular file."""
    new: str
    undo: str
    """The input for `update-index -z --index-info` that restores the old version."""


class ScratchRepository:
    """A temporary repository below `folder` for the worktree `tree`. Methods block, and raise `FileError` or `OSError`.

    With `confined`, the worktree's owner may read less than this process. Objects from elsewhere are then refused, and
    git's errors are not quoted, because they can contain lines of any file that a symlink names.
    """

    def __init__(self, tree: Path, folder: Path, *, confined: bool) -> None:
        self.tree = tree
        self.folder = folder
        self.is_confined = confined
        self.is_shallow = self.is_partial = False
        description = self.query("rev-parse", "--show-object-format", "--absolute-git-dir")
        self.object_format, _, path = description.partition("\n")
        self.git_dir = git_dir = Path(path)
        if os.path.lexists(git_dir / "commondir"):  # as in a linked worktree
            path = self.query("rev-parse", "--git-common-dir")
        self.common_dir = common = (tree / path).resolve()
        entries = (entry.partition("\n") for entry in self.query("config", "-z", "--list").split("\0"))
        self.settings = {key: value if has_value else "true" for key, has_value, value in entries}
        self.is_partial = any(key.endswith((".promisor", ".partialclone")) for key in self.settings)
        self.head = self.query("rev-parse", "-q", "--verify", "HEAD", empty_on=(1,))
        """Empty before the first commit."""
        if not self.head:
            self.query("symbolic-ref", "HEAD")  # fails if the branch is damaged and not just new
        if confined and not self._owns_objects(common):
            text = f"the repository of {tree} uses objects from another place"
            raise FileError(text, reason="foreign-objects", hint="run `fleettrio send --attach-git` in a shell")

        self.scratch = scratch = Path(tempfile.mkdtemp(dir=folder))
        copied = (f"{key}={self.settings[key]}" for key in _COPIED_SETTINGS if key in self.settings)
        self._options = [f"--git-dir={scratch}", "--work-tree=.", *(part for one in copied for part in ("-c", one))]
        _create_git_dir(scratch, self.object_format)
        (scratch / "objects/info/borrowed").symlink_to(common / "objects")  # an alternate's path needs quoting
        (scratch / "objects/info/alternates").write_text("info/borrowed\n")
        (scratch / "info").symlink_to(common / "info")
        self.is_shallow = (common / "shallow").is_file()
        if self.is_shallow:
            shutil.copy(common / "shallow", scratch)
        for file in (git_dir / "index", *git_dir.glob("sharedindex.*")):
            if file.is_file():
                shutil.copy2(file, scratch)  # git compares the index's time with those of its entries

    @property
    def gaps(self) -> str:
        """A suffix for an error that says what this kind of clone lacks, and how to get it. Empty for a full clone."""
        shallow = f"; it is a shallow clone, and `{UNSHALLOW}` there gets the older commits"
        partial = f"; it is a partial clone, and `{UNFILTER}` there gets the missing files"
        return (shallow if self.is_shallow else "") + (partial if self.is_partial else "")

    def is_worktree_of(self, folder: Path) -> bool:
        """Return whether git, when the user runs it in `folder`, takes `tree` for its worktree."""
        env = git_environment(str(self.tree), user_config=True)
        env["GIT_CEILING_DIRECTORIES"] += os.pathsep + os.environ.get("GIT_CEILING_DIRECTORIES", "")
        env["GIT_DISCOVERY_ACROSS_FILESYSTEM"] = os.environ.get("GIT_DISCOVERY_ACROSS_FILESYSTEM", "0")
        top = self._run(("-C", str(folder)), ("rev-parse", "--show-toplevel"), env, empty_on=(128,))
        return os.path.isdir(top) and self.tree.samefile(top)

    def query(self, *command: str, empty_on: tuple[int, ...] = ()) -> str:
        """Run a command that reads no worktree file in the real repository, and return its output.

        The exit codes in `empty_on` give an empty result instead of an error.
        """
        return self._run((), command, git_environment(str(self.tree), user_config=True), empty_on=empty_on)

    def write(self, *command: str, given: IO[bytes] | None = None) -> str:
        """Run a command that adds objects or refs to the real repository, and reads no worktree file."""
        env = without_programs(git_environment(str(self.tree), user_config=True), self.settings)
        return self._run((), command, env, given=given)

    def fetch(self, objects: Iterable[str]) -> None:
        """Have a partial clone get `objects` from its remote, or fail.

        Unlike all other methods, this uses the network, with the user's own settings and credentials. Call it only for
        a command that the operator has given in this clone.
        """
        env = without_programs(os.environ, self.settings)
        data = "".join(f"{name}\n" for name in objects)
        # Packing asks for all missing objects in one request, and knows which remotes have promised them.
        command = ("pack-objects", "-q", "--stdout", "--window=0")
        with open(os.devnull, "wb") as discarded:
            self._run((f"--git-dir={self.git_dir}",), command, env, data=data, output=discarded)

    def git(
        self,
        *command: str,
        data: str = "",
        env: Mapping[str, str] | None = None,
        output: IO[bytes] | None = None,
        empty_on: tuple[int, ...] = (),
    ) -> str:
        """Run a command in the temporary repository with `data` as its input, and return its output."""
        env = {**git_environment(str(self.tree)), **(env or {})}
        return self._run(self._options, command, env, data=data, output=output, empty_on=empty_on)

    def git_paths(self, *command: str, paths: Iterable[str]) -> list[str]:
        """Run a command that takes `-z --stdin` on `paths`, and return the fields of its output."""
        data = "".join(f"{path}\0" for path in paths)
        return self.git(*command, "-z", "--stdin", data=data).split("\0")[:-1] if data else []

    def diff(self, command: str, *arguments: str, data: str = "") -> list[Change]:
        """Run one of git's low-level diff commands. For a merge, the old version is that of the first parent."""
        fields = self.git(command, "--raw", "-z", *arguments, data=data).split("\0")[:-1]
        changes = []
        for entry, path in zip(fields[::2], fields[1::2], strict=True):
            *versions, status = entry.lstrip(":").split()
            modes, blobs = versions[: len(versions) // 2], versions[len(versions) // 2 :]
            old, new = (blobs[side] if modes[side].startswith(_REGULAR) else "" for side in (0, -1))
            changes.append(Change(path, status, modes[-1], old, new, f"{modes[0]} {blobs[0]}\t{path}\0"))
        return changes

    def commits(self, base: str) -> list[str]:
        """Return the commits that HEAD has and `base` lacks. `base` may be empty."""
        return self.git("rev-list", self.head, *([f"^{base}"] if base else [])).split() if self.head else []

    def commit_changes(self, commits: Iterable[str]) -> list[Change]:
        """Return the changes that each commit makes. Those of a merge are the files that differ from all parents."""
        options = ("--stdin", "-r", "-c", "--root", "--no-commit-id")
        return self.diff("diff-tree", *options, data="".join(f"{commit}\n" for commit in commits))

    def staged(self, paths: Collection[str]) -> dict[str, str]:
        """Map those of `paths` that are regular files in the index to their blobs."""
        if not paths:
            return {}
        entries = (entry.split("\t", 1) for entry in self.git("ls-files", "-z", "--stage").split("\0")[:-1])
        return {path: entry.split()[1] for entry, path in entries if path in paths and entry.startswith(_REGULAR)}

    def read(self, objects: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        """Yield the id and the contents of each object, except those that a partial clone lacks."""
        wanted = sorted(set(objects))
        for start in range(0, len(wanted), _OBJECTS_AT_ONCE):
            with tempfile.TemporaryFile(dir=self.scratch) as file:
                self.git("cat-file", "--batch", data="\n".join(wanted[start : start + _OBJECTS_AT_ONCE]), output=file)
                file.seek(0)
                while header := file.readline().decode().split():
                    if header[1] != "missing":
                        yield header[0], file.read(int(header[2]))
                        file.readline()

    def changes(self, *, by_folder: bool = False) -> tuple[list[Change], list[str]]:
        """Return how the files differ from the index, and the untracked, unignored paths.

        With `by_folder`, an untracked folder stands for its files. git starts no second git in a submodule, where the
        submodule's configuration would apply.
        """
        self.git("update-index", "-q", "--ignore-submodules", "--unmerged", "--refresh")
        changed = self.diff("diff-files", "-0", "--ignore-submodules=dirty")
        options = ("--directory", "--no-empty-directory") if by_folder else ()
        return changed, self.git("ls-files", "-z", "--others", "--exclude-standard", *options).split("\0")[:-1]

    def add(self, paths: Sequence[str]) -> None:
        """Add files and symlinks to the index."""
        if not paths:
            return
        options = self._options
        if self.is_confined:  # git would follow a symlink that replaces a file after it was listed
            _copy_files(self.tree, paths, self.scratch / "files")
            options = [*options, "-C", str(self.scratch / "files")]
        command = ("update-index", "--add", "--replace", "-z", "--stdin")
        self._run(options, command, git_environment(str(self.tree)), data="".join(f"{path}\0" for path in paths))

    def write_patch(self, old: str, new: str, output: IO[bytes], *, binary: bool = True) -> None:
        """Write the diff of two trees, from git's objects alone. Without `binary`, it is only for reading."""
        # Given an index, git reads an unchanged worktree file in place of its blob, although a filter made them differ.
        env = {"GIT_INDEX_FILE": str(self.scratch / "no-index")}
        options = ("--binary", "--full-index") if binary else ()
        self.git("diff-tree", "-p", *options, "-M", old, new, env=env, output=output)

    def _owns_objects(self, common: Path) -> bool:
        """Return whether the git directory belongs to the worktree, and holds all of its objects itself."""
        git_dir, objects = self.git_dir, common / "objects"
        if git_dir == common:  # a submodule's git directory is elsewhere, and names its worktree
            is_own = self.tree in (git_dir.parent, (git_dir / self.settings.get("core.worktree", "")).resolve())
        else:
            named = git_dir / os.fsdecode((git_dir / "gitdir").read_bytes()).removesuffix("\n")
            is_own = git_dir.parent.parent == common and named.resolve() == self.tree / ".git"
        has_links = any(path.is_symlink() for path in (objects, *objects.rglob("*")))
        return is_own and not has_links and not (objects / "info/alternates").exists()

    def _run(
        self,
        options: Iterable[str],
        command: tuple[str, ...],
        env: Mapping[str, str],
        *,
        data: str = "",
        given: IO[bytes] | None = None,
        output: IO[bytes] | None = None,
        empty_on: tuple[int, ...] = (),
    ) -> str:
        failed = f"git {command[0]} failed in {self.tree}"
        try:
            result = subprocess.run(
                ["git", "-C", self.tree, *options, *GIT_OPTIONS, *command],
                input=None if given else os.fsencode(data),
                stdin=given,
                stdout=output or subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=env,
                timeout=_LIMIT_S,
                check=False,
            )
        except FileNotFoundError:
            raise _failure("cannot run git: it is not on the PATH", f"install git, or {_HINT}") from None
        except subprocess.TimeoutExpired:
            raise _failure(f"{failed}: it took more than {_LIMIT_S} s", _HINT) from None
        if result.returncode == 0:
            return os.fsdecode(result.stdout or b"").removesuffix("\n")
        if result.returncode in empty_on:
            return ""
        if is_owner_refused(result.returncode, result.stderr):
            raise _failure(f"{failed}: {OTHER_OWNER}", f"do that, or {_HINT}")
        gaps = self.gaps if command[0] in _NEED_OBJECTS else ""
        if self.is_confined:
            raise _failure(failed + gaps, f"run `fleettrio send --attach-git` in a shell to see why, or {_HINT}")
        errors = [line for line in os.fsdecode(result.stderr).splitlines() if not line.startswith("warning:")]
        cause = escaped(errors[0].removeprefix("fatal: ").removeprefix("error: ")) if errors else "it was killed"
        raise _failure(f"{failed}: {cause}{gaps}", f"correct that, or {_HINT}")


def _create_git_dir(folder: Path, object_format: str) -> None:
    """Write an empty repository. `git init` would describe the folder's file system, and not the worktree's."""
    for name in ("objects/info", "objects/pack", "refs"):
        (folder / name).mkdir(parents=True)
    (folder / "HEAD").write_text("ref: refs/heads/main\n")
    (folder / "config").write_text(_CONFIG + (_SHA256_CONFIG if object_format == "sha256" else ""))


def _copy_files(tree: Path, paths: Iterable[str], into: Path) -> None:
    """Copy files and symlinks to the new folder `into`, without following a symlink on either side."""
    into.mkdir()
    links = {}
    for path in paths:
        *folders, name = parts = path.split("/")
        if {"", ".", ".."}.intersection(parts):
            raise _failure(f"the git index of {tree} has the invalid path {path!r}", "rebuild it with `git reset`")
        (into / path).parent.mkdir(parents=True, exist_ok=True)
        with contextlib.ExitStack() as opened:
            folder = open_folders("/", [*tree.parts[1:], *folders], opened)[-1]
            mode = os.lstat(name, dir_fd=folder).st_mode
            if stat.S_ISLNK(mode):
                links[into / path] = os.readlink(name, dir_fd=folder)
                continue
            with (
                open(open_regular(name, folder, opened), "rb", closefd=False) as file,
                (into / path).open("xb") as copy,
            ):
                shutil.copyfileobj(file, copy)
        (into / path).chmod(0o600 | mode & stat.S_IXUSR)
    for link, target in links.items():
        link.symlink_to(target)


def _failure(message: str, hint: str) -> FileError:
    return FileError(message, reason="git-failed", hint=hint, exit_code=FAILED)
