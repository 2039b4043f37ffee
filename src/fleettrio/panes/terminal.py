"""Types that describe a terminal, independent of the multiplexer that hosts it."""

from typing import Literal

import msgspec

from fleettrio.errors import FleetTrioError

__all__ = ("DOUBLE_ESCAPE", "OLDEST_TMUX", "EnterForm", "PaneFacts", "Screen", "TerminalError")

DOUBLE_ESCAPE = "Escape Escape"
"""The key name for two presses that reach the program together."""

OLDEST_TMUX = (3, 2)
EnterForm = Literal["Enter", "C-m"]
"""Enter as a named key or as the equivalent control key. Some programs accept only one of the two."""


class TerminalError(FleetTrioError):
    """A multiplexer command failed. `may_have_run` is False if it certainly had no effect."""

    def __init__(self, message: str, *, may_have_run: bool = False, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.may_have_run = may_have_run


class PaneFacts(msgspec.Struct, frozen=True, kw_only=True):
    """Metadata of a terminal. Fields that a multiplexer cannot report keep their defaults."""

    pane: str
    pid: int
    """The pane's initial process."""
    tty: str
    width: int
    height: int
    cursor_x: int
    cursor_y: int
    dead: bool = False
    in_mode: bool = False
    """Whether the pane is in copy mode, or another mode in which the multiplexer consumes keys."""
    input_disabled: bool = False
    """The multiplexer discards all input to this terminal."""
    alternate: bool = False
    takes_brackets: bool | None = None
    """Whether the program enabled bracketed paste. None if the multiplexer does not report it (tmux 3.3)."""
    command: str = ""
    title: str = ""


class Screen(msgspec.Struct, frozen=True):
    """A snapshot of a terminal's metadata and visible lines, with trailing spaces removed."""

    facts: PaneFacts
    lines: tuple[str, ...]
