"""Format counts and lists of names for people."""

from collections.abc import Collection

from fleettrio._util.usertext import escaped

_MAX_NAMES = 10
_MAX_NAME = 200


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def name_list(paths: Collection[str]) -> str:
    """Return the first few paths, and the number of the others."""
    names = [name if len(name) <= _MAX_NAME else f"{name[:_MAX_NAME]}…" for name in sorted(paths)[:_MAX_NAMES]]
    more = f" and {len(paths) - _MAX_NAMES} more" if len(paths) > _MAX_NAMES else ""
    return ", ".join(map(escaped, names)) + more
