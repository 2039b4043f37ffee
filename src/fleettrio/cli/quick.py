"""Run the common forms of the most frequent commands without loading click, msgspec, Rich or `re`.

They are `send`, `reply`, `inbox --take`, `list`, `status`, `show`, `peek` and the overview, whose name here is empty.

Only the argument parser is specific to this module. It accepts a subset of what click accepts without a warning, and
has no side effects, so any other command line goes to click with its input unread. Once a command has started here it
never starts again: its work and output are those of the click command, and `cli.main` reports its errors.

Every module that this one loads must put its slow imports inside functions or under `TYPE_CHECKING`. Tests check that,
and compare the two parsers.
"""

from __future__ import annotations

import os
import sys

from fleettrio._util.locations import SOCKET_VARIABLE, socket_path
from fleettrio.cli.common.body import read_body, split_recipients
from fleettrio.cli.common.connect import connect_as
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.streams import prepare_streams
from fleettrio.cli.messages.sending import conclude, report, send_message, send_reply
from fleettrio.cli.messages.taking import MAX_TAKE, take_messages
from fleettrio.client.light import LightClient

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_UNITS = {"": 1, "s": 1, "m": 60, "h": 3_600, "d": 86_400}


def exit_if_handled(command: str, arguments: list[str]) -> None:
    """Run the command and exit the process, or return without any effect if click must parse its arguments."""
    try:
        positional, options = parse(command, arguments)
        socket = socket_path(os.environ)
    except ValueError, OSError:
        return
    prepare_streams()
    commands: dict[str, Callable[..., int]] = {"send": _send, "reply": _reply, "inbox": _take}
    try:
        if command in commands:
            code = commands[command](socket, positional, **options)
        else:
            code = _view(command)(lambda **how: connect_as(LightClient, socket, **how), *positional, **options)
        sys.stdout.flush()
        sys.stderr.flush()
    except BaseException as problem:  # noqa: BLE001 - `report_error` raises it again
        from fleettrio.cli.main import report_error

        raise SystemExit(report_error(command, arguments, problem)) from None
    os._exit(code)  # skip interpreter shutdown, which takes about as long as the request


def _send(
    socket: str,
    arguments: list[str],
    file: str | None = None,
    wait: str | None = None,
    as_json: bool = False,
    **options: Any,
) -> int:
    timeout = options.pop("timeout", _TIMEOUT_S)
    to, argument = split_recipients(arguments, has_file=file is not None)
    body = read_body(argument, file, True)
    with connect_as(LightClient, socket) as client:
        is_call = wait == "answer" and timeout > 0
        wait_s = timeout if wait else 0.0
        result = send_message(client, to, body, has_file=file is not None, is_call=is_call, wait_s=wait_s, **options)
        return conclude(client, result, wait=wait, timeout=timeout, as_json=as_json)


def _reply(socket: str, arguments: list[str], file: str | None = None, key: str = "", as_json: bool = False) -> int:
    body = read_body(arguments[1] if arguments[1:] else None, file, True)
    return report(send_reply(lambda: connect_as(LightClient, socket), arguments[0], body, key), as_json=as_json)


def _take(socket: str, _arguments: list[str], **options: Any) -> int:
    del options["take"]
    with connect_as(LightClient, socket) as client:
        return take_messages(client, **options)


def _view(command: str) -> Callable[..., int]:
    """Import the function that does the work of a command that only reports."""
    if command == "list":
        from fleettrio.cli.agents.roster_view import show_roster

        return show_roster
    if command == "status":
        from fleettrio.cli.admin.status_view import show_status

        return show_status
    if command == "show":
        from fleettrio.cli.common.message_view import show_message

        return show_message
    if command == "peek":
        from fleettrio.cli.agents.peek_view import show_agent

        return show_agent
    from fleettrio.cli.common.fleet_view import show_fleet

    return show_fleet


