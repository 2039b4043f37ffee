"""Options and output that several bridge commands share."""

import os
from collections.abc import Sequence
from pathlib import Path

import click

from fleettrio.bridge.amq.names import NAME_RULE, is_name
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.refusals import HINTS, Refusal
from fleettrio.cli.common.output import note, print_error
from fleettrio.errors import FAILED

RESTART = "updated fleettrio.toml; if the daemon runs, restart it: fleettrio restart"
_SHOWN_PER_REASON = 5


def examples(*lines: str) -> str:
    """Return a help epilog with one example for each list of arguments."""
    return "\b\nExamples:" + "".join(f"\n  fleettrio-bridge {line}" for line in lines)


def one_name(_ctx: click.Context, _param: click.Parameter, value: str | None) -> str:
    """Validate an AMQ host name or handle. Convert an omitted value to an empty string."""
    if value is not None and not is_name(value):
        raise click.BadParameter(f"{value[:80]!r} is not a valid name ({NAME_RULE})")
    return value or ""


def name_list(ctx: click.Context, param: click.Parameter, values: Sequence[str]) -> tuple[str, ...]:
    """Validate the names of a repeatable, comma-separated option."""
    return tuple(one_name(ctx, param, name.strip()) for value in values for name in value.split(","))


def _destination(_ctx: click.Context, _param: click.Parameter, value: str) -> str:
    host, _, handle = value.partition("/")
    if not (is_name(host) and is_name(handle)):
        raise click.UsageError(f"{value[:80]!r} is not HOST/HANDLE (each {NAME_RULE})")
    return value


def _root(_ctx: click.Context, _param: click.Parameter, value: str | None) -> Root:
    if value is None:
        from fleettrio.config.settings import load_config

        return Root(load_config().bridge_root)
    if not value or not value.isprintable():
        raise click.BadParameter("must be the path of a folder, in printable UTF-8")
    path = os.path.abspath(os.path.expanduser(value))
    if os.path.lexists(path) and not os.path.isdir(path):
        raise click.BadParameter(f"{path} is not a folder")
    return Root(Path(path))


destination_argument = click.argument("destination", metavar="HOST/HANDLE", callback=_destination)
root_option = click.option("--root", metavar="FOLDER", callback=_root, help="Bridge root. Default: the daemon's.")
allow_source_option = click.option(
    "--allow-source-host",
    "sources",
    metavar="HOST",
    multiple=True,
    callback=name_list,
    help="Accept only these hosts, instead of the peers in bridge.toml. Each still needs a trusted key. Repeatable.",
)


def report_refusals(refusals: Sequence[Refusal]) -> int:
    """Print the first refusals of each reason with one hint, to standard error. Return the exit code."""
    for reason, hint in HINTS.items():
        lines = [f"refused {each.item} ({reason}): {each.detail}" for each in refusals if each.reason == reason]
        if len(lines) > _SHOWN_PER_REASON:
            lines[_SHOWN_PER_REASON:] = [f"refused {len(lines) - _SHOWN_PER_REASON} more ({reason})"]
        if lines:
            print_error("\n".join(lines), hint)
    if count := sum(each.quarantined for each in refusals):
        note(f"{count} quarantined; after fixing the cause, run `fleettrio-bridge apply-file --retry`")
    return FAILED if refusals else 0
