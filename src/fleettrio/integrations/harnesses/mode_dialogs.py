"""Recognise a client's dialogs about its permission mode. Only Claude Code has any.

They are not in its record, because a run knows only an agent's profile, which can start any client.
"""

from __future__ import annotations

__all__ = ("is_optional", "lacks_automatic_mode")


def is_optional(dialog: str) -> bool:
    """Return whether a dialog only offers to change the client's settings, as it may at any start."""
    return dialog.endswith("\nenter to confirm · esc to decline")


def lacks_automatic_mode(screen: str) -> bool:
    """Return whether a screen says that the provider cannot review requests. No hook can decide those that follow."""
    return "Auto mode can't check actions in this session" in screen
