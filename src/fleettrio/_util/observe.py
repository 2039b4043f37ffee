"""Logging, counters, and the fail points at which tests crash the daemon.

Every line logged inside `log_context(...)` carries `trace_id` and `msg_id`. Message bodies, URLs and secrets are never
logged.
"""

import contextlib
import logging
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TextIO, cast

import structlog
from structlog.typing import EventDict, FilteringBoundLogger, Processor, WrappedLogger

from fleettrio._util.logfile import RepeatCollapser, RotatingFile
from fleettrio._util.usertext import escaped
from fleettrio.errors import ConfigError

FAILPOINT_VARIABLE = "FLEETTRIO_FAILPOINT"
FAILPOINT_EXIT = 137
"""The status that a shell reports after SIGKILL, which a fail point simulates."""

_LEVELS = {"debug": logging.DEBUG, "info": logging.INFO, "warning": logging.WARNING, "error": logging.ERROR}
_FORBIDDEN = frozenset({"body", "url", "uri", "uris", "password", "token", "seed"})


def set_up_log(
    stream: TextIO | None = None,
    *,
    level: str = "info",
    form: str = "auto",
    file: str = "",
    clean: Callable[[str], str] = escaped,
    default_file: Path | None = None,
) -> TextIO:
    """Direct the log to `file`, or else to `stream` (by default standard error), and return the target.

    A file is rotated. So is `default_file`, if standard error has been redirected to it. Every logged string passes
    through `clean`, because it may come from a peer. Raise `ConfigError` if the file cannot be opened.
    """
    target = _open_log(file, default_file) or stream or sys.stderr
    as_console = form == "console" or (form == "auto" and target.isatty())
    # Use plain tracebacks: richer ones show local variables, which may hold message bodies.
    as_lines = structlog.dev.ConsoleRenderer(
        colors=target.isatty(), exception_formatter=structlog.dev.plain_traceback, sort_keys=False
    )
    renderer: Processor = as_lines if as_console else structlog.processors.JSONRenderer()
    processors: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        _drop_secrets,
        structlog.processors.format_exc_info,
        _cleaner(clean),
    ]
    structlog.configure(
        processors=[*processors, RepeatCollapser(renderer)],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(target),
        cache_logger_on_first_use=False,
    )
    return target


def error_stream(log_file: Path) -> TextIO:
    """Return standard error, which is rotated if it has been redirected to `log_file`."""
    return _open_log("", log_file) or sys.stderr


def _open_log(file: str, default_file: Path | None) -> TextIO | None:
    """Open the log's file, or return None if the log goes to a stream that is not ours to rotate."""
    path = Path(file) if file else default_file
    followers = [descriptor for descriptor in (1, 2) if path and _is_open_as(path, descriptor)]
    if path is None or not (file or 2 in followers):
        return None
    try:
        return cast("TextIO", RotatingFile(path, followers))
    except OSError as error:
        raise ConfigError(
            [f"log.file: {path} cannot be opened: {error.strerror}"], hint="create its folder, or choose another file"
        ) from error


def _is_open_as(path: Path, descriptor: int) -> bool:
    try:
        return os.path.samestat(path.stat(), os.fstat(descriptor))
    except OSError:
        return False


def get_logger(part: str) -> FilteringBoundLogger:
    """Return a logger that tags each line with the component name `part`."""
    logger: FilteringBoundLogger = structlog.get_logger(part=part)
    return logger


def is_debug_logged() -> bool:
    """Return whether `set_up_log` has selected the level `debug`. Hot paths check this once, at start-up."""
    return structlog.is_configured() and get_logger("").is_enabled_for(logging.DEBUG)


@contextlib.contextmanager
def log_context(*, trace_id: str = "", msg_id: str = "") -> Iterator[None]:
    """Add these ids to every line logged within the block, including by the functions that it calls."""
    bound = {key: value for key, value in (("trace_id", trace_id), ("msg_id", msg_id)) if value}
    with structlog.contextvars.bound_contextvars(**bound):
        yield


def _cleaner(clean: Callable[[str], str]) -> Processor:
    """Return a processor that applies `clean` to every string value, and to tracebacks line by line."""

    def cleaned(value: object) -> object:
        return clean(value) if isinstance(value, str) else value

    def process(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
        lines = str(event.get("exception", "")).split("\n")
        fields = {key: cleaned(value) for key, value in event.items()}
        if "exception" in event:
            fields["exception"] = "\n".join(map(clean, lines))
        return fields

    return process


def _drop_secrets(_logger: WrappedLogger, _method: str, event: EventDict) -> EventDict:
    """Redact the keys that may hold bodies or secrets, in case a caller logs one by mistake."""
    for key in _FORBIDDEN & event.keys():
        event[key] = "(not logged)"
    return event


class Counters:
    """Monotonic counters, keyed by a name and one label: `count("dead", "expired")`.

    Counters are never removed, so a label must come from a fixed set. `metrics.collector` exports them.
    """

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, str]] = Counter()

    def count(self, name: str, label: str = "", by: int = 1) -> None:
        self._counts[name, label] += by

    def value(self, name: str, label: str = "") -> int:
        return self._counts.get((name, label), 0)

    def labels(self, name: str) -> dict[str, int]:
        """Return the count for each label of `name`."""
        return {label: count for (known, label), count in sorted(self._counts.items()) if known == name}


COUNTERS = Counters()
"""The daemon's counters."""


class FailPoint:
    """Kills the process at a named step, to simulate a crash.

    Set `FLEETTRIO_FAILPOINT` to `name`, to `name:3` for the third time the step is reached, or to `name@9f31c2d4` for
    the message with that short id. Only `handling` and a recipient's steps, `R1` to `R8`, know their message.

    `os._exit` runs no handlers and flushes nothing, so the disk and peers see the same as after SIGKILL. One line is
    written to standard error first, so that a test can verify where the process died.
    """

    def __init__(self, env: Mapping[str, str]) -> None:
        name, _, number = env.get(FAILPOINT_VARIABLE, "").partition(":")
        self.name, _, self._msg_id_suffix = name.partition("@")
        self._passes_left = int(number) if number.isdecimal() else 1

    def passed(self, name: str, msg_id: str) -> None:
        if name != self.name or not msg_id.endswith(self._msg_id_suffix):
            return
        self._passes_left -= 1
        if self._passes_left <= 0:
            os.write(2, f"failpoint {name}: exiting\n".encode())
            os._exit(FAILPOINT_EXIT)


_FAILPOINT = FailPoint(os.environ)


FAILPOINT_ARMED = bool(_FAILPOINT.name)
"""Whether a fail point is armed. Hot paths skip their fail point checks otherwise."""


def failpoint(name: str, *, msg_id: str = "") -> None:
    """Mark a step at which a test can crash the daemon. Costs one comparison if no fail point is armed."""
    _FAILPOINT.passed(name, msg_id)
