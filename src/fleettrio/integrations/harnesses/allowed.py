"""Decide which shell commands a permit covers, and say so in words."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

__all__ = (
    "ALL_RIGHTS",
    "BY_CLIENT",
    "DECIDE",
    "FILE_COMMANDS",
    "covers",
    "denial",
    "describe_commands",
    "is_inside",
    "missing_prefixes",
    "simple_words",
)

ALL_RIGHTS = "do anything that your account can"
BY_CLIENT = "(denied by the client's own rules)"
"""Marks a denial that no permit could have prevented."""
DECIDE = "Nobody can answer now. Decide by yourself, and state your assumption in your final message."
FILE_COMMANDS = (["mv"], ["rm"], ["git", "mv"], ["git", "rm"])
"""The commands that every permit covers for paths in the worktree."""
_QUOTED = r"""'[^']*'|"(?:[^"$`\\]|\\[^\n])*"|\\[^\n]"""
_SIMPLE = re.compile(rf"""(?:{_QUOTED}|[^;&|<>()$`'"\\#\n\r])++""")
"""No operator, redirection, substitution or comment. A comment could hide a quote, and so a further line."""
_PART = re.compile(rf"""(?:{_QUOTED}|\d?>&\d|[^;&|\n])++""")
_EXPANDED = re.compile(r"[\[{~]|[*?].*/|(^|/)\.[^/]*[*?]")
"""A path that the shell could turn into one elsewhere. Wildcards may only select the visible files of one folder."""
_INTERPRETER = re.compile(r"python[\d.]*|(ba|z)?sh|node|npx|uvx|perl|ruby|env|sudo|xargs")
_HARMLESS = ("cd", "echo", "grep", "head", "tail")
"""Programs that models wrap around a command, and for which no `--allow` is suggested."""


class Commands(Protocol):
    """The part of a permit that names commands (`schema.spawns.Permit`)."""

    @property
    def commands(self) -> Sequence[str]: ...

    @property
    def prefixes(self) -> Sequence[str]: ...


def simple_words(command: str) -> list[str]:
    """Return the words of one simple command, or none if the text is anything else."""
    text = command.strip().removesuffix(" 2>&1")
    return shlex.split(text) if _SIMPLE.fullmatch(text) else []


def covers(permit: Commands, command: object, cwd: Path, worktree: Path) -> bool:
    """Return whether an agent may run `command` in `cwd`."""
    if not isinstance(command, str) or not is_inside(cwd, worktree):
        return False
    words = simple_words(command)
    if command in permit.commands or _has_prefix(permit, words):
        return True
    operands = next((words[len(start) :] for start in FILE_COMMANDS if _starts_with(words, start)), [])
    paths = [word for word in operands if not re.fullmatch(r"-[dfnqrRv]+|--", word)]
    if not paths or any(map(_EXPANDED.search, paths)) or ("mv" in words[:2] and re.search(r"[*?]", command)):
        return False  # a file's name could become an option of `mv`
    return all(not path.startswith(("-", "=")) and is_inside(cwd / path, worktree) for path in paths)


def is_inside(path: Path, worktree: Path) -> bool:
    """Return whether a path leads into a worktree, and not into git's own files."""
    real = Path(os.path.realpath(path))
    top = os.path.realpath(worktree)
    return real.is_relative_to(top) and ".git" not in real.relative_to(top).parts


def _has_prefix(permit: Commands, words: list[str]) -> bool:
    return any(_starts_with(words, simple_words(each)) for each in permit.prefixes)


def _starts_with(words: list[str], prefix: list[str]) -> bool:
    return bool(prefix) and words[: len(prefix)] == prefix


def describe_commands(permit: Commands) -> str:
    """Tell a model what it may do."""
    exact = [f"- exactly: {command}" for command in permit.commands if command not in permit.prefixes]
    extensible = [f"- with any further arguments: {command}" for command in permit.prefixes]
    text = "You may edit, move and delete files in this repository, and do whatever needs no permission."
    more = " You may also run these commands, each on its own. If a sandbox stops one, ask to run it outside:"
    return "\n".join((text + more * bool(exact or extensible), *exact, *extensible))


def denial(permit: Commands) -> str:
    """Tell a model why its request was denied."""
    return f"Nobody is there to approve this request, so it is denied. Continue without it. {describe_commands(permit)}"


def missing_prefixes(command: str, permit: Commands) -> list[str]:
    """Return what a permit lacks for the parts of a denied command: each program, with any subcommand."""
    prefixes = []
    for part in _PART.findall(command):
        words = simple_words(part)
        if not words or words[0] in _HARMLESS or [words[0]] in FILE_COMMANDS:
            continue
        if not _has_prefix(permit, words):
            prefixes.append(shlex.join(_prefix(words)))
    return [*filter(None, prefixes)]


def _prefix(words: list[str], *, is_inner: bool = False) -> list[str]:
    """Return the program with its subcommand or script, or nothing if that would allow any code."""
    match words:
        case [program, "run" | "exec" as verb, *rest] if rest:
            inner = _prefix(rest, is_inner=True)
            return inner and [program, verb, *inner]
        case [program, *rest] if _INTERPRETER.fullmatch(os.path.basename(program)):
            named = rest[:2] if rest[:1] == ["-m"] else rest[:1]
            return [program, *named] if named and not named[-1].startswith("-") else []
        case [program, subcommand, *_] if not is_inner and re.fullmatch(r"[a-z][\w:-]*", subcommand):
            return [program, subcommand]
    return [] if words[0].startswith("-") else words[:1]
