"""Describe what a commit changes."""

import msgspec

from fleettrio._util.usertext import escaped
from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git, lines
from fleettrio.schema.runs import Changes

LARGE_BYTES = 5 * 2**20
_MAX_LARGE = 100


class Comparison(msgspec.Struct):
    """The size and the files of a commit's changes."""

    changes: Changes = msgspec.field(default_factory=Changes)
    files: list[str] = []
    large: dict[str, int] = {}
    """The size of each large file that is new in the commit or its history, the largest first."""


def changed_files(git: Git, origin: str, commit: str) -> list[str]:
    return [escaped(one.path) for one in git.changes("diff-tree", origin, commit)] if origin != commit else []


def compare(git: Git, origin: str, commit: str) -> Comparison:
    if not (files := changed_files(git, origin, commit)):
        return Comparison()
    counts = [line.split("\t") for line in git("diff-tree", "--numstat", "-M", origin, commit).split("\n")]
    insertions, deletions = (sum(int(row[at]) for row in counts if row[0].isdigit()) for at in (0, 1))
    return Comparison(Changes(len(counts), insertions, deletions), files, _large(git, origin, commit))


def _large(git: Git, origin: str, commit: str) -> dict[str, int]:
    """A file that a later commit deletes counts too. An edit of a file that was large already does not."""
    commits = git("rev-list", commit, f"^{origin}", "--")
    changes = git.changes("diff-tree", "--stdin", "-c", "-r", "--no-commit-id", "--diff-filter=d", data=f"{commits}\n")
    changes = [one for one in changes if one.mode != SUBMODULE]
    blobs = lines({blob for one in changes for blob in (one.old, one.new)})
    found = (line.split() for line in git("cat-file", "--batch-check", data=blobs).splitlines())
    sizes = {row[0]: int(row[-1]) for row in found if row[-1].isdigit()}
    grown = (one for one in changes if sizes[one.new] - sizes.get(one.old, 0) >= LARGE_BYTES)
    largest = sorted(grown, key=lambda one: sizes[one.new], reverse=True)[:_MAX_LARGE]
    large: dict[str, int] = {}
    for one in largest:
        large.setdefault(escaped(one.path), sizes[one.new])
    return large
