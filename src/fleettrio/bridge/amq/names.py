"""AMQ's rule for host names and handles. A valid name is safe in a path, a URL and a terminal."""

from __future__ import annotations

import re

__all__ = ("GENERATION", "NAME", "NAME_RULE", "is_name", "source_host_of")

NAME = r"[a-z0-9_][a-z0-9_-]{0,62}"
NAME_RULE = "1 to 63 lower-case letters, digits, `_` and `-`, not starting with `-`"
GENERATION = r"[A-Za-z0-9_.-]{1,63}"
_TRANSFER_FILE = re.compile(rf"xfer-({NAME})-(?:xfer-[0-9a-f]{{32}}|[a-z2-7]{{52}})\.md")


def is_name(text: str) -> bool:
    return re.fullmatch(NAME, text) is not None


def source_host_of(file_name: str) -> str:
    """Return the host that transferred a Maildir file, or an empty string if the bridge did not name the file."""
    match = _TRANSFER_FILE.fullmatch(file_name)
    return match[1] if match else ""
