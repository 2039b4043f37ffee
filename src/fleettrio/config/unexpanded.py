"""Find settings that are written as if a shell expanded them."""

import re
from collections.abc import Iterator

import msgspec

from fleettrio.config.profiles import PROFILES
from fleettrio.config.settings import Config
from fleettrio.config.tilde import is_for_shell

_SHELL_SYNTAX = re.compile(r"\$[A-Za-z_{(]|\A`[^`]+`\Z|:%24([A-Z_]|%7B|%28)")
"""A variable or a command substitution, also as the password of a URI, which is percent-encoded by now. Backticks
within a longer text are usually Markdown in a prompt."""
_PROBLEM = "contains $NAME, $(…) or `…`, but no shell expands it"
_FIX = "write out the value, or use ~ for the home folder"
_COMMAND_FIX = f'{_FIX}; to use a variable, run the command as ["sh", "-c", "NAME=$OTHER exec PROGRAM …"]'


def unexpanded_settings(config: Config) -> Iterator[tuple[str, str, str]]:
    """Yield the key, the problem and the remedy for each such setting. The value may be secret, so it is not quoted."""
    sections = msgspec.structs.asdict(config)
    del sections["paths"], sections["profiles"]
    sections["broker"] = sections.pop("broker_section")
    for profile in config.profiles:
        sections[f"{PROFILES}.{profile.name}"] = msgspec.structs.replace(profile, pattern="")  # a regular expression
    for name, section in sections.items():
        for key in dict.fromkeys(_keys(name, section)):
            yield key, _PROBLEM, _COMMAND_FIX if key.endswith(".command") or ".env." in key else _FIX


def _keys(key: str, value: object) -> Iterator[str]:
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.asdict(value)
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _keys(f"{key}.{name}", item)
    elif isinstance(value, tuple):
        for index, item in enumerate(value):
            if not isinstance(item, str):
                yield from _keys(f"{key}[{index}]", item)
            elif not is_for_shell(value[:index]):
                yield from _keys(key, item)
    elif isinstance(value, str) and _SHELL_SYNTAX.search(value):
        yield key
