"""Describe a tool call to the operator who is asked to approve it."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

__all__ = ("MAX_BYTES", "describe")

MAX_BYTES = 16 * 1024
_LONG = 1_000
"""Longer values come last, so that a cut does not remove a short one such as the file's path."""
_CUT = "[Incomplete: the last {:,} bytes of this request are not shown.]\n"
_UNUSUAL = re.compile(r"[^\t\n -~]")


def describe(title: str, arguments: Mapping[str, object]) -> str:
    """Return the title and a `name: value` entry for each argument, in at most `MAX_BYTES`.

    Values of several lines are indented, so that they cannot pass for other arguments. Unprintable characters are
    written as escapes, because removing them would show something other than what is approved.
    """
    entries = sorted(map(_entry, arguments.items()), key=lambda entry: len(entry) > _LONG)
    text = _UNUSUAL.sub(_visible, "\n".join((title, *entries)))
    data = text.encode()
    if len(data) <= MAX_BYTES:
        return text
    kept = data[: MAX_BYTES - 2 * len(_CUT)].decode("utf-8", "ignore")
    return _CUT.format(len(data) - len(kept.encode())) + kept


def _entry(argument: tuple[str, object]) -> str:
    name, value = argument
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, indent=2)
    return (f"{name}:\n{text}" if "\n" in text else f"{name}: {text}").replace("\n", "\n    ")


def _visible(found: re.Match[str]) -> str:
    return found[0] if found[0].isprintable() else found[0].encode("unicode_escape").decode()
