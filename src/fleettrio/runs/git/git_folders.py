"""Read a git directory that an agent may have damaged or configured in any way. git itself never runs in it."""

import os
import re
import stat
from pathlib import Path

from fleettrio._util.files import read_regular
from fleettrio.runs.git.worktree_files import files_below, mode_of

ID = r"(?:[0-9a-f]{64}|[0-9a-f]{40})\b"


def text_of(path: Path) -> str:
    try:
        return os.fsdecode(read_regular(path, 2**24)).replace("\0", "").strip()
    except OSError:
        return ""


def refs_of(folder: Path) -> dict[str, str]:
    refs = {name: tip for tip, name in re.findall(rf"(?m)^({ID}) (.+)", text_of(folder / "packed-refs"))}
    return refs | {f"refs/{name}": text_of(folder / "refs" / name) for name in files_below(folder / "refs")}


def head_of(folder: Path, refs: dict[str, str]) -> str:
    """Return the id at `HEAD`, or "" if it has none."""
    head = text_of(folder / "HEAD")
    head = refs.get(head.removeprefix("ref: "), head)
    return head if re.fullmatch(ID, head) else ""


def logged(log: Path) -> list[tuple[str, str]]:
    """Return the new commit and the message of each entry of a reflog."""
    return re.findall(rf"(?m)^{ID} ({ID})[^\t\n]*\t?(.*)", text_of(log))


def git_folder(top: Path) -> Path:
    """Return the git directory of a worktree, to which its `.git` may be only a pointer."""
    pointer = text_of(top / ".git")
    return Path(os.path.realpath(top / (pointer.removeprefix("gitdir: ") or ".git")))


def linked_worktrees(top: Path) -> dict[str, Path]:
    """Map the folders that `git worktree add` has created, relative to the checkout, to their git directories.

    A folder must point back to its record, which otherwise could name any folder of the host.
    """
    if not stat.S_ISDIR(mode_of(top, ".git/worktrees")):
        return {}
    top = top.resolve()
    found = {}
    for record in sorted((top / ".git/worktrees").glob("*")):
        folder = Path(os.path.realpath(record / text_of(record / "gitdir"))).parent
        if git_folder(folder) == record and not top.is_relative_to(folder):
            found[os.path.relpath(folder, top)] = record
    return found
