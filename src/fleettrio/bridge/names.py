"""AMQ's rule for host names and handles. A valid name is safe in a path, a URL and a terminal."""

from __future__ import annotations

import re

__all__ = ("GENERATION", "NAME", "NAME_RULE", "is_name")

NAME = r"[a-z0-9_][a-z0-9_-]{0,62}"
NAME_RULE = "1 to 63 lower-case letters, digits, `_` and `-`, not starting with `-`"
GENERATION = r"[A-Za-z0-9_.-]{1,63}"


def is_name(text: str) -> bool:
    return re.fullmatch(NAME, text) is not None
