"""Describe how a harness continues a conversation, and select the settings with which `relaunch` starts it again.

Only listed options and variables are kept. Anything else might be an initial prompt, which must not run twice, or a
secret, which must not be saved.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Mapping, Sequence

import msgspec

__all__ = ("Resume",)

_OPTION = re.compile(r"(--[A-Za-z][\w-]*)(?:=(.*))?|(-[A-Za-z])=?(.+)?", re.DOTALL)
_SESSION = re.compile(r"\w[\w.-]*", re.ASCII)
"""An agent reports its own session id, which must therefore never be taken for an option or a path."""


class Resume(msgspec.Struct, frozen=True, kw_only=True):
    """How to start a harness again. List the options that restrict its permissions, and none that can hold a secret."""

    arguments: tuple[str, ...]
    """The arguments that continue a session. Its id and the kept options follow them."""
    flags: frozenset[str] = frozenset()
    """The options without a value that are kept."""
    options: frozenset[str] = frozenset()
    """The options with one value that are kept. `-c KEY` keeps only `-c KEY=VALUE`."""
    lists: frozenset[str] = frozenset()
    """The options that are kept with all arguments up to the next option, because the harness reads them that way."""
    selectors: frozenset[str] = frozenset()
    """The options that select a session or pass the initial prompt. They are dropped without being reported."""
    variables: tuple[str, ...] = ()
    """The environment variables that are kept, such as the configuration folder."""
    is_saved: Callable[[str, Mapping[str, str]], bool] | None = None
    """Return whether the harness, with this environment, has saved a session. None if it can resume every known id."""

    def continuing(self, session: str, env: Mapping[str, str]) -> tuple[str, ...]:
        """Return the arguments that continue `session`, or none if the harness cannot resume it."""
        is_resumable = _SESSION.fullmatch(session) and (self.is_saved is None or self.is_saved(session, env))
        return (*self.arguments, session) if is_resumable else ()

    def select(self, arguments: Sequence[str], *, keeps_unlisted: bool = False) -> tuple[list[str], list[str]]:
        """Return the arguments to keep, and the names of the options that are dropped.

        `keeps_unlisted` is for a command that need not be saved. Unlisted options are then kept. The word after one
        might be a prompt, so it is joined to a long option, and a short option with such a word is still dropped.
        """
        given = list(itertools.takewhile(lambda arg: arg != "--", arguments))
        kept: list[str] = []
        dropped: list[str] = []
        for index, arg in enumerate(given):
            if (match := _OPTION.fullmatch(arg)) is None:
                continue
            name, value = match[1] or match[3], match[2] if match[1] else match[4]
            if any(arg in names for names in (self.flags, self.options, self.lists, self.selectors)):
                name, value = arg, None  # a short option may have several letters
            rest = given[index + 1 :] if value is None else []
            values = list(itertools.takewhile(lambda later: not later.startswith("-"), rest))
            key = (value or "".join(values[:1])).partition("=")[0]
            if name in self.selectors:
                continue
            if name in self.flags:
                kept.append(arg)
            elif name in self.lists:
                kept += [arg, *values]
            elif name in self.options or f"{name} {key}" in self.options:
                kept += [arg, *values[:1]]
            elif keeps_unlisted and (name.startswith("--") or not values):
                kept.append("=".join((arg, *values[:1])))
            elif name not in dropped:
                dropped.append(name)
        return kept, dropped
