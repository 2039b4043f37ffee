"""`fleettrio logs`: print and follow the daemon's log.

The command reads the files itself, so it works while the daemon is stopped or stuck, and their permissions decide who
may use it. Only `--trace` asks the daemon, with the caller's rights.
"""

import collections
import contextlib
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import click

from fleettrio._util.locks import lock_holder
from fleettrio._util.logfile import LogReader
from fleettrio._util.processes import has_open
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.log_view import LEVELS, Entry, format_json, format_text, parse_lines
from fleettrio.cli.common.output import note, warn
from fleettrio.cli.common.streams import sleep_while_read
from fleettrio.config.paths import Paths, resolve_paths
from fleettrio.config.settings import load_config
from fleettrio.daemon.store.queries import MIN_ID_CHARS
from fleettrio.errors import USAGE, ConfigError, FleetTrioError
from fleettrio.ids import short_id
from fleettrio.schema import Trace, Traced
from fleettrio.wire.gids import is_msg_id, is_trace_id

_DEFAULT_LINES = 50
_POLL_S = 0.2
_DEBUG_HINT = 'delivery steps are logged only with `level = "debug"` in [log]'


def _line_count(_ctx: click.Context, _param: click.Parameter, value: str | None) -> int | None:
    if value is None:
        return None
    if value == "all":
        return sys.maxsize
    if not value.isdecimal() or len(value) > 18:
        raise click.BadParameter("must be a number of lines, or `all`")
    return int(value)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio logs -f\n"
    "  fleettrio logs --trace 9f31c2d4\n"
    "  fleettrio logs --level warning -n all --json"
)
@click.option("--follow", "-f", is_flag=True, help="Keep printing new lines until interrupted.")
@click.option(
    "--lines",
    "--tail",
    "-n",
    metavar="N|all",
    callback=_line_count,
    help=f"Start with the last N matching lines (default: {_DEFAULT_LINES}, or all with --trace).",
)
@click.option("--trace", "trace_id", metavar="ID", help="Show only the lines about this conversation.")
@click.option("--level", type=click.Choice(LEVELS), default="debug", help="Hide records below this level.")
@click.option("--json", "as_json", is_flag=True, help="Output one JSON object per line.")
def logs(follow: bool, lines: int | None, trace_id: str | None, level: str, as_json: bool) -> int:
    """Show the daemon's log.

    Reads this host's log, including its rotated files, whether or not the daemon is running.

    ID is a trace id, a message id, a prefix or suffix of either (at least 4 characters), or @last. A message id selects
    its whole conversation. The default log level records refusals, dead letters and alarms. For every delivery
    step, use `fleettrio trace` or the log level debug.
    """
    path = _locate_log(resolve_paths(os.environ))
    if not path.exists():
        note(f"{path} does not exist yet; {'waiting for it' if follow else '`fleettrio up` creates it'}")
    ids = set() if trace_id is None else _resolve_trace(trace_id.lower(), path, may_be_future=follow)
    hidden = LEVELS[: LEVELS.index(level)]
    render = format_json if as_json else format_text
    if lines is None:
        lines = sys.maxsize if ids else _DEFAULT_LINES

    def matching(entries: Iterable[Entry]) -> Iterator[Entry]:
        return (entry for entry in entries if entry.level not in hidden and (not ids or _is_about(entry, ids)))

    normal_ends = [KeyboardInterrupt] if follow else []
    with contextlib.suppress(*normal_ends), contextlib.closing(LogReader(path)) as reader:
        last = collections.deque(matching(parse_lines(reader.read(final=not follow))), lines)
        if ids and lines and not last:
            note(f"no line matches; {_DEBUG_HINT}. To see them now, run `fleettrio trace {trace_id}`")
        _print(last, render)
        if follow:
            _print(matching(parse_lines(_follow(reader))), render)
    return 0


def _print(entries: Iterable[Entry], render: Callable[[Entry], str]) -> None:
    for entry in entries:
        print(render(entry))


def _follow(reader: LogReader) -> Iterator[bytes]:
    """Yield new lines forever. Raise `BrokenPipeError` once the output pipe is closed, even if the log is idle."""
    while True:
        sleep_while_read(_POLL_S)
        yield from reader.read()


def _locate_log(paths: Paths) -> Path:
    """Return the log's path, and name any other place that the daemon's output goes to."""
    path = output = paths.log_file
    try:
        file = load_config(os.environ, paths).log.file
    except ConfigError:
        warn(f"reading {output}, because the configuration is invalid; run `fleettrio config check`")
        file = ""
    if file and file not in ("/dev/stdout", "/dev/stderr"):
        path = Path(file)
    if path.exists() and not path.is_file():
        raise FleetTrioError(
            f"cannot read the log from {path}, which is not a regular file",
            hint="set `file` in [log] to a regular file, then run `fleettrio restart`",
        )
    if (pid := lock_holder(paths.store)) and not has_open(pid, os.path.realpath(path)):
        warn(
            f"the running daemon (process {pid}) does not write to {path}. It logs to the terminal or supervisor that "
            "ran `fleettrio up --foreground`, or to the `file` that [log] named when it started"
        )
    if path != output and output.is_file() and output.stat().st_size:
        note(f"start-up errors and crashes are in {output}")
    return path


def _is_about(entry: Entry, ids: set[str]) -> bool:
    """Return whether the entry has one of `ids`. If so, add its other id, because some lines have only one of them."""
    if entry.trace_id not in ids and entry.msg_id not in ids:
        return False
    ids.update(filter(None, (entry.trace_id, entry.msg_id)))
    return True


def _resolve_trace(given: str, path: Path, *, may_be_future: bool) -> set[str]:
    """Return the trace id and message ids of a conversation.

    Search the log if the daemon cannot resolve `given`: it may be stopped, and it stores no refused or pruned messages.
    """
    if len(given) < MIN_ID_CHARS:
        raise click.BadParameter(f"give at least {MIN_ID_CHARS} characters of the id", param_hint="--trace")
    try:
        with connect() as client:
            traced: Traced = client.call("trace", Trace(given))
    except FleetTrioError as error:
        if given == "@last" or error.exit_code == USAGE:
            raise
        problem = error
    else:
        return {traced.trace_id, *(message.msg_id for message in traced.messages)}
    if ids := _search_log(given, path):
        return ids
    if may_be_future and (is_trace_id(given) or is_msg_id(given)):
        return {given}
    raise FleetTrioError(
        f"no id in the log starts or ends with {given!r}, and the daemon could not look it up: {problem}",
        hint=f"check the id; {_DEBUG_HINT}",
    )


def _search_log(given: str, path: Path) -> set[str]:
    """Return the logged ids of the conversation that `given` names, if any. Trace ids take precedence."""

    def is_named(full_id: str) -> bool:
        return full_id.startswith(given) or full_id.endswith(given)

    with contextlib.closing(LogReader(path)) as reader:
        pairs = {(entry.trace_id, entry.msg_id) for entry in parse_lines(reader.read(final=True))}
    trace_of = {msg_id: trace_id for trace_id, msg_id in pairs if trace_id}
    found = {trace_id for trace_id, _ in pairs if is_named(trace_id)}
    found = found or {trace_of.get(msg_id, msg_id) for _, msg_id in pairs if is_named(msg_id)}
    if len(found) > 1:
        candidates = ", ".join(sorted(map(short_id, found))[:6])
        raise click.BadParameter(f"{given!r} matches several traces: {candidates}", param_hint="--trace")
    return found | {msg_id for trace_id, msg_id in pairs if msg_id and trace_id in found}
