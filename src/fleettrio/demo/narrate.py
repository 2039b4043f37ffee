"""The demo's output, which is coloured on a terminal and plain in a pipe.

A slow step reports its progress: on a terminal in a single updating line, and elsewhere in an occasional new line.
"""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import TextIO

from fleettrio.errors import FleetTrioError

QUIET_S = 2.0
LIVE_EVERY_S = 0.5
LINE_EVERY_S = 20.0
_POLL_INTERVAL_S = 0.1
_MAX_BACK_OFF_S = 0.5
_BOLD, _DIM, _GREEN, _RED, _CYAN, _PLAIN = "\x1b[1m", "\x1b[2m", "\x1b[32m", "\x1b[31m", "\x1b[36m", "\x1b[0m"
_CLEAR = "\r\x1b[K"


class WaitTimeout(FleetTrioError):
    """A condition did not become true within its timeout."""


class Narrator:
    """Prints titles, steps, results and progress. It may be used from several threads."""

    def __init__(self, out: TextIO | None = None, env: Mapping[str, str] | None = None) -> None:
        self._out = sys.stdout if out is None else out
        self._is_terminal = self._out.isatty()
        self._is_coloured = self._is_terminal and not (os.environ if env is None else env).get("NO_COLOR")
        self._lock = threading.Lock()
        self._is_live = False

    def title(self, text: str) -> None:
        self._line("")
        self._line(self._paint(_BOLD, text))

    def say(self, text: str) -> None:
        self._line(f"   {text}")

    def passed(self, text: str) -> None:
        self._line(f"   {self._paint(_GREEN, '✓')} {text}")

    def failed(self, text: str) -> None:
        first, *rest = text.split("\n")
        self._line(f"   {self._paint(_RED, '✗')} {first}")
        for line in rest:
            self._line(f"     {line}")

    def plain(self, text: str) -> None:
        """Print `text` without indentation or colour."""
        self._line(text)

    def show(self, text: str) -> None:
        """Show `text` until the next output replaces it. Nothing is printed unless the output is a terminal."""
        if self._is_terminal:
            self._write_progress(text)

    def id(self, short: str) -> str:
        """Highlight a short message id."""
        return self._paint(_CYAN, short)

    @contextlib.contextmanager
    def progress(self, what: str) -> Iterator[None]:
        """Print `what` and the elapsed time while the block runs, unless it ends soon."""
        finished = threading.Event()
        reporter = threading.Thread(target=self._report_progress, args=(what, finished), daemon=True)
        reporter.start()
        try:
            yield
        finally:
            finished.set()
            reporter.join()

    def until[T](self, what: str, find: Callable[[], T | None], limit_s: float) -> T:
        """Poll `find` and return its first truthy result. Raise `WaitTimeout` after `limit_s` seconds.

        `what` completes the phrase "waiting for ..." in progress lines and in the error.
        """
        deadline = time.monotonic() + limit_s
        with self.progress(f"waiting for {what}"):
            while True:
                began = time.monotonic()
                if found := find():
                    return found
                if time.monotonic() > deadline:
                    raise WaitTimeout(f"timed out after {limit_s:g} s waiting for {what}")
                # A poll may run a command, so leave the processor to the awaited processes for as long as it took.
                time.sleep(_POLL_INTERVAL_S + min(time.monotonic() - began, _MAX_BACK_OFF_S))

    def _report_progress(self, what: str, finished: threading.Event) -> None:
        started = time.monotonic()
        pause = QUIET_S if self._is_terminal else LINE_EVERY_S
        while not finished.wait(pause):
            self._write_progress(f"{what} ({time.monotonic() - started:.0f} s)")
            pause = LIVE_EVERY_S if self._is_terminal else LINE_EVERY_S

    def _write_progress(self, what: str) -> None:
        text = f"   {self._paint(_DIM, f'… {what}')}"
        with self._lock:
            self._out.write(f"{_CLEAR}{text}" if self._is_terminal else f"{text}\n")
            self._out.flush()
            self._is_live = self._is_terminal

    def _line(self, text: str) -> None:
        with self._lock:
            self._out.write(f"{_CLEAR if self._is_live else ''}{text}\n")
            self._out.flush()
            self._is_live = False

    def _paint(self, colour: str, text: str) -> str:
        return f"{colour}{text}{_PLAIN}" if self._is_coloured else text
