"""File mentions: the text in a prompt, such as `@path`, that makes a client read a file without asking.

A sender must not be able to write one. A message that would be typed is announced by a notice instead. A program
without a terminal may lack the tools to fetch it, so it gets a backslash before each `@` that would start a mention.
Hooks, tool results and the clients' other channels expand nothing. `tests/real/test_mentions.py` checks all of this.

The patterns are not in the harness files, because a user's copy of such a file would lack later corrections.
"""

import functools
import re
from typing import NamedTuple

_WORD_START = r"(?<![!-~])@"
"""Clients differ in which non-ASCII characters separate words or are dropped, so all of them count."""
_WORD = rf"{_WORD_START}(?!@?(?:[ \t\n]|\Z))"
"""Neither a lone `@` nor the `@@` of a diff."""
_ANYWHERE = r"(?<!\\)@"
"""Even a lone `@` makes Qwen Code change the spaces around it."""
_ABSOLUTE = r"(?<!\\)@(?=[\\/])"
_IGNORED = r"(?-i:[^\x00-\x5b\x5d-\x7f])*"
"""Backslashes and characters outside ASCII. As a range that ignores case, they would take 0.2 s to compile."""
_IMAGE = rf"(?i:\.{_IGNORED}(?:{'|'.join(map(_IGNORED.join, ('png', 'jpg', 'jpeg', 'gif', 'webp')))}))"
"""Claude Code attaches a pasted image path, depending on the text around it, so any image's extension counts."""


class _Mentions(NamedTuple):
    """A client's patterns, or "" where it expands nothing. Except in `paste`, they match only the `@`."""

    paste: str = ""
    without_tools: str = ""
    """The part of `paste` that is escaped instead if the client lacks the tools, and so needs a shell for a notice."""
    headless: str = ""
    acp: str = ""


_CLIENTS = {
    "claude": _Mentions(paste=f"{_WORD}|{_IMAGE}", without_tools=_WORD, headless=_WORD, acp=_WORD),
    "codex": _Mentions(),
    "copilot": _Mentions(paste=r"(?<![a-zA-Z0-9])@[^ \t\n@]"),
    "gemini": _Mentions(headless=_ANYWHERE),
    "opencode": _Mentions(),
    "pi": _Mentions(),
    # In its terminal, one `@` at the start of a word activates every `@` in the prompt.
    "qwen": _Mentions(paste=_WORD_START, headless=_ANYWHERE, acp=_ABSOLUTE),
}
_CLIENT_NAME = re.compile(rf"(?<![a-zA-Z0-9.])({'|'.join(_CLIENTS)})(?![a-zA-Z0-9/])")
"""Also matches in the name of a package or a wrapper script, but not in `/home/NAME/` or `~/.NAME`."""


def mentions_in_paste(*programs: str) -> list[str]:
    """Return the patterns for mentions that are pasted into the terminal of a program with one of these names."""
    return [client.paste for client in _named_in(" ".join(programs)) if client.paste]


def mentions_without_tools(harness: str) -> re.Pattern[str] | None:
    """Return a pattern for each `@` to escape in the terminal of a harness that lacks the fleet tools."""
    pattern = _CLIENTS.get(harness, _Mentions()).without_tools
    return re.compile(pattern) if pattern else None


@functools.lru_cache(maxsize=256)
def mentions_in_input(command: str, *, is_acp: bool) -> re.Pattern[str] | None:
    """Return a pattern for each `@` that `command` may expand in its input, judging by the clients that it names.

    A command that names none is a script, whose input stays exact, unless it speaks ACP: then it may be any client.
    """
    clients = _named_in(command) or (list(_CLIENTS.values()) if is_acp else [])
    patterns = sorted({client.acp if is_acp else client.headless for client in clients} - {""})
    return re.compile("|".join(patterns)) if patterns else None


def _named_in(command: str) -> list[_Mentions]:
    return [_CLIENTS[name] for name in dict.fromkeys(_CLIENT_NAME.findall(command))]
