"""Read the time at which a limit is reset from the text of an error."""

import contextlib
import re
from datetime import UTC, datetime, timedelta, timezone

_CUE = r"(?i)\b(?:try again|retry|resets?)"
_AMOUNT = r"(\d+(?:\.\d+)?) ?(ms|milli|[smhd])(?:ec|econd|second|in|inute|r|our|ay)?s?(?![a-z])"
_DELAY = rf"{_CUE}(?: in | after |Delay\W+)(?:~|about )?((?:{_AMOUNT},? ?(?:and )?)+)"
_UNIT_S = {"ms": 0.001, "milli": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
_DATE = rf"{_CUE} (?:at|on|after) (\d{{4}}-\d\d-\d\d)(?:T| at | )(\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|UTC|[+-][\d:]+)?"
_MINUTE = rf"{_CUE} at (?:(\w{{3}} \d+)\w\w, (\d{{4}}) )?(\d+:\d\d [AP]M)"
_ZONES = (None, UTC, timezone(timedelta(hours=8)))
"""What a time without a zone may mean: local time, UTC, or the time in China, where several providers are."""


def reset_ms_in(text: str, written_at: datetime) -> int:
    """Return the Unix time in milliseconds that the text names, or 0."""
    with contextlib.suppress(ValueError, OverflowError):
        if reset := _date(text, written_at) or _minute(text, written_at) or _delay(text, written_at):
            return round(reset.timestamp() * 1_000)
    return 0


def _date(text: str, written_at: datetime) -> datetime | None:
    """Read an ISO time. Without a zone, take its earliest meaning that lies ahead: an early try costs little."""
    if not (found := re.search(_DATE, text)):
        return None
    named = datetime.fromisoformat(f"{found[1]}T{found[2]}{(found[3] or '').replace('UTC', 'Z')}")
    if named.tzinfo:
        return named
    meanings = (named.replace(tzinfo=zone).astimezone() for zone in _ZONES)
    return min((one for one in meanings if one > written_at.astimezone()), default=None)


def _minute(text: str, written_at: datetime) -> datetime | None:
    """Return the end of the minute that Codex names, in local time. It omits the date if that is the same day."""
    if not (found := re.search(_MINUTE, text)):
        return None
    day = f"{found[1]} {found[2]}" if found[1] else f"{written_at.astimezone():%b %d %Y}"
    return datetime.strptime(f"{day} {found[3]}", "%b %d %Y %I:%M %p").astimezone() + timedelta(minutes=1)


def _delay(text: str, written_at: datetime) -> datetime | None:
    if not (found := re.search(_DELAY, text)):
        return None
    seconds = sum(float(number) * _UNIT_S[unit] for number, unit in re.findall(_AMOUNT, found[1].lower()))
    return written_at + timedelta(seconds=seconds)
