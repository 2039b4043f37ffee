"""Read the events that `fleettrio-hook` saved because the daemon was down or too slow to answer.

Each is a file `STAMP.HARNESS` with the hook's input; STAMP is the monotonic time in nanoseconds. The file `sessions`
lists the sessions of attached agents, so that the hook saves nothing from the user's other sessions.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from fleettrio._util.observe import get_logger
from fleettrio.errors import FleetTrioError
from fleettrio.identity.private_files import make_private_folder, write_private
from fleettrio.schema import Hook

__all__ = ("Spool",)

_NAME = re.compile(r"(\d{20})\.([\w-]+)")

log = get_logger("hooks")


class Spool:
    """The directory of saved hook events."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._sessions: set[str] | None = None

    def watch(self, sessions: set[str]) -> None:
        """Publish the sessions whose events are to be saved."""
        if sessions == self._sessions and os.path.exists(self._folder / "sessions"):
            return
        self._sessions = sessions
        try:
            make_private_folder(self._folder)
            write_private(self._folder / "sessions", "\n".join(sessions).encode(), replace=True)
        except (OSError, FleetTrioError) as error:
            log.warning("cannot write the hook spool", reason=str(error))

    def drain(self) -> Iterator[Hook]:
        """Yield the saved events, oldest first. Each is deleted once the caller has processed it."""
        names: list[str] = []
        with contextlib.suppress(OSError):
            names = sorted(os.listdir(self._folder))
        for match in filter(None, map(_NAME.fullmatch, names)):
            path = self._folder / match[0]
            with contextlib.suppress(OSError):
                yield Hook(match[2], path.read_bytes(), f"STAMP={match[1]}".encode())
                path.unlink()
