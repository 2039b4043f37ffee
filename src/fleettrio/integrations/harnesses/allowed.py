"""Decide which shell commands `--allow` covers, and tell a model that a request is denied."""

import re
import shlex
from collections.abc import Iterable

DECIDE = "Nobody can answer now. Decide by yourself, and state your assumption in your final message."
DENIAL = "Nobody is there to approve this request, so it is denied. Continue without it."
_QUOTED = r"""'[^']*'|"(?:[^"$`\\]|\\[^\n])*"|\\[^\n]"""
_SIMPLE = re.compile(rf"""(?:{_QUOTED}|[^;&|<>()$`'"\\#\n\r])++""")
"""No operator, redirection, substitution or comment. A comment could hide a quote, and so a further line."""


def simple_words(command: str) -> list[str]:
    """Return the words of one simple command, or none if the text is anything else."""
    text = command.strip().removesuffix(" 2>&1")
    return shlex.split(text) if _SIMPLE.fullmatch(text) else []


def covers(prefixes: Iterable[str], command: object) -> bool:
    """Return whether `command` is one simple command that starts with one of `prefixes`."""
    words = simple_words(command) if isinstance(command, str) else []
    return any(prefix and words[: len(prefix)] == prefix for prefix in map(simple_words, prefixes))
