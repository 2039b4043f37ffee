"""The file in which the adapter of a run's agent records what the runner must know.

It is a file so that nothing is lost or counted twice when the daemon, the runner or the agent restarts. The adapter
only appends lines, and the runner stores how far it has read.
"""

import contextlib
import os
from pathlib import Path

import msgspec

from fleettrio.schema.runs import Usage, Window


class Entry(msgspec.Struct, kw_only=True, omit_defaults=True):
    """One line."""

    about: str = ""
    """The client, its model and its login."""
    denied: str = ""
    question: str = ""
    usage: Usage | None = None
    """The tokens that no earlier entry has."""
    quota: list[Window] = []


def append_entry(file: Path, entry: Entry) -> None:
    """A full disk loses the entry. The line break comes first too, so that the next entry survives a partial one."""
    with contextlib.suppress(OSError), open(file, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as sink:
        sink.write(b"\n" + msgspec.json.encode(entry) + b"\n")


def read_entries(file: Path, offset: int = 0) -> tuple[list[Entry], int]:
    """Return the complete entries after `offset`, and the offset of their end."""
    try:
        with file.open("rb") as source:
            source.seek(offset)
            data = source.read()
    except FileNotFoundError:
        return [], offset
    end = data.rfind(b"\n") + 1
    entries = []
    for line in data[:end].split(b"\n"):
        with contextlib.suppress(msgspec.DecodeError):
            entries.append(msgspec.json.decode(line, type=Entry))
    return entries, offset + end
