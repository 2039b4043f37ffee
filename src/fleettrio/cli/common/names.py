"""Check the names of hosts, agents and contacts that are given on the command line."""

import click

from fleettrio.wire.gids import NAME_RULE, is_name


def check_name(value: str | None, noun: str, option: str = "") -> None:
    """Raise `click.UsageError` if a name is given and invalid."""
    if value is not None and not is_name(value):
        place = f" for {option}" if option else ""
        raise click.UsageError(f"invalid {noun} {value!r}{place} ({NAME_RULE})")