def parse(command: str, arguments: list[str]) -> tuple[list[str], dict[str, Any]]:
    """Return the positional arguments and the given options, under click's names. Raise `ValueError` if in doubt."""
    positional: list[str] = []
    options: dict[str, Any] = {}
    rest = arguments[::-1]
    while rest and (argument := rest.pop()) != "--":
        if argument == "-" or argument.startswith("- ") or not argument.startswith(("-", "\u2013", "\u2014")):
            positional.append(argument)
            continue
        name, value = _option(command, argument, rest)
        _require(name == "paths" or name not in options)
        options[name] = (*options.get(name, ()), value) if name == "paths" else value
    positional += reversed(rest)
    if command == "send":
        _require(positional and ("wait" in options or "timeout" not in options))
        _require("no_causal" not in options or options.keys().isdisjoint(("paths", "on_stale")))
    elif command == "reply":
        _require(1 <= len(positional) <= 2)
    elif command == "inbox":
        _require("take" in options and not positional and options.get("limit", 0) <= MAX_TAKE)
    elif command in ("show", "peek"):
        _require(len(positional) == 1 and positional[0].strip() and not positional[0].startswith("- "))
        # `ID@HOST` needs another client, and `peek` is refused with the token socket.
        _require("@" not in positional[0][1:] if command == "show" else not os.environ.get(SOCKET_VARIABLE))
    else:
        _require(not positional and not os.environ.get("_FLEETTRIO_COMPLETE"))  # a shell completes without arguments
    return positional, options


def _option(command: str, argument: str, rest: list[str]) -> tuple[str, object]:
    """Return the name and value of an option. `rest` has the arguments after it, in reverse order."""
    flag, equals, text = argument.partition("=")
    _require(flag in OPTIONS.get(command, ()))
    name, convert = OPTIONS[command][flag]
    if convert is None:
        _require(not equals)
        return name, True
    is_bare_wait = (command, argument) == ("send", "--wait")
    if not equals:
        text = "answer" if is_bare_wait else rest.pop() if rest else ""
    _require(text.strip() and text.isprintable() and (text == "-" or not text.startswith("-")))
    if rest and (is_bare_wait or convert is _duration):  # the next word may have been meant as part of the value
        _require(rest[-1] == "-" or rest[-1].startswith("--"))
    return name, convert(text)


def _require(condition: object) -> None:
    if not condition:
        raise ValueError("not a common form")


def _choice(*choices: str) -> Callable[[str], str]:
    return lambda text: choices[choices.index(text)]


def _integer(low: int, high: int) -> Callable[[str], int]:
    def convert(text: str) -> int:
        _require(low <= int(text) <= high)
        return int(text)

    return convert


def _duration(text: str) -> float:
    number = text.rstrip("smhd")
    _require(number.isascii() and number.isdigit() and len(number) <= 9 and text[len(number) :] in _UNITS)
    return float(number) * _UNITS[text[len(number) :]]


def _path(text: str) -> str:
    _require(not text.startswith("~") and working_directory())
    return text


def _file(text: str) -> str:
    _require(text == "-" or (os.path.isfile(text) and os.access(text, os.R_OK)))
    return _path(text)


# `make docs` writes this part from the click commands, with `scripts/quick_tables.py`. Each option has its parameter's
# name and the converter of its value, which is None for a flag.
# generated by quick_options
_TIMEOUT_S = 1800.0
OPTIONS: dict[str, dict[str, tuple[str, Callable[[str], object] | None]]] = {
    "send": {
        "--json": ("as_json", None),
        "--file": ("file", _file),
        "--key": ("key", str),
        "--wait": ("wait", _choice("answer", "delivered")),
        "--timeout": ("timeout", _duration),
        "--when": ("when", _choice("idle", "turn", "now")),
        "--intent": ("intent", _choice("directive", "handoff", "warning")),
        "--priority": ("priority", _integer(0, 9)),
        "--expires": ("expires", _duration),
        "--remind": ("remind", _duration),
        "--no-reply": ("no_reply", None),
        "--live": ("live", None),
        "--supersedes": ("supersedes", str),
        "--path": ("paths", _path),
        "--no-causal": ("no_causal", None),
        "--on-stale": ("on_stale", _choice("note", "drop")),
        "--claim": ("claim", str),
        "--any": ("any", None),
        "--queue": ("queue", None),
    },
    "reply": {
        "--json": ("as_json", None),
        "--file": ("file", _file),
        "--key": ("key", str),
    },
    "inbox": {
        "--json": ("as_json", None),
        "--take": ("take", None),
        "--wait": ("wait", _duration),
        "--from": ("sender", str),
        "--limit": ("limit", _integer(1, 1000)),
    },
    "list": {
        "--json": ("as_json", None),
    },
    "status": {
        "--json": ("as_json", None),
        "--check": ("check", None),
    },
    "show": {
        "--json": ("as_json", None),
    },
    "peek": {
        "--json": ("as_json", None),
        "--lines": ("lines", _integer(0, 200)),
        "-n": ("lines", _integer(0, 200)),
    },
}
# end
