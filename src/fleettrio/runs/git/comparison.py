"""Describe what a commit changes."""

from __future__ import annotations

import contextlib
import os
import re
import shlex

import msgspec

from fleettrio._util.usertext import escaped
from fleettrio.runs.git.command import Git
from fleettrio.schema.runs import Changes

__all__ = ("Comparison", "compare")

_TEST = re.compile(
    r"(^|/)((?i:tests?|specs?)|__tests__|__snapshots__|testdata|e2e)/"
    r"|(^|/)(tests?[_.-]|conftest\.)[^/]*$|([_.-](tests?|spec)|Tests?|Spec)\.\w+$"
)


class Comparison(msgspec.Struct):
    """What a commit changes."""

    changes: Changes
    files: list[str]
    tests_changed: list[str]
    """The existing tests, and the files that the check names."""


def compare(git: Git, origin: str, commit: str, check: str, folder: str) -> Comparison:
    """Describe the changes from `origin`. `check` is a command line that runs in `folder`."""
    counts = [line.split("\t") for line in git("diff-tree", "--numstat", "-M", origin, commit).split("\n")]
    insertions, deletions = (sum(int(row[at]) for row in counts if row[0].isdigit()) for at in (0, 1))
    words = re.split(r"""[\s;&|<>()=:'"]+""", check)
    with contextlib.suppress(ValueError):
        words += shlex.split(check)
    named = {os.path.normpath(os.path.join(folder, word)) for word in words}
    changes = git.changes("diff-tree", origin, commit)
    tests = (one for one in changes if one.path in named or (one.status != "A" and _TEST.search(one.path)))
    return Comparison(
        Changes(len(counts) if changes else 0, insertions, deletions),
        [escaped(one.path) for one in changes],
        [escaped(one.path) for one in tests],
    )
