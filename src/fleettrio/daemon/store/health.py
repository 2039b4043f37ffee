"""Remember what went wrong with the store, for `status` and `doctor`.

An *incident* is kept in a file next to the store, because the store itself may be unusable. It outlives restarts and is
reported until the operator runs `fleettrio doctor --fix store`.
"""

import contextlib
from pathlib import Path
from typing import Literal

import msgspec

from fleettrio.errors import ConfigError, StoreError
from fleettrio.identity.private_files import write_private

IncidentKind = Literal["corrupt", "rolled-back", "recreated"]


class StoreHealth:
    """The latest error and the open incidents of one store. The store's threads report to it."""

    def __init__(self, store: Path) -> None:
        self._file = store.with_name(f"{store.name}.incidents")
        self.last_error: StoreError | None = None

    def incidents(self) -> dict[IncidentKind, str]:
        """Return the description of each open incident."""
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=dict[IncidentKind, str])
        except OSError, msgspec.MsgspecError:
            return {}

    def record(self, kind: IncidentKind, detail: str) -> None:
        """Open an incident, unless one of this kind is open already."""
        if kind not in (known := self.incidents()):
            with contextlib.suppress(ConfigError):  # a full disk must not turn a report into a second failure
                write_private(self._file, msgspec.json.encode(known | {kind: detail}), replace=True)

    def on_error(self, error: StoreError) -> None:
        """Note a failed read or write."""
        self.last_error = error
        if error.reason == "corrupt":
            self.record("corrupt", str(error))

    def clear(self) -> None:
        """Close all incidents."""
        self._file.unlink(missing_ok=True)
