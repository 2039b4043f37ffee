"""Recognise a client's dialogs about its permission mode. Only Claude Code has any.

They are not in its record, because a run knows only an agent's profile, which can start any client.
"""


def is_optional(dialog: str) -> bool:
    """Return whether a dialog only offers to change the client's settings, as it may at any start."""
    return dialog.endswith("\nenter to confirm · esc to decline")
