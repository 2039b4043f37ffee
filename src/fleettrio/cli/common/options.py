"""Parameter types and options that several commands share."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Callable
from typing import Any, TypeVar

import click

__all__ = (
    "DELAY",
    "DURATION",
    "delivery_options",
    "file_option",
    "is_duration",
    "json_option",
    "key_option",
    "not_blank",
    "timeout_option",
)

_F = TypeVar("_F", bound=Callable[..., Any])

_UNITS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3_600, "d": 86_400}
_DURATION = re.compile(r"(?P<number>\d{1,9}(\.\d{1,3})?)(?P<unit>s|m|min|h|d|)")
_TIME = re.compile(r"(?P<hour>\d{1,2}):(?P<minute>\d{2})")


class _Duration(click.ParamType[float]):
    """A duration such as `50`, `30s`, `30m`, `2h` or `1d`, converted to seconds."""

    name = "duration"
    examples = "50, 30s, 30m, 2h or 1d"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, int | float):
            return float(value)
        found = _DURATION.fullmatch(str(value).strip())
        if found is None:
            self.fail(f"{value!r} is not a valid {self.name}; use {self.examples}", param, ctx)
        return float(found["number"]) * _UNITS[found["unit"]]


class _Delay(_Duration):
    """A duration or the next occurrence of a time of day, converted to seconds from now."""

    name = "time"
    examples = "a delay (10m, 2h, 1d) or a time of day (14:30)"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        found = _TIME.fullmatch(str(value).strip())
        if found is None:
            return super().convert(value, param, ctx)
        now = dt.datetime.now().astimezone()
        hour, minute = int(found["hour"]), int(found["minute"])
        if hour > 23 or minute > 59:
            self.fail(f"{value!r} is not a valid time of day; use HH:MM, such as 14:30", param, ctx)
        target = now.replace(hour=hour, minute=minute, second=0, microsecond=0)
        return (target + dt.timedelta(days=target <= now) - now).total_seconds()


DURATION = _Duration()
DELAY = _Delay()


def is_duration(text: str) -> bool:
    """Return whether `text` is a number with a unit, such as `30s`, and so unlikely to be a message body."""
    found = _DURATION.fullmatch(text)
    return found is not None and bool(found["unit"])


def not_blank(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str:
    """Reject a blank value for an optional parameter. Convert an omitted value to an empty string."""
    if value is not None and not value.strip():
        raise click.BadParameter("must not be empty")
    return value or ""


json_option = click.option("--json", "as_json", is_flag=True, help="Output as JSON.")
file_option = click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, readable=True, allow_dash=True),
    help="Read the body from FILE, byte for byte.",
)
key_option = click.option(
    "--key", default="", help="Idempotency key: repeating the command with the same key sends only once."
)


def timeout_option(default: str) -> Callable[[_F], _F]:
    """Return the `--timeout` option for a command that has `--wait`."""
    return click.option(
        "--timeout", type=DURATION, default=default, show_default=True, help="Time limit for --wait (50, 30s, 2h)."
    )


def delivery_options(command: _F) -> _F:
    """Add the waiting and delivery options that `send` and `broadcast` share."""
    options: list[Callable[[_F], _F]] = [
        click.option(
            "--wait",
            type=click.Choice(["answer", "delivered"]),
            help="Wait for every recipient to reply, or only for delivery with --wait=delivered.",
        ),
        timeout_option("30m"),
        click.option(
            "--when",
            type=click.Choice(["idle", "turn", "now"]),
            default="idle",
            show_default=True,
            help="Deliver once the agent is waiting for input (idle, turn), or even while it is working (now).",
        ),
        click.option(
            "--intent",
            type=click.Choice(["directive", "handoff", "warning"]),
            default="directive",
            show_default=True,
            help="Purpose of the message, shown to the recipient.",
        ),
        click.option(
            "--priority", type=click.IntRange(0, 9), help="Priority in the recipient's queue; higher goes first."
        ),
    ]
    for option in reversed(options):
        command = option(command)
    return command
