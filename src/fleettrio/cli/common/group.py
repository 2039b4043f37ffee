"""The base class for commands that have subcommands."""

from __future__ import annotations

import copy
from collections.abc import Mapping, Sequence
from typing import Any

import click

from fleettrio.cli.common.arguments import normalise
from fleettrio.cli.common.ignored import warn_about_ignored_options

__all__ = ("Group",)


class Group(click.Group):
    """A command group that never truncates summaries and suggests a command for a mistyped name.

    It also normalises the arguments of its commands, and warns about options that have no effect.
    """

    def sections(self, ctx: click.Context) -> Mapping[str, Sequence[str]]:
        """Return the command names to list under each help heading."""
        return {"Commands": self.list_commands(ctx)}

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List each command with its full first sentence, aligned across sections."""
        width = max(map(len, self.list_commands(ctx)))
        for heading, names in self.sections(ctx).items():
            rows = [
                (name.ljust(width), command.get_short_help_str(1_000).rstrip("."))
                for name in names
                if (command := self.get_command(ctx, name))
            ]
            with formatter.section(heading):
                formatter.write_dl(rows)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            import difflib

            matches = difflib.get_close_matches(args[0], self.list_commands(ctx), n=1)
            ctx.fail(f"unknown command {args[0]!r}" + (f"; did you mean {matches[0]!r}?" if matches else ""))
        name, command, args = super().resolve_command(ctx, args)
        if command is None or isinstance(command, click.Group) or ctx.resilient_parsing:
            return name, command, args
        return name, _with_warnings(command), normalise(command, click.Context(command, ctx, name), args)


def _with_warnings(command: click.Command) -> click.Command:
    def callback(**params: Any) -> Any:
        assert command.callback is not None
        warn_about_ignored_options(click.get_current_context())
        return command.callback(**params)

    checked = copy.copy(command)
    checked.callback = callback
    return checked
