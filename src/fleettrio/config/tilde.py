"""Expand `~` in configured paths, commands and environment variables, which no shell reads."""

import os
import re
from collections.abc import Iterator, Mapping, Sequence

_HOME = re.compile(r"~([\w.-]*/|\Z)")
_ASSIGNMENT = re.compile(r"[\w-]+=")
_SHELLS = frozenset({"sh", "bash", "dash", "ksh", "zsh", "fish"})


def expand_command(words: Sequence[str]) -> tuple[str, ...]:
    """Expand `~` at the start of each word, and of the value in `--option=value`.

    A word for a shell is left to that shell, which may use another home folder.
    """
    expanded = []
    for index, word in enumerate(words):
        start = found.end() if (found := _ASSIGNMENT.match(word)) else 0
        expanded.append(word if is_for_shell(words[:index]) else word[:start] + _expand(word[start:]))
    return tuple(expanded)


def is_for_shell(before: Sequence[str]) -> bool:
    """Return whether a shell reads the word that follows `before`: a script after `sh -c`, or an argument of `ssh`."""
    programs = set(map(os.path.basename, before))
    return "ssh" in programs or bool(programs & _SHELLS and re.fullmatch(r"-[a-z]*c", before[-1]))


def expand_variable(name: str, value: str) -> str:
    """Expand `~` at the start of a value, or of each entry in a search path such as `PATH`."""
    return ":".join(map(_expand, value.split(":"))) if name.endswith(("PATH", "_DIRS")) else _expand(value)


def path_problems(paths: Mapping[str, str]) -> Iterator[str]:
    """Yield an error for each key whose value cannot be expanded to a path."""
    for key, path in paths.items():
        if "\0" in path:
            yield f"{key}: contains a NUL byte"
        elif os.path.expanduser(path).startswith("~"):
            yield f"{key}: {path.partition('/')[0]!r} is not a user's home folder; write ~/ for your own"


def _expand(word: str) -> str:
    return os.path.expanduser(word) if _HOME.match(word) else word
