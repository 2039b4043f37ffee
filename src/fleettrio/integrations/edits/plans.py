"""The edits that setup makes for a harness."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from fleettrio.integrations.edits.entries import Edit
from fleettrio.integrations.edits.json_edit import Entry


class Plan(msgspec.Struct, frozen=True):
    """The edits to one harness's settings. Their contents are the same on every machine."""

    folder: Path
    """The harness's settings folder, which exists if the harness has ever been run."""
    edits: tuple[Edit, ...]
    advice: str
    """Advice that is shown to the user after setup."""
    hashed: Path | None = None
    """A file whose entries the user has approved by hash. Setup keeps older entries there while they work."""


def hook_entries(groups: Mapping[str, list[dict[str, Any]]]) -> tuple[Entry, ...]:
    """Return the entries that add handler groups to the `hooks` object, by event."""
    return tuple(Entry(("hooks", event, ""), group) for event, found in groups.items() for group in found)


def home_of(env: Mapping[str, str]) -> Path:
    return Path(env.get("HOME") or Path.home())
