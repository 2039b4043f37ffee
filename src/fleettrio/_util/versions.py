"""Compare versions as numbers. The quick commands load this module, so it does without `re`."""

from __future__ import annotations

__all__ = ("predates",)

_MAX_LENGTH = 40
"""A peer may announce any text, and `int` refuses a very long number."""


def predates(version: str, other: str) -> bool:
    """Return whether `version` is earlier than `other`. A text that starts with no number is neither earlier nor later.

    To test for a feature, pass the release that introduced it as `other`. Release 0.2.0 reports its version as 0.1.0.
    """
    return [] < _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    """Return the major, minor and patch numbers, or nothing. A suffix such as `rc1` is ignored."""
    text = version[:_MAX_LENGTH]
    suffix = text.lstrip("0123456789.")
    numbers = [int(part) for part in text.removesuffix(suffix).split(".") if part]
    return [*numbers, 0, 0][:3] if numbers else []
