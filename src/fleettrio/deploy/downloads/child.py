"""Run a downloading program, and report its progress and its failure."""

import subprocess
from collections.abc import Callable, Mapping, Sequence

import msgspec

from fleettrio.errors import FleetTrioError


class Reporter(msgspec.Struct, frozen=True):
    """The callbacks that inform the user. The text may come from a server, so they must sanitise it."""

    note: Callable[[str], None] = lambda _: None
    """Prints a line that stays."""
    progress: Callable[[str], None] = lambda _: None
    """Replaces a transient line."""


class DownloadError(FleetTrioError):
    """A download failed, and nothing was installed.

    `reason` is one of `unsupported-platform`, `pip`, `index` (a channel cannot be read), `no-package`, `transfer`,
    `checksum`, `disk` and `unpack`.
    """

    def __init__(self, reason: str, message: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.reason = reason

    def offering(self, alternative: str) -> DownloadError:
        """Return this error with a hint that ends in another way to get the programs."""
        return DownloadError(self.reason, str(self), "; or ".join(filter(None, (self.hint, alternative))))


def run_child(command: Sequence[str], env: Mapping[str, str], on_line: Callable[[str], None]) -> int:
    """Pass each line of a program's output and errors to `on_line`, and return its exit code.

    The program has ended when this returns or raises, so the caller can delete its files.
    """
    with subprocess.Popen(
        command,
        env=env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
        errors="replace",
    ) as child:
        assert child.stdout is not None
        try:
            for line in child.stdout:
                if line.strip():
                    on_line(line.strip())
            return child.wait()
        finally:
            child.kill()
            child.wait()
