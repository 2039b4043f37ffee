"""Read, stage and delete the files of a checkout, in whatever state an agent has left them."""

import contextlib
import errno
import hashlib
import os
import shutil
import stat
from collections.abc import Iterable
from pathlib import Path

from fleettrio._util.files import remove_tree
from fleettrio.runs.git.command import Git, GitError, terminated


def mode_of(top: Path, name: str = "") -> int:
    """Return the mode of a path below `top`, or 0 if it is missing or lies beyond a symlink or `..`."""
    path = str(top)
    try:
        for part in name.split("/") if name else ():
            if part == ".." or not stat.S_ISDIR(os.lstat(path).st_mode):
                return 0
            path += f"/{part}"
        return os.lstat(path).st_mode
    except OSError:
        return 0


def is_too_long(path: Path) -> bool:
    """Return whether the system refuses this path for its length, so that it looks as if it were missing."""
    try:
        os.lstat(path)
    except OSError as error:
        return error.errno == errno.ENAMETOOLONG
    return False


def permit(path: Path) -> bool:
    """Give the owner the right to read a file or to use a folder, and return whether it can be read."""
    mode = mode_of(path)
    needed = stat.S_IRWXU if stat.S_ISDIR(mode) else stat.S_IRUSR
    if stat.S_ISLNK(mode):
        return True
    if mode & needed != needed:
        with contextlib.suppress(OSError):
            path.chmod(mode | needed)
    return os.access(path, os.R_OK)


def delete(path: Path) -> None:
    if stat.S_ISDIR(mode := mode_of(path)):
        remove_tree(path)
    elif mode:
        path.unlink()


def files_below(folder: Path) -> list[str]:
    """Return the relative paths of the files in a folder, which may be missing."""
    paths = (os.path.join(parent, name) for parent, _, names in os.walk(folder) for name in names)
    return sorted(os.path.relpath(path, folder) for path in paths)


def written_since(top: Path, since_ns: int) -> dict[str, int]:
    """Return the disk space of each regular file outside `.git` that has changed since then."""
    sizes = {}
    pending = [""] if stat.S_ISDIR(mode_of(top)) else []
    while pending:
        prefix = pending.pop()
        permit(top / prefix)
        with contextlib.suppress(OSError):
            for entry in list(os.scandir(top / prefix)):
                if entry.is_dir(follow_symlinks=False):
                    if entry.name != ".git":
                        pending.append(f"{prefix}{entry.name}/")
                    continue
                with contextlib.suppress(OSError):
                    status = entry.stat(follow_symlinks=False)
                    if stat.S_ISREG(status.st_mode) and status.st_ctime_ns >= since_ns:
                        sizes[prefix + entry.name] = status.st_blocks * 512
    return sizes


def with_scratch_index(git: Git) -> Git:
    """Return git with a copy of its index. `changed_files` updates one, which hides that a file was touched."""
    index = git.env["GIT_INDEX_FILE"]
    return git.using(GIT_INDEX_FILE=shutil.copy2(index, f"{index}.snapshot"))


def changed_files(git: Git) -> list[str]:
    """Return the files of the index whose contents or mode differ in the worktree."""
    return git.fields("diff", "--name-only", "--no-renames", "--ignore-submodules=all")


def digest(top: Path, name: str) -> str:
    """Return a value that changes with what git would store for a path."""
    mode = mode_of(top, name)
    if stat.S_ISLNK(mode):
        return f"link {os.readlink(top / name)}"
    if not stat.S_ISREG(mode) or not permit(top / name):
        return str(stat.S_IFMT(mode))
    with (top / name).open("rb") as file:
        return f"{mode & stat.S_IXUSR} {hashlib.file_digest(file, 'sha256').hexdigest()[:32]}"


def set_entries(git: Git, entries: Iterable[tuple[str, str, str]]) -> None:
    """Give paths of the index a mode and an object id, which precede each. Mode 0 removes a path."""
    if data := terminated(f"{mode} {name}\t{path}" for mode, name, path in entries):
        git("update-index", "-z", "--index-info", data=data)


def stage(git: Git, paths: Iterable[str]) -> set[str]:
    """Update the index from the worktree for these paths, and return those that cannot be stored."""
    paths = set(paths)
    files = {name for name in paths if stat.S_IFMT(mode_of(git.cwd, name)) in (stat.S_IFREG, stat.S_IFLNK)}
    if paths - files:
        git("update-index", "--force-remove", "-z", "--stdin", data=terminated(paths - files))
    readable = sorted(name for name in files if permit(git.cwd / name))
    too_long = {name for name in paths - files if is_too_long(git.cwd / name)}
    return files.difference(readable) | too_long | _add(git, readable)


def _add(git: Git, files: list[str]) -> set[str]:
    if not files:
        return set()
    try:
        errors = git.run("update-index", "--add", "--replace", "-z", "--stdin", data=terminated(files)).stderr
    except GitError:  # for example, a file lacks the encoding that its attributes declare
        if half := len(files) // 2:
            return _add(git, files[:half]) | _add(git, files[half:])
        if stat.S_ISREG(mode := mode_of(git.cwd, files[0])):
            blob = git("hash-object", "-w", "--no-filters", "--", files[0])
            set_entries(git, [(f"{mode:o}", blob, files[0])])
        return set(files)
    return {name for name in files if os.fsencode(f"Ignoring path {name}\n") in errors}
