"""Parameter types and options that several commands share."""

import time
from collections.abc import Callable
from typing import Any

import click

from fleettrio.cli.common.output import warn
from fleettrio.cli.common.times import Reading, parse_due, parse_duration, parse_since


class TimeType(click.ParamType[float | Reading]):
    """A duration, converted to seconds, or a delay or time, converted to a `Reading`."""

    def __init__(self, name: str) -> None:
        self.name = name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float | Reading:
        try:
            reading = parse_due(value, time.time()) if self is DUE else parse_duration(str(value))
        except ValueError as problem:
            self.fail(str(problem), param, ctx)
        if reading.warning and param is not None:
            warn(f"{param.opts[0]}: {reading.warning}")
        return reading if self is DUE else reading.seconds

    @staticmethod
    def accepts(text: str) -> bool:
        """Return whether `text` is a duration or a time."""
        try:
            parse_due(text, time.time())
        except ValueError:
            return False
        return True


DURATION = TimeType("duration")
DUE = TimeType("time")


class BodyArgument(click.Argument):
    """An argument that ends with free text, which may start with `-` unless it looks like an option."""


class WaitOption(click.Option):
    """`--wait`, which takes a value only after `=` and never consumes the next argument."""

    bare_value = "answer"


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


def timeout_option[F: Callable[..., Any]](default: str) -> Callable[[F], F]:
    """Return the `--timeout` option for a command that has `--wait`."""
    return click.option(
        "--timeout", type=DURATION, default=default, show_default=True, help="Time limit for --wait (50, 30s, 2h)."
    )


def delivery_options[F: Callable[..., Any]](command: F) -> F:
    """Add the waiting and delivery options that `send` and `broadcast` share."""
    options: list[Callable[[F], F]] = [
        click.option(
            "--wait",
            cls=WaitOption,
            type=click.Choice(["answer", "delivered"]),
            help="Wait for every recipient to reply, or only for delivery with --wait=delivered.",
        ),
        timeout_option("30m"),
        click.option(
            "--when",
            type=click.Choice(["idle", "turn", "now"]),
            default="idle",
            show_default=True,
            help="Deliver when the agent waits for input (idle), as its turn ends (turn), or at once (now).",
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


def since_ms(_ctx: click.Context, _param: click.Parameter, value: str | None) -> int | None:
    """Convert the value of `--since` to a timestamp."""
    if value is None:
        return None
    try:
        reading = parse_since(value, time.time())
    except ValueError as problem:
        raise click.BadParameter(str(problem)) from None
    if reading.warning:
        warn(f"--since: {reading.warning}")
    return max(0, int(reading.seconds * 1000))
