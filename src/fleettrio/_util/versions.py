"""Compare versions as numbers, and define the release floor."""

import functools

FLOOR = "0.7"
"""The previous release, which is the oldest that a peer or the local daemon may run."""
_MAX_LENGTH = 40
"""A peer may announce any text, and `int` refuses a very long number."""


@functools.lru_cache(maxsize=64)
def is_below_floor(version: str) -> bool:
    """Return whether another host's release is too old to be given new work. An unknown one is not."""
    return predates(version, FLOOR)


def predates(version: str, other: str) -> bool:
    """Return whether `version` is earlier than `other`. A text without a number is neither earlier nor later."""
    return [] < _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    """Return the major, minor and patch numbers, or nothing. A suffix such as `rc1` is ignored."""
    text = version[:_MAX_LENGTH]
    suffix = text.lstrip("0123456789.")
    numbers = [int(part) for part in text.removesuffix(suffix).split(".") if part]
    return [*numbers, 0, 0][:3] if numbers else []
