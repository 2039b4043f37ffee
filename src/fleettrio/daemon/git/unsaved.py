"""Find the work that exists only in a linked worktree, and would be lost with it.

`git status` cannot be used for this. Settings and index flags hide changes from it, and it runs the filters that the
worktree's attributes select, and a second git in each submodule. Here git only lists the index, trees and refs of an
explicitly named git directory, and the files are compared with those lists directly. Anything unfamiliar is work.

A file is unchanged if its size and timestamps are those that git recorded, or if its bytes are the committed ones. A
file that git converts on checkout (Git LFS, line endings) can pass only the first test.
"""

import hashlib
import os
import re
import stat
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path

import msgspec
import trio

from fleettrio._util.files import is_file, is_folder
from fleettrio.daemon.git.command import GitError, run_git
from fleettrio.daemon.git.files import FingerprintError, read_regular_file

CHANGED, IGNORED, _NESTED = "uncommitted changes", "ignored files", "nested repositories"
_SUBMODULE = "160000"
_ENTRY = re.compile(
    r"(\w) (\d+) (\w+) (\d)\t([^\0]+)\0\s+ctime: (\d+):(\d+)\s+mtime: (\d+):(\d+)\s[^\0]*?size: (\d+)\s+flags: \w+\n"
)
"""An entry in the output of `git ls-files -z -t --stage --debug`."""
_DISPOSABLE = re.compile(
    r"HEAD|(ORIG|FETCH|REBASE)_HEAD|AUTO_MERGE|MERGE_RR|(COMMIT|TAG)_EDITMSG|index|sharedindex\.\w+|fsmonitor--daemon.*"
    r"|config\.worktree|info|logs|refs|reftable|modules"
)
"""Files in any git directory that hold no work, or whose commits are checked. A merge or rebase adds other files."""
_OF_WORKTREE = frozenset({"commondir", "gitdir"})
_OF_SUBMODULE = frozenset({"branches", "config", "description", "hooks", "lfs", "objects", "packed-refs", "shallow"})
_PRIVATE_REFS = ("refs/worktree", "refs/bisect", "refs/rewritten")
_NS = 1_000_000_000


class Checkout(msgspec.Struct, frozen=True):
    """A folder and its git directory. git is given both, so it never follows a `.git` file."""

    tree: Path
    git_dir: Path

    async def git(self, *command: str, lines: tuple[str, ...] = (), codes: tuple[int, ...] = (0,)) -> str:
        """Run a git command with `lines` as its input, and return its output. Raises `GitError`."""
        data = "".join(f"{line}\n" for line in lines).encode()
        result = await run_git(str(self.tree), *command, git_dir=str(self.git_dir), data=data, codes=codes)
        return os.fsdecode(result.stdout)


class _Entry(msgspec.Struct, frozen=True):
    mode: str
    blob: str
    is_sparse: bool
    recorded: tuple[int, int, int]
    """The file's ctime, mtime and size when git last saw it with this content."""


def read_link(file: Path, prefix: str = "") -> Path | None:
    """Return the real path that one of git's link files names, or None if it cannot be read. Blocks briefly."""
    try:
        target = os.fsdecode(read_regular_file(str(file))).removeprefix(prefix).removesuffix("\n")
        return Path(os.path.realpath(file.parent / target))
    except OSError, ValueError, FingerprintError:
        return None


def linked_git_dir(tree: Path) -> Path | None:
    """Return the git directory of the linked worktree `tree`, or None unless all links agree. Blocks briefly."""
    tree = Path(os.path.realpath(tree))
    git_dir = read_link(tree / ".git", "gitdir: ")
    if git_dir is None or git_dir.is_relative_to(tree) or git_dir.parent.name != "worktrees":
        return None
    links = read_link(git_dir / "gitdir"), read_link(git_dir / "commondir")
    return git_dir if links == (tree / ".git", git_dir.parent.parent) else None


