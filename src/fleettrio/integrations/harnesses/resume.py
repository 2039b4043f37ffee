"""Describe how a harness continues a conversation, and select the settings with which `relaunch` starts it again.

Only listed options are kept. Anything else might be an initial prompt, which must not run twice, or a secret, which
must not be saved. `daemon.agents.launch.variables` has the rules for variables.
"""

import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from fleettrio.integrations.harnesses.plain import is_plain

_OPTION = re.compile(r"(--[A-Za-z][\w-]*)(?:=(.*))?|(-[A-Za-z])=?(.+)?", re.DOTALL)
_SESSION = re.compile(r"\w[\w.-]*", re.ASCII)
"""An agent reports its own session id, which must therefore never be taken for an option or a path."""
_VARIABLE = re.compile(r"[A-Z]+(?:_[A-Z]+)+")
_ARGUMENT = "ARGUMENT"
"""The name of a word that belongs to no option."""


class Resume(msgspec.Struct, frozen=True, kw_only=True):
    """How to start a harness again. An option that is not listed keeps the agent away until the operator decides."""

    arguments: tuple[str, ...]
    """The arguments that continue a session. Its id and the kept options follow them."""
    flags: frozenset[str] = frozenset()
    """The options without a value. They are kept, unless they are also `selectors`."""
    options: frozenset[str] = frozenset()
    """The options with one value that are kept."""
    lists: frozenset[str] = frozenset()
    """The options that are kept with all arguments up to the next option, because the harness reads them that way."""
    if_plain: frozenset[str] = frozenset()
    """Those of `options` and `lists` that can hold a secret, and are kept only if they plainly do not."""
    settings: frozenset[str] = frozenset()
    """The options whose value is `KEY=VALUE`. They are kept on the same condition."""
    takes_prompt: bool = True
    """Whether a word that belongs to no option is the initial prompt. Otherwise it is kept on the same condition."""
    selectors: frozenset[str] = frozenset()
    """The options that select a session or pass the initial prompt. They are dropped without being reported."""
    variables: tuple[str, ...] = ()
    """The environment variables that never hold a secret, such as the configuration folder."""
    prefixes: tuple[str, ...] = ()
    """The prefixes of the variables that the harness reads. Empty if it reads those of any provider."""
    files: tuple[str, ...] = ()
    """The settings files that can refer to variables. A path may start with `$VARIABLE`, and is relative otherwise."""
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
        kept: list[str] = []
        dropped: list[str] = []
        for option in self._parse(arguments):
            name = option.name
            if name in self.selectors or (name == _ARGUMENT and self.takes_prompt):
                continue
            if any(name in names for names in (self.flags, self.options, self.lists, self.settings)):
                is_checked = name in self.if_plain or name in self.settings
                words = option.words if keeps_unlisted or not is_checked or option.is_plain else []
            elif name == _ARGUMENT:
                words = option.words if option.is_plain else []
            else:
                is_safe = keeps_unlisted and (name.startswith("--") or len(option.words) == 1)
                words = ["=".join(option.words)] if is_safe else []
            kept += words
            dropped += [] if words else [option.label]
        return kept, list(dict.fromkeys(dropped))

    def names(self, arguments: Sequence[str]) -> set[str]:
        """Return every name under which `select` could have dropped these options."""
        return {name for option in self._parse(arguments) for name in (option.name, option.label)}

    def _parse(self, arguments: Sequence[str]) -> Iterator[_Option]:
        rest = list(itertools.takewhile(lambda arg: arg != "--", arguments))
        while rest:
            arg = rest.pop(0)
            if (match := _OPTION.fullmatch(arg)) is None:
                yield _Option(_ARGUMENT, [arg], [arg])
                continue
            name, value = match[1] or match[3], match[2] if match[1] else match[4]
            if any(arg in names for names in (self.flags, self.options, self.lists, self.selectors)):
                name, value = arg, None  # a short option may have several letters
            following = list(
                itertools.takewhile(lambda later: not later.startswith("-"), rest if value is None else ())
            )
            if name in self.flags:  # some harnesses read `--flag false` as its opposite
                following = [word for word in following[:1] if word in ("true", "false")]
            elif name not in self.lists:
                following = following[:1]
            del rest[: len(following)]
            values = following if value is None else [value]
            key, sign, setting = "".join(values).partition("=")
            if name in self.settings and sign:
                yield _Option(name, [arg, *following], [setting.strip("\"'")], key)
            else:
                yield _Option(name, [arg, *following], values)


class _Option(msgspec.Struct, frozen=True):
    name: str
    words: list[str]
    values: list[str]
    key: str = ""
    """The KEY of `-c KEY=VALUE`."""

    @property
    def label(self) -> str:
        return f"{self.name} {self.key}".strip()

    @property
    def is_plain(self) -> bool:
        is_variable = self.key.endswith("env_key")  # names the variable that holds a key
        return all(
            _VARIABLE.fullmatch(value) if is_variable else is_plain(self.key or self.name, value)
            for value in self.values
        )
