"""Find user settings that silently disable fleettrio's hooks or tools.

Only the files that setup writes are checked; project or administrator settings may conflict too. A file that cannot be
parsed yields no conflicts, because setup reports that error itself.
"""

import json
from pathlib import Path
from typing import Any

import msgspec


class Conflict(msgspec.Struct, frozen=True):
    """A setting in `file` that keeps the integration from working."""

    file: Path
    detail: str
    """The rest of a sentence that begins with the file's name."""


def is_strict_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


def lookup(value: Any, *names: str) -> Any:
    for name in names:
        value = value.get(name) if isinstance(value, dict) else None
    return value
