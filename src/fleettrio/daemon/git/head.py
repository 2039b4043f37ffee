"""Reading HEAD from a repository's files, which is much faster than running git.

Only the usual layout is understood: a complete history, and a HEAD that is detached or names a loose or packed branch.
The result is a claim, not an answer. `git.repository` relies on it only after git has confirmed an equal one.
"""

import hashlib
import os
import stat

import msgspec

from fleettrio.daemon.git.files import FingerprintError, read_regular_file
from fleettrio.wire.causal import is_object_id
from fleettrio.wire.tree_paths import is_tree_path


class Head(msgspec.Struct, frozen=True):
    """A worktree's HEAD according to its files."""

    git_dir: str
    commit: str
    ref: str
    """The branch's full name, or `HEAD` if it is detached."""
    config: bytes
    """The SHA-256 of the repository's configuration."""
    places: tuple[tuple[str, int, int, int], ...]
    """Path, inode, owner and mode of the repository's parts. With `config`, they decide whether git accepts it."""


def read_head(tree: str) -> Head | None:
    """Read the HEAD of the worktree `tree`, or return None if only git can tell. Blocks on disk I/O."""
    try:
        own = link = f"{tree}/.git"
        if stat.S_ISREG(os.lstat(link).st_mode):  # a linked worktree or a submodule
            own = os.path.join(tree, _line(link).removeprefix("gitdir: "))
        common = os.path.join(own, _line(f"{own}/commondir")) if os.path.lexists(f"{own}/commondir") else own
        if os.path.lexists(f"{common}/shallow"):
            return None
        commit, ref = _line(f"{own}/HEAD"), "HEAD"
        if commit.startswith("ref: refs/heads/") and is_tree_path(ref := commit.removeprefix("ref: ")):
            commit = _resolve(common, ref)
        if not is_object_id(commit):
            return None
        parts = {path: os.stat(path) for path in (tree, link, own, common, f"{common}/objects")}
        places = tuple((path, info.st_ino, info.st_uid, info.st_mode) for path, info in parts.items())
        return Head(own, commit, ref, hashlib.sha256(read_regular_file(f"{common}/config")).digest(), places)
    except OSError, ValueError, FingerprintError:
        return None


def _resolve(common: str, ref: str) -> str:
    """Return the value of `ref`, or "". The loose file comes first, because git packs a ref before it deletes that."""
    try:
        return _line(f"{common}/{ref}")
    except FileNotFoundError:
        packed = read_regular_file(f"{common}/packed-refs")
    end = packed.find(b" %s\n" % os.fsencode(ref))
    return packed[packed.rfind(b"\n", 0, end) + 1 : end].decode() if end > 0 else ""


def _line(path: str) -> str:
    return read_regular_file(path).decode().removesuffix("\n")
