"""Warn about options that have no effect in combination with others.

Such a command still runs, because scripts may depend on that. Combinations that contradict each other are refused by
the commands themselves.
"""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from fleettrio.cli.common.output import warn_ignored
from fleettrio.send_options import SEND_OPTIONS


class _Rule(NamedTuple):
    """`options`, separated by spaces, have no effect if `applies` is true for the command's parsed parameters."""

    options: str
    condition: str
    applies: Callable[[Mapping[str, Any]], object]


_NEEDS_WAIT = _Rule("--timeout", "without --wait", lambda given: not given["wait"])
_NO_WAIT = _Rule("--timeout", "with --no-wait", lambda given: not given["wait"])
_NEEDS_NAME = _Rule("--take", "without --name", lambda given: "name" in given and not given["name"])
"""Applies to every command that has both options: `attach`, and the command of each harness."""

RULES: Mapping[str, tuple[_Rule, ...]] = {
    "fleettrio send": (
        _NEEDS_WAIT._replace(applies=lambda given: not (given["wait"] or given["each"])),
        _Rule(
            " ".join(option.flag for name, option in SEND_OPTIONS.items() if name not in ("after_s", "files")),
            "with --retry, which resends the message unchanged",
            lambda given: given["retry"],
        ),
        _Rule("--literal", "without --each", lambda given: not given["each"]),
        _Rule("--on-stale", "with --no-causal", lambda given: given["no_causal"] and given["on_stale"] == "note"),
    ),
    "fleettrio broadcast": (_NEEDS_WAIT,),
    "fleettrio spawn": (_NO_WAIT,),
    "fleettrio stop": (
        _NO_WAIT._replace(applies=lambda given: not (given["wait"] or given["keep"])),
        _Rule("--reason --wait --timeout", "with --keep", lambda given: given["keep"]),
    ),
    "fleettrio attach": (
        _Rule(
            "--pid",
            "with --pane, --here, --herdr, --command or --transport",
            lambda given: any(given[name] for name in ("pane", "here", "herdr", "command", "transport")),
        ),
        _Rule(
            "--command --stream --transport --target",
            "with --takes pull",
            lambda given: given["takes"] == "pull" and given["transport"] != "herdr",
        ),
    ),
    "fleettrio claim": (_Rule("--lapsed", "with --list", lambda given: given["listed"]),),
    "fleettrio doctor": (
        _Rule("--limit", "without --probe", lambda given: not given["harness"]),
        _Rule("--fix", "with --probe", lambda given: given["harness"]),
        _Rule("--json", "with --fix", lambda given: given["fix"] and not given["harness"]),
    ),
    "fleettrio up": (
        _Rule("--wait-ready", "with --foreground", lambda given: given["foreground"]),
        _Rule("--login-env", "without --foreground", lambda given: not given["foreground"]),
    ),
    "fleettrio config path": (_Rule("--json", "when one path is named", lambda given: given["which"]),),
    "fleettrio dlq show": (_Rule("--body", "with --json", lambda given: given["as_json"]),),
    "fleettrio broker plan": (
        _Rule("--host --user --password-file", "with --policy", lambda given: given["policy"]),
        _Rule("--host", "with --apply", lambda given: given["apply"] and not given["as_json"]),
    ),
    "fleettrio bench": (
        _Rule("--rounds", "with plot", lambda given: given["kind"] == "plot"),
        _Rule("--rounds", "with --profile", lambda given: given["profile"]),
    ),
}
"""The rules of each command."""


def given_options(ctx: click.Context) -> dict[str, click.Option]:
    """Return the options that were given on the command line, by long name."""
    return {
        max(param.opts, key=len): param
        for param in ctx.command.params
        if isinstance(param, click.Option) and ctx.get_parameter_source(param.name) is ParameterSource.COMMANDLINE
    }


def _as_given(name: str, option: click.Option, ctx: click.Context) -> str:
    return option.secondary_opts[0] if option.secondary_opts and not ctx.params[option.name] else name


def warn_about_ignored_options(ctx: click.Context) -> None:
    """Print a warning for each option of a parsed command that will have no effect."""
    given = given_options(ctx)
    for name, option in given.items():
        if ctx.params.get(option.name) == option.default == "":  # typically an unset shell variable
            warn_ignored(name, "because its value is empty")
    for rule in (_NEEDS_NAME, *RULES.get(ctx.command_path, ())):
        names = [_as_given(name, given[name], ctx) for name in rule.options.split() if name in given]
        if names and rule.applies(ctx.params):
            warn_ignored(", ".join(names), rule.condition)
