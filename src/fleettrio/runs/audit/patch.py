"""Show those changes of a commit that weaken its check."""

import io
import re
from collections.abc import Iterable, Mapping

from fleettrio._util.usertext import escaped
from fleettrio.runs.audit.outline import normal
from fleettrio.runs.git.command import Git

_LIMIT = 16 * 1024
_CUT = "[cut: `git diff` shows the rest]\n"


def excerpt(git: Git, origin: str, commit: str, evidence: Mapping[str, set[str]]) -> str:
    """Return the hunks of each file that have one of its lines or words of evidence, or all if none has."""
    shown = b""
    for path, marks in evidence.items():
        output = io.BytesIO()
        whole = git.copy("diff-tree", "-p", "-U1", origin, commit, "--", path, into=output, limit=32 * _LIMIT)
        header, *hunks = re.split(r"(?m)^(?=@@ )", output.getvalue().decode(errors="replace"))
        text = header + "".join([hunk for hunk in hunks if _shows(hunk, marks)] or hunks)
        text = _printable(text)
        shown += (text if whole else f"{text}\n{_CUT}").encode()
        if len(shown) > _LIMIT:
            break
    return _bounded(shown)


def as_patch(hunks: Iterable[tuple[str, Iterable[str]]]) -> str:
    """Return a patch without context. Each hunk is a path, and lines that start with `-` or `+`."""
    text = ""
    last_path = None
    for path, lines in hunks:
        if path != last_path:
            text += f"diff --git a/{escaped(path)} b/{escaped(path)}\n"
        text += "@@\n" + "".join(f"{line}\n" for line in lines)
        last_path = path
        if len(text) > _LIMIT:
            break
    return _bounded(_printable(text).encode())


def _printable(text: str) -> str:
    return re.sub(r"[^\t\n -~]+", lambda found: escaped(found[0]), text.replace("\r\n", "\n")[: _LIMIT + 1])


def _bounded(patch: bytes) -> str:
    if len(patch) <= _LIMIT:
        return patch.decode()
    return f"{patch[: _LIMIT - len(_CUT) - 1].decode(errors='ignore')}\n{_CUT}"


def _shows(hunk: str, marks: set[str]) -> bool:
    changed = (normal(line[1:]) for line in hunk.split("\n") if line.startswith(("+", "-")))
    return any(line in marks or not marks.isdisjoint(re.findall(r"\w+", line)) for line in changed)
