"""Describe the omissions from git work, and list them in an attachment for its recipient.

The attachment is plain text, so that a host of any release can show it. It has a line `REASON: explanation` for each
kind, followed by the paths, each indented by two spaces. A reader takes only the reason codes and the paths from it.
"""

import re
from collections.abc import Collection, Mapping
from pathlib import Path

from fleettrio._util.phrases import name_list
from fleettrio._util.usertext import escaped

Omitted = Mapping[str, Collection[str]]
"""The paths for each reason code."""

_OTHER = "other"
_TEXTS = {
    "lfs": "the contents of Git LFS files (unless the sender pushes them, a merge, checkout or apply fails halfway)",
    "submodule": "changes inside submodules",
    "nested-repository": "nested repositories",
    "stored-form": "the unfiltered contents of files that need a git filter, such as git-crypt with its key",
    "unstaged-filter": "unstaged changes, if any, to files that need a git filter (the sender can stage them)",
    "plaintext": "new files that may be the plaintext of a moved, encrypted file (the sender can commit them)",
    "secret": "likely secrets, such as credentials and untracked hidden files (sending them needs the user's consent)",
    "unstaged-secret": "unstaged likely secrets and untracked hidden files (with consent, the sender can stage them)",
    "untracked": "untracked files in a home folder, or hidden from `git status` (the sender can stage them)",
    "outside": "untracked files outside the sender's working directory (the sender can stage them)",
    "own-files": "fleettrio's own files",
    _OTHER: "other files",
}
_MAX_BYTES = 16 * 1024 * 1024


def write_omissions(omitted: Omitted, path: Path) -> None:
    lines = ["The git work in this message omits the following. Read this before you fetch, merge or apply it."]
    for reason, paths in omitted.items():
        lines += ["", f"{reason}: {_TEXTS[reason]}", *(f"  {escaped(name)}" for name in sorted(paths))]
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")


def read_omissions(path: Path) -> dict[str, list[str]]:
    """Read a file that any sender may have written. An unknown reason becomes `other`."""
    with path.open("rb") as file:
        text, is_cut = file.read(_MAX_BYTES).decode(errors="replace"), bool(file.read(1))
    omitted: dict[str, list[str]] = {}
    for reason, lines in re.findall(r"^([a-z-]+): .*\n((?:  .*\n)+)", text, re.MULTILINE):
        names = (escaped(line[2:]) for line in lines.split("\n")[:-1])
        omitted.setdefault(reason if reason in _TEXTS else _OTHER, []).extend(names)
    if is_cut or not omitted:
        omitted.setdefault(_OTHER, []).append(f"(see {path.name})")
    return omitted


def describe(omitted: Omitted) -> list[str]:
    """Return one phrase for each reason."""
    return [f"omits {_TEXTS[reason]}: {name_list(paths)}" for reason, paths in omitted.items()]
