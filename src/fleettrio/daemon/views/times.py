"""Format times and durations for status text."""

import time

from fleettrio._util.durations import format_duration
from fleettrio.ids import WallMs


def ago(timestamp: int, now: WallMs) -> str:
    """Format the time elapsed since `timestamp` in a single unit, such as `5 min`."""
    return format_duration((now - timestamp) / 1000)


def clock(timestamp: int) -> str:
    """Format `timestamp` as the local time of day."""
    return time.strftime("%H:%M:%S", time.localtime(timestamp / 1000))


def dated(timestamp: int, now: WallMs) -> str:
    """Format `timestamp` as local time, including the date unless it is today."""
    at, today = time.localtime(timestamp / 1000), time.localtime(now / 1000)
    return time.strftime("%H:%M:%S" if at[:3] == today[:3] else "%Y-%m-%d %H:%M", at)
