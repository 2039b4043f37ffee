"""Observe and control a `fleettrio.demo.worker` process through its log and hold files."""

import json
import sys
from pathlib import Path
from typing import Any


class WorkerLog:
    """A worker's event log. Only the worker writes it, so stories can use it as independent evidence."""

    def __init__(self, folder: Path, name: str) -> None:
        self._log = folder / f"{name}.jsonl"
        self.hold_file = folder / f"{name}.hold"

    @property
    def command(self) -> list[str]:
        """The command line that starts the worker."""
        program = [sys.executable, "-P", "-m", "fleettrio.demo.worker"]
        return [*program, "--log", str(self._log), "--hold", str(self.hold_file)]

    def events(self, name: str) -> list[dict[str, Any]]:
        """Return the logged events called `name`, oldest first."""
        lines = self._log.read_bytes().split(b"\n")[:-1] if self._log.exists() else []
        return [event for event in map(json.loads, lines) if event["event"] == name]

    def find(self, name: str, short: str) -> dict[str, Any] | None:
        """Return the latest event called `name` for the message with the short id `short`."""
        return next((event for event in reversed(self.events(name)) if event["id"] == short), None)

    def hold(self) -> None:
        """Make the worker withhold its replies until `release`."""
        self.hold_file.touch()

    def release(self) -> None:
        self.hold_file.unlink(missing_ok=True)
