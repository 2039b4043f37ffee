"""Build the command line that starts a harness with fleettrio's hooks and tools, without writing any file.

The user's arguments are passed last and unchanged.
"""

import re
from collections.abc import Mapping

import msgspec

UUID = re.compile(r"[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}")


class Launch(msgspec.Struct, frozen=True):
    """The arguments and additional environment variables with which to run a harness."""

    arguments: tuple[str, ...]
    env: Mapping[str, str] = msgspec.field(default_factory=dict)
    session: str = ""
    """The harness's session id, if it is known in advance."""

    def adding(self, *arguments: str) -> Launch:
        return msgspec.structs.replace(self, arguments=(*self.arguments, *arguments))


def is_utility(arguments: tuple[str, ...], subcommands: frozenset[str]) -> bool:
    """Return whether the arguments select a command that starts no session."""
    return arguments[:1] != () and (arguments[0] in subcommands or arguments[0] in ("-h", "--help", "-v", "--version"))


def option_value(arguments: tuple[str, ...], options: tuple[str, ...]) -> str:
    """Return the value of the first of `options` given, as `--option value` or `--option=value`; empty if none."""
    for index, arg in enumerate(arguments):
        option, sign, value = arg.partition("=")
        if option in options:
            follows = arguments[index + 1] if index + 1 < len(arguments) else ""
            return value if sign else "" if follows.startswith("-") else follows
    return ""
