"""Describe a tool call to the operator who is asked to approve it.

A request reaches other hosts as text alone, so `states.ANNOUNCEMENT` and the start of a cut text are formats that
release 0.3.0 writes too. They cannot change.
"""

import json
import re
from collections.abc import Mapping

MAX_BYTES = 128 * 1024
"""Half the limit of a STEERED body, and of a message by default. The sanitiser and `peek` may need the rest."""
_LONG = 1_000
"""Longer values come last, so that a cut does not remove a short one such as the file's path."""
_INCOMPLETE = "[Incomplete: "
_CUT = _INCOMPLETE + "the middle of this request is not shown.]\n{}\n[… {:,} bytes are not shown …]\n    {}"
_UNUSUAL = re.compile(r"[^\t\n -~]")
_INVISIBLE = re.compile("[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef]")
"""Characters that count as printable, but show nothing."""


def describe(title: str, arguments: Mapping[str, object]) -> str:
    """Return the title and a `name: value` entry for each argument. Beyond `MAX_BYTES`, only both ends remain.

    Further lines of each are indented, so that they cannot pass for other arguments. Unprintable characters are
    written as escapes, because removing them would show something other than what is approved.
    """
    entries = sorted(map(_entry, arguments.items()), key=lambda entry: len(entry) > _LONG)
    text = _UNUSUAL.sub(_visible, "\n".join(part.replace("\n", "\n    ") for part in (title, *entries)))
    data = text.encode()
    if len(data) <= MAX_BYTES:
        return text
    kept = MAX_BYTES // 2 - len(_CUT)
    start, end = (part.decode("utf-8", "ignore") for part in (data[:kept], data[-kept:]))
    return _CUT.format(start, len(data) - len((start + end).encode()), end)


def is_incomplete(text: str) -> bool:
    """Return whether `describe` has cut this text."""
    return text.startswith(_INCOMPLETE)


def _entry(argument: tuple[str, object]) -> str:
    name, value = argument
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, indent=2)
    return f"{name}:\n{text}" if "\n" in text else f"{name}: {text}"


def _visible(found: re.Match[str]) -> str:
    is_visible = found[0].isprintable() and not _INVISIBLE.match(found[0])
    return found[0] if is_visible else found[0].encode("unicode_escape").decode()
