"""What a harness reports about its session, and how that is read from its files."""

import enum
from collections.abc import Callable, Iterable
from datetime import datetime
from pathlib import Path

import msgspec

from fleettrio.core.model.outage import Outage
from fleettrio.ids import WallMs

TAIL_BYTES = 512 * 1024
"""How much of the end of a file to search for the session's state."""


class AgentState(enum.StrEnum):
    """The observed activity of an agent."""

    IDLE = "idle"
    WORKING = "working"
    BLOCKED = "blocked"
    """The agent shows a dialog or a permission prompt. A paste would be lost, and Enter would approve."""
    GONE = "gone"
    """The agent's pane or process has exited, or another program has replaced it."""
    UNKNOWN = "unknown"


class Report(msgspec.Struct, frozen=True):
    """A state that the harness reported. With `idle`, the other fields describe how the last turn ended."""

    state: AgentState
    at: WallMs
    turn: str = ""
    how: str = "interrupt"
    output: str | None = None
    problem: str = ""
    """Why the output is unfinished, or the harness's error message."""
    outage: Outage | None = None


class Prompt(msgspec.Struct, frozen=True):
    """An input to the model that a transcript records. `text` is None if the client wrote it."""

    text: str | None
    starts_turn: bool
    ended_work: tuple[str, ...] = ()
    is_resumption: bool = False
    """The client continues the work that a usage limit had stopped."""


class SessionFile(msgspec.Struct, frozen=True):
    """How to read the file that records the ends of turns which run no hook. All its functions may block."""

    parse: Callable[[Path, str], Report | None]
    """Return the state in the file of the session with this id, if any. May raise for unreadable content."""
    find: Callable[[str, int, Iterable[int]], Path | None] | None = None
    """Locate the file from the transcript's path and the harness's process id or, if that is 0, candidates for it.

    None if the file is the transcript itself.
    """
    watch_interrupts: Callable[[Path, str], Callable[[], bool]] | None = None
    """Return a test for whether the session has since been interrupted, if the state may not show that."""
    explain_end: Callable[[Path, str, Report], Report] | None = None
    """Add the cause to the end of a turn that no hook has reported, if the state does not show it."""

    def read(self, path: Path, session: str) -> Report | None:
        """Return None if the file is missing or has no usable state."""
        try:
            return self.parse(path, session)
        except OSError, ValueError, RecursionError, msgspec.DecodeError:
            return None


def wall_of(timestamp: datetime) -> WallMs:
    return WallMs(round(timestamp.timestamp() * 1000))
