"""Find what no result may have in new commits: secrets, included files, and contents that a filter should replace."""

import os
import re
import stat
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from fleettrio.git.likely_secrets import may_encrypt
from fleettrio.git.scratch_repository import SUBMODULE
from fleettrio.runs.git.command import Git, lines, terminated
from fleettrio.runs.git.secrets import Secrets

_NEEDED_FILTER = re.compile(r"lfs|(git-?)?age\w*|.*(crypt|gpg|secret|sops|vault).*")


class Leaks(NamedTuple):
    """What some commits must not have."""

    messages: list[str]
    """The commits with a secret in their message."""
    paths: set[str]
    """The included files, and the files with a secret in their contents or name."""
    filters: dict[str, str]
    """The filter of each file whose contents it should have replaced."""

    @property
    def has_secret(self) -> bool:
        return bool(self.messages or self.paths) or any(map(may_encrypt, self.filters.values()))


def find_leaks(
    indexes: tuple[Git, Git], span: Sequence[str], start: str, included: Mapping[str, str], secrets: Secrets
) -> Leaks:
    """Search the commits that the arguments `span` of `rev-list` select, except for what the tree `start` has.

    `indexes` have the attributes from before and after those commits. `included` has blob ids by path.
    """
    git = indexes[0]
    fields = git("rev-list", "--format=%x00%B%x00", *span, "--").split("\0")
    messages = {header.split()[-1]: text for header, text in zip(fields[::2], fields[1::2], strict=False)}
    changes = git.changes("diff-tree", "--stdin", "-c", "--root", "--no-commit-id", data=lines(messages))
    written = [one for one in changes if one.status != "D"]
    names = {one.path for one in written if stat.S_ISREG(int(one.mode, 8))}
    filters: dict[str, str] = {}
    has_new_attributes = any(one.path.endswith(".gitattributes") for one in changes)
    for index in indexes[: 1 + has_new_attributes] if names else ():
        found = index.fields("check-attr", "--cached", "--stdin", "filter", data=terminated(names))
        filters |= (pair for pair in zip(found[::3], found[2::3], strict=True) if _NEEDED_FILTER.fullmatch(pair[1]))
    blobs = [one for one in written if one.mode != SUBMODULE and int(one.new, 16)]
    private = secrets.blobs_with([one.new for one in blobs], start).union(included.values())
    suspects = [one for one in blobs if one.path in filters or one.new in private]
    committed = git("ls-tree", "-r", start) if suspects else ""
    suspects = [one for one in suspects if one.new not in committed]
    paths = {one.path for one in suspects if one.new in private} | names.intersection(included)
    paths.update(one.path for one in written if secrets.find(os.fsencode(one.path), start))
    return Leaks(
        [commit for commit, text in messages.items() if secrets.find(os.fsencode(text), start)],
        paths,
        {one.path: filters[one.path] for one in suspects if one.path in filters},
    )
