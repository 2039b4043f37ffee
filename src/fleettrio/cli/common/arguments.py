"""Normalise a command's arguments before click parses them.

`Group` applies this to every command, so that all of them treat `~`, encodings, repeated options and free text alike.
"""

import collections
import re
import sys

import click

from fleettrio.cli.common.options import BodyArgument, TimeType, WaitOption
from fleettrio.cli.common.output import warn, warn_ignored
from fleettrio.cli.common.paths import DirectoryDeleted, expand_home, working_directory

ENCODING_HINT = "use UTF-8 throughout, or set PYTHONUTF8=0 and LANG to the encoding of your terminal"
_OPTION_LIKE = re.compile(r"-+[^\W\d]")
_SHORT_DURATION = re.compile(r"\d+(\.\d+)?(s|m|min|h|d)")
_PATH_METAVARS = frozenset({"FILE", "FOLDER", "PANE"})
"""Options that take a local path without having a path type. A pane's address may start with a socket path."""


def takes_body(command: click.Command) -> bool:
    """Return whether the command's last argument is free text."""
    return any(isinstance(param, BodyArgument) for param in command.params)


def normalise(command: click.Command, ctx: click.Context, args: list[str]) -> list[str]:
    """Return `args` as options followed by `--` and the positional arguments. Unknown options are left for click."""
    declared = [param for param in command.get_params(ctx) if isinstance(param, click.Option)]
    options = {name: option for option in declared for name in (*option.opts, *option.secondary_opts)}
    named: list[str] = []
    positional: list[str] = []
    seen: dict[click.Option, str] = {}
    rest = collections.deque(args)
    while rest and (arg := rest.popleft()) != "--":
        arg = _unbundle(arg, options, rest)
        name, equals, value = arg.partition("=")
        option, following = options.get(name), rest[0] if rest else ""
        if option is None:
            is_text = not _has_dash(arg) or (takes_body(command) and not _OPTION_LIKE.match(arg))
            (positional if is_text else named).append(arg)
            if (retyped := re.sub("^[\u2013\u2014]", "--", name)) in options:
                warn(f"{arg!r} starts with a typographic dash and was not read as {retyped}")
            continue
        if isinstance(option, WaitOption) and not equals:
            _check_after_wait(following, ctx)
            arg = f"{name}={option.bare_value}"
        elif _takes_value(option, equals, following):
            if not equals and not rest:
                return [*named, arg]  # click reports the missing value
            long_name = name if name.startswith("--") else max(option.opts, key=len)  # `-n=5` would mean "=5"
            arg = f"{long_name}={_option_value(option, value if equals else rest.popleft(), rest, ctx)}"
        earlier = seen.get(option, arg)
        if earlier != arg and not option.multiple and (not option.is_flag or option.secondary_opts):
            warn_ignored(f"the earlier {earlier.partition('=')[0]}", f"because {name} overrides it")
        seen[option] = arg
        named.append(arg)
    return [*named, "--", *_positional_values(command, [*positional, *rest], ctx)]


def _unbundle(arg: str, options: dict[str, click.Option], rest: collections.deque[str]) -> str:
    """Split bundled short options, as in `-fn 5`: return the first flag, and put the others back into `rest`."""
    first = options.get(arg[:2])
    if first is None or not first.is_flag or f"-{arg[2:3]}" not in options:
        return arg
    rest.appendleft(f"-{arg[2:]}")
    return arg[:2]


def _has_dash(arg: str) -> bool:
    return arg.startswith("-") and arg != "-"


def _takes_value(option: click.Option, equals: str, following: str) -> bool:
    if option.is_flag:
        return False
    is_optional = isinstance(option.flag_value, str)
    return bool(equals) or not is_optional or (bool(following) and not _has_dash(following))


def _check_after_wait(following: str, ctx: click.Context) -> None:
    """Catch a value that was meant for `--wait`, and would be sent as the body."""
    if _SHORT_DURATION.fullmatch(following):
        raise click.UsageError(f"--wait does not take a duration; use --wait --timeout {following}", ctx)
    if following in ("answer", "delivered"):
        warn(f"{following!r} was read as an argument, not as the value of --wait; for that, write --wait={following}")
    elif TimeType.accepts(following):
        warn(f"{following!r} was read as an argument, not as a time limit; for that, use --wait --timeout")


def _option_value(option: click.Option, value: str, rest: collections.deque[str], ctx: click.Context) -> str:
    if _is_path(option):
        return _path(option, value, ctx)
    if isinstance(option.type, TimeType) and rest and TimeType.accepts(whole := f"{value} {rest[0]}"):
        warn(f"{rest[0]!r} was not read as part of {option.opts[0]}; to include it, quote {whole!r}")
    try:
        # With PYTHONUTF8=0, UTF-8 typed in an ASCII locale arrives as undecodable bytes.
        return value.encode("utf-8", "surrogateescape").decode()
    except UnicodeError:
        text = f"not valid {sys.getfilesystemencoding()}; {ENCODING_HINT}"
        raise click.BadParameter(text, ctx, option) from None


def _positional_values(command: click.Command, values: list[str], ctx: click.Context) -> list[str]:
    declared = [param for param in command.params if isinstance(param, click.Argument)]
    if not declared:
        return values
    params = declared + declared[-1:] * len(values)  # only the last argument can repeat
    return [
        _path(param, value, ctx) if _is_path(param) else value for param, value in zip(params, values, strict=False)
    ]


def _is_path(param: click.Parameter) -> bool:
    return isinstance(param.type, click.Path | click.File) or param.metavar in _PATH_METAVARS


def _accepts_dash(param: click.Parameter) -> bool:
    """Return whether the command decides what `-` means. Lists of paths are never written to, and report each path."""
    if param.multiple or param.nargs != 1 or param.metavar == "PANE":
        return True
    return isinstance(param.type, click.File) or getattr(param.type, "allow_dash", False)


def _path(param: click.Parameter, value: str, ctx: click.Context) -> str:
    if value == "-" and not _accepts_dash(param):
        raise click.BadParameter("this cannot be standard input or output; give a path, such as ./-", ctx, param)
    path = expand_home(value)
    is_inside = path not in ("", "-") and not path.startswith(("/", "../")) and param.metavar != "PANE"
    if is_inside and not working_directory():
        raise click.BadParameter(f"{path!r} is relative, and {DirectoryDeleted()}", ctx, param)
    return path