async def unsaved_work(worktree: Checkout) -> dict[str, list[str]]:
    """Map each kind of work that exists only in `worktree` to its names. Raises `GitError` or `OSError`.

    The commits in the worktree's HEAD and reflog are left to the caller.
    """
    found: dict[str, list[str]] = defaultdict(list)
    await _check_files(worktree, "", found)
    found["unfinished git operations or other git data"] = _unfamiliar(worktree.git_dir, _OF_WORKTREE)
    found["refs of its own"] = (await worktree.git("for-each-ref", "--format=%(refname)", *_PRIVATE_REFS)).split()
    for git_dir in _submodule_git_dirs(worktree.git_dir):
        name = git_dir.relative_to(worktree.git_dir)
        if await _has_local_work(git_dir, worktree.git_dir.parent.parent / name):
            found["unpushed work in submodules"].append(str(name.relative_to("modules")))
    return {kind: sorted(set(names)) for kind, names in found.items() if names}


async def _check_files(checkout: Checkout, prefix: str, found: dict[str, list[str]]) -> None:
    """Compare HEAD, the index and the files of `checkout`, and those of its submodules."""
    index, staged = await _read_index(checkout)
    changed, untracked = await trio.to_thread.run_sync(_compare, checkout, index, abandon_on_cancel=True)
    found[CHANGED] += (prefix + name for name in (*staged, *changed))
    if untracked:
        listed = await checkout.git("ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
        ignored = set(listed.split("\0"))
        for name in untracked:
            is_nested = name.endswith(".git/") or _is_repository(checkout.tree / name)
            found[_NESTED if is_nested else IGNORED if name in ignored else CHANGED].append(prefix + name)
    for name, entry in index.items():
        folder = checkout.tree / name
        if entry.mode != _SUBMODULE or name in changed or not _has_files(folder):
            continue
        git_dir = read_link(folder / ".git", "gitdir: ")
        if git_dir is None or not git_dir.is_relative_to(checkout.git_dir / "modules"):
            found[_NESTED if _is_repository(folder) else CHANGED].append(f"{prefix}{name}/")
            continue
        submodule = Checkout(folder, git_dir)
        if (await submodule.git("rev-parse", "--verify", "HEAD")).strip() != entry.blob:
            found[CHANGED].append(prefix + name)
        await _check_files(submodule, f"{prefix}{name}/", found)


async def _read_index(checkout: Checkout) -> tuple[dict[str, _Entry], set[str]]:
    """Return the index, and the paths at which it differs from HEAD."""
    listed = await checkout.git("ls-files", "-z", "-t", "--stage", "--debug")
    committed = await checkout.git("ls-tree", "-r", "-z", "--full-tree", "HEAD")

    def parse() -> tuple[dict[str, _Entry], set[str]]:
        entries = _ENTRY.findall(listed)
        if len(entries) != listed.count("\0"):
            raise GitError("git ls-files printed an unknown format")
        index, staged = {}, set()
        for tag, mode, blob, stage, name, *numbers in entries:
            ctime, ctime_ns, mtime, mtime_ns, size = map(int, numbers)
            index[name] = _Entry(mode, blob, tag == "S", (ctime * _NS + ctime_ns, mtime * _NS + mtime_ns, size))
            staged.add((mode, blob, stage, name))
        head = {(mode, blob, "0", name) for mode, blob, name in re.findall(r"(\d+) \w+ (\w+)\t([^\0]+)\0", committed)}
        return index, {name for *_, name in staged ^ head}

    return await trio.to_thread.run_sync(parse, abandon_on_cancel=True)


def _compare(checkout: Checkout, index: Mapping[str, _Entry]) -> tuple[set[str], list[str]]:
    """Return the tracked paths that are changed or missing, and the untracked ones. No symlink is followed."""
    folders = {name[: slash.end()] for name in index for slash in re.finditer("/", name)}
    indexed_at = (checkout.git_dir / "index").stat().st_mtime_ns if index else 0
    changed = {name for name, entry in index.items() if not entry.is_sparse}
    untracked, pending = [], [""]
    while pending:
        folder = pending.pop()
        for child in os.listdir(checkout.tree / folder):
            name, path = folder + child, f"{checkout.tree}/{folder}{child}"
            info = os.lstat(path)
            if name in index:
                (changed.discard if _is_unchanged(path, info, index[name], indexed_at) else changed.add)(name)
            elif not stat.S_ISDIR(info.st_mode):
                untracked += [name] if name != ".git" else []
            elif f"{name}/" in folders:
                pending.append(f"{name}/")
            elif _has_files(Path(path)):
                untracked.append(f"{name}/")
    return changed, untracked


def _is_unchanged(path: str, info: os.stat_result, entry: _Entry, indexed_at: int) -> bool:
    if entry.mode == _SUBMODULE:
        return stat.S_ISDIR(info.st_mode)
    is_link, is_executable = stat.S_ISLNK(info.st_mode), bool(info.st_mode & stat.S_IXUSR)
    if not (is_link or stat.S_ISREG(info.st_mode)) or (not is_link and is_executable != (entry.mode == "100755")):
        return False
    # A file that is as new as the index may have been written again within one tick of the clock.
    if (info.st_ctime_ns, info.st_mtime_ns, info.st_size % 2**32) == entry.recorded and info.st_mtime_ns < indexed_at:
        return True
    digest = hashlib.new("sha1" if len(entry.blob) == 40 else "sha256", b"blob %d\0" % info.st_size)
    if is_link:
        digest.update(os.fsencode(os.readlink(path)))
    else:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            hashlib.file_digest(file, lambda: digest)
    return digest.hexdigest() == entry.blob and is_link == (entry.mode == "120000")


def _is_repository(folder: Path) -> bool:
    return os.path.lexists(folder / ".git")


def _has_files(folder: Path) -> bool:
    """Return whether there is anything but empty folders below `folder`, which need not exist."""
    if not os.path.lexists(folder):
        return False
    return any(child.is_symlink() or not child.is_dir() or _has_files(child) for child in folder.iterdir())


def _unfamiliar(git_dir: Path, familiar: frozenset[str]) -> list[str]:
    return [name for name in os.listdir(git_dir) if name not in familiar and not _DISPOSABLE.fullmatch(name)]


def _submodule_git_dirs(git_dir: Path) -> Iterator[Path]:
    """Yield the git directories below `git_dir`, including those of submodules that are no longer checked out."""
    pending = [git_dir / "modules"]
    while pending:
        folder = pending.pop()
        if folder.is_symlink() or is_file(folder):
            raise GitError("a submodule's git directory is damaged")
        if is_file(folder / "HEAD"):
            yield folder
            pending.append(folder / "modules")
        elif is_folder(folder):
            pending += folder.iterdir()


async def _has_local_work(git_dir: Path, in_main: Path) -> bool:
    """Return whether a submodule has commits, stashes or tags that its remotes and the main checkout's copy lack."""
    # A clone packs its tags, so a loose one was added later.
    if _unfamiliar(git_dir, _OF_SUBMODULE) or _has_files(git_dir / "refs" / "tags"):
        return True
    elsewhere = []
    if (in_main / "HEAD").is_file():
        elsewhere += (await Checkout(in_main, in_main).git("rev-parse", "--all", "HEAD")).split()
    if (git_dir / "shallow").is_file():  # these commits were fetched
        elsewhere += (git_dir / "shallow").read_text("ascii", "replace").split()
    query = ("rev-list", "--max-count=1", "--ignore-missing", "--all", "--reflog", "--stdin", "--not", "--remotes")
    return bool(await Checkout(git_dir, git_dir).git(*query, lines=tuple(f"^{commit}" for commit in elsewhere)))
