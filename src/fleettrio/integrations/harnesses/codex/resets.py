"""Read the reset time from Codex's message about a usage limit, where nothing else records it."""

from __future__ import annotations

import contextlib
import re
from datetime import datetime, timedelta

__all__ = ("reset_ms_in",)

_RESET = r"[Tt]ry again at (?:(\w{3} \d+)\w\w, (\d{4}) )?(\d+:\d\d [AP]M)"


def reset_ms_in(text: str, written_at: datetime) -> int:
    """Return the end of the minute that Codex names, in local time, or 0. It omits the date if that is the same day."""
    if found := re.search(_RESET, text):
        day = f"{found[1]} {found[2]}" if found[1] else f"{written_at.astimezone():%b %d %Y}"
        with contextlib.suppress(ValueError, OverflowError):
            minute = datetime.strptime(f"{day} {found[3]}", "%b %d %Y %I:%M %p").astimezone()
            return int((minute + timedelta(minutes=1)).timestamp() * 1_000)
    return 0
