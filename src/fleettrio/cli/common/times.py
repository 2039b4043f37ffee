"""Parse durations and times as people type them.

Text with two plausible meanings is refused, unless one of them is an established convention. The result then carries a
warning that says how the text was read.
"""

import datetime as dt
import re
import time
from typing import NamedTuple

_UNITS = {
    name: seconds
    for seconds, names in (
        (0.001, "ms msec millisecond milliseconds"),
        (1, "s sec secs second seconds"),
        (60, "m min mins minute minutes"),
        (3_600, "h hr hrs hour hours"),
        (86_400, "d day days"),
        (604_800, "w week weeks"),
    )
    for name in names.split()
}
# Most commands read no time, so these patterns are compiled on first use.
_NUMBER = r"\d{1,9}(?:[.,]\d{1,9})?|\.\d{1,9}"
_TERM = rf"({_NUMBER}) ?([a-z]+)"
_TERMS = rf"(?:in |\+)?{_TERM}(?:,? ?(?:and )?{_TERM})*"
_THOUSANDS = r"(?<![\d.])[1-9]\d{0,2},\d{3}(?!\d)"
_CLOCK_LIKE = r"([01]?\d|2[0-3])([.,]?)([0-5]\d)"
_DAY = r"yesterday|today|tomorrow|\d{4}-\d\d-\d\d"
_TIME = (
    rf"(?:(?P<day>{_DAY})(?:t|,? ))?(?P<at>at )?"
    r"(?P<hour>\d{1,2})(?:(?P<separator>[:.])(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,]\d+)?)?)?"
    r" ?(?:(?P<half>[ap])\.?m\.?)? ?(?P<zone>z|utc|[+-]\d\d:?\d\d)?"
    rf"(?: (?P<day_after>{_DAY}))?"
)
_DURATION_EXAMPLES = "a number of seconds or a duration such as 30s, 10m, 1h30m or 2d"
_DUE_EXAMPLES = "a delay (10m, 1h30m) or a time (14:30, 2:30pm, 'tomorrow 9:00', '2031-05-17 09:00')"
_SINCE_EXAMPLES = "a duration (2h, 3d) or a time (9:00, yesterday, 2031-05-17, '2031-05-17 09:00')"
_DAY_OFFSETS = {"yesterday": -1, "today": 0, "tomorrow": 1}


class Reading(NamedTuple):
    """A parsed duration or time."""

    seconds: float
    """The length of a duration, or a Unix time if `is_absolute`."""
    is_absolute: bool = False
    warning: str = ""


def parse_duration(text: str) -> Reading:
    """Parse a duration such as `50`, `1h 30m` or `90 minutes`. Raise `ValueError` if it is invalid or ambiguous."""
    found = _duration(text)
    if found is None:
        raise ValueError(f"{text!r} is not a valid duration; use {_DURATION_EXAMPLES}")
    return found


def parse_due(text: str, now: float) -> Reading:
    """Parse a delay, or a time after the Unix time `now`. Raise `ValueError` if it is invalid, ambiguous or past.

    A time without a zone is local. Without a day, it is the next time that the clock shows it.
    """
    found = _duration(text) or _time(text, now)
    if found is None:
        raise ValueError(f"{text!r} is not a valid time; use {_DUE_EXAMPLES}")
    return _check_clock_like(text, found)


def _check_clock_like(text: str, found: Reading) -> Reading:
    """Warn of a bare number that may be meant as a time of day."""
    clock = re.fullmatch(_CLOCK_LIKE, text.strip())
    if clock is None or (len(clock[0]) == 3 and found.seconds % 60 == 0):  # 300 and 600 are usual delays
        return found
    advice = f"for a time of day, write {clock[1]:0>2}:{clock[3]}"
    if clock[2] == ",":
        raise ValueError(f"{text!r} is ambiguous; for a duration, add a unit; {advice}")
    return found._replace(warning=f"{text!r} was read as {found.seconds:g} seconds; {advice}")


