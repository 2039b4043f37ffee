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

    messages: dict[str, set[str]]
    """The commits with a secret in their message, and the origins of those secrets."""
    files: dict[str, set[str]]
    """Likewise, the files with a secret in their contents or name."""
    included: set[str]
    """The included files, and their copies."""
    filters: dict[str, str]
    """The filter of each file whose contents it should have replaced."""

    @property
    def paths(self) -> set[str]:
        return {*self.files, *self.included, *self.filters}

    @property
    def has_secret(self) -> bool:
        return bool(self.messages or self.files or self.included) or any(map(may_encrypt, self.filters.values()))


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
    in_blobs = secrets.find_in_blobs([one.new for one in blobs], start)
    copies = set(included.values())
    suspects = [one for one in blobs if one.path in filters or one.new in in_blobs or one.new in copies]
    committed = git("ls-tree", "-r", start) if suspects else ""
    suspects = [one for one in suspects if one.new not in committed]

    in_files = {one.path: secrets.find(os.fsencode(one.path), start) for one in written}
    for one in suspects:
        in_files[one.path] |= in_blobs.get(one.new, set())
    in_messages = {commit: secrets.find(os.fsencode(text), start) for commit, text in messages.items()}
    return Leaks(
        {commit: secrets.origins_of(found) for commit, found in in_messages.items() if found},
        {path: secrets.origins_of(found) for path, found in in_files.items() if found},
        {one.path for one in suspects if one.new in copies} | names.intersection(included),
        {one.path: filters[one.path] for one in suspects if one.path in filters},
    )
