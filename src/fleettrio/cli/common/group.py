"""The base classes for commands that have subcommands or many options."""

import copy
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Any

import click

from fleettrio.cli.common.arguments import normalise
from fleettrio.cli.common.ignored import warn_about_ignored_options
from fleettrio.cli.common.limits import check_limits


class SectionedCommand(click.Command):
    """A command whose help groups its options. `sections` maps each heading to its options, separated by spaces."""

    def __init__(self, *args: Any, sections: Mapping[str, str], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.sections = sections

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = (param for param in self.get_params(ctx) if isinstance(param, click.Option))
        rest = {option.opts[0]: record for option in options if (record := option.get_help_record(ctx))}
        rows = {heading: [rest.pop(name) for name in names.split()] for heading, names in self.sections.items()}
        for heading, records in {**rows, "Other options": list(rest.values())}.items():
            with formatter.section(heading):
                formatter.write_dl([(flags.ljust(20), text) for flags, text in records], col_max=20)


class Group(click.Group):
    """A command group that never truncates summaries and suggests a command for a mistyped name.

    It accepts `help COMMAND` for `COMMAND --help`, and `ls` for `list`. It also normalises the arguments of its
    commands, checks their limits, and warns about options that have no effect.
    """

    synonyms: Mapping[str, str] = MappingProxyType({})
    """What to suggest for a name that other programs use, where the closest spelling would mislead."""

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

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args[:1] == ["help"]:
            args = [*self._command_path(ctx, args[1:]), "--help"]
        return super().parse_args(ctx, args)

    def _command_path(self, ctx: click.Context, words: list[str]) -> list[str]:
        """Return the leading words that name a command. Its arguments are dropped, so that it cannot run."""
        if not words or words[0].startswith("-") or words[0] == "help":
            return []
        command = self.get_command(ctx, words[0])
        return [words[0], *(command._command_path(ctx, words[1:]) if isinstance(command, Group) else ())]

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[:1] == ["ls"] and self.get_command(ctx, "list"):
            args = ["list", *args[1:]]
        if args and not args[0].startswith("-") and self.get_command(ctx, args[0]) is None:
            import difflib

            closest = "".join(difflib.get_close_matches(args[0], self.list_commands(ctx), n=1))
            meant = self.synonyms.get(args[0], closest)
            ctx.fail(f"unknown command {args[0]!r}" + (f"; did you mean {meant!r}?" if meant else ""))
        name, command, args = super().resolve_command(ctx, args)
        if command is None or isinstance(command, click.Group) or ctx.resilient_parsing:
            return name, command, args
        return name, _with_checks(command), normalise(command, click.Context(command, ctx, name), args)


def _with_checks(command: click.Command) -> click.Command:
    def callback(**params: Any) -> Any:
        assert command.callback is not None
        check_limits(click.get_current_context())
        warn_about_ignored_options(click.get_current_context())
        return command.callback(**params)

    checked = copy.copy(command)
    checked.callback = callback
    return checked