def parse_since(text: str, now: float) -> Reading:
    """Parse an age, or a time up to the Unix time `now`, into a Unix time. Raise `ValueError` if it is neither.

    A day without a time means its start. A time without a day is the last time that the clock showed it.
    """
    plain = _normalise(text)
    if age := _duration(text.strip().removesuffix(" ago")):
        is_bare = re.fullmatch(_NUMBER, plain) is not None and age.seconds >= 1000  # perhaps a year or a Unix time
        warning = f"{text!r} was read as that many seconds ago" if is_bare else age.warning
        warning = _check_clock_like(text, age).warning or warning
        return Reading(now - age.seconds, is_absolute=True, warning=warning)
    found = _time(f"{plain} 0:00" if re.fullmatch(_DAY, plain) else text, now, is_past=True)
    if found is None:
        raise ValueError(f"{text!r} is not a valid time; use {_SINCE_EXAMPLES}")
    return found


def _normalise(text: str) -> str:
    return " ".join(text.lower().split())


def _duration(text: str) -> Reading | None:
    plain = _normalise(text)
    if re.fullmatch(_NUMBER, plain):
        plain += "s"
    if not re.fullmatch(_TERMS, plain):
        return None
    terms = [(float(number.replace(",", ".")), _UNITS.get(unit, 0)) for number, unit in re.findall(_TERM, plain)]
    units = [unit for _, unit in terms]
    if not all(units) or units != sorted(set(units), reverse=True):
        return None
    if re.search(_THOUSANDS, plain):
        raise ValueError(f"the comma in {text!r} is ambiguous; omit it, or use a decimal point")
    may_be_months = len(terms) == 1 and text.rstrip().endswith("M")
    warning = f"{text!r} was read as minutes, not months" if may_be_months else ""
    return Reading(sum(number * unit for number, unit in terms), warning=warning)


def _time(text: str, now: float, *, is_past: bool = False) -> Reading | None:
    found = re.fullmatch(_TIME, _normalise(text).replace("noon", "12pm").replace("midnight", "12am"))
    if found is None or (found["day"] and found["day_after"]):
        return None
    day, hour = found["day"] or found["day_after"], int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12:
            return None
        hour = hour % 12 + (12 if found["half"] == "p" else 0)
    elif not (found["separator"] == ":" or (found["minute"] and (day or found["at"]))):
        return None  # `at 9` could be morning or evening
    try:
        zone = dt.datetime.strptime(found["zone"].replace("utc", "z").upper(), "%z").tzinfo if found["zone"] else None
        clock = dt.time(hour, int(found["minute"] or 0), int(found["second"] or 0), tzinfo=zone)
        days = _days(day, dt.datetime.fromtimestamp(now, zone).date(), is_past=is_past)
        readings = [reading for date in days for reading in _occurrences(dt.datetime.combine(date, clock))]
    except ValueError, OverflowError:  # a field is out of range
        return None
    possible = [reading for reading in readings if (reading.seconds <= now) == is_past]
    if not possible:
        problem = "in the future; give an earlier time" if is_past else "in the past; give a later time"
        raise ValueError(f"{text!r} is {problem}")
    due = possible[-1 if is_past else 0]
    if day and found["half"] and clock.hour == clock.minute == 0:
        return due._replace(warning=f"{text!r} was read as the start of that day, not its end")
    return due


def _days(day: str | None, today: dt.date, *, is_past: bool) -> list[dt.date]:
    """Return the dates that `day` can mean, earliest first."""
    if day is not None and day not in _DAY_OFFSETS:
        return [dt.date.fromisoformat(day)]
    offsets = [_DAY_OFFSETS[day]] if day else [-1, 0] if is_past else [0, 1]
    return [today + dt.timedelta(days=offset) for offset in offsets]


def _occurrences(moment: dt.datetime) -> list[Reading]:
    """Return the instants at which the clock shows `moment`. A time that the clock skips moves forward with it."""
    first, second = moment.timestamp(), moment.replace(fold=1).timestamp()
    if first == second:
        return [Reading(first, is_absolute=True)]
    change = "occurs twice" if first < second else "does not exist"
    cause = f"{moment:%H:%M} {change} on {moment:%Y-%m-%d} because the clocks change"
    return [
        Reading(at, is_absolute=True, warning=f"{cause}; using {time.strftime('%H:%M %Z', time.localtime(at))}")
        for at in ((first, second) if first < second else (first,))
    ]
