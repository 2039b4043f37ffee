"""What a client needs from the boundary of a run."""

from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.harnesses.folder_copy import ClientFolder
from fleettrio.integrations.harnesses.logins import Login
from fleettrio.integrations.harnesses.unattended import Unattended


class OwnFolder(ClientFolder, frozen=True, kw_only=True):
    """The folder with a client's logins."""

    logins: tuple[Login, ...]
    settings: Callable[[Mapping[str, str]], list[Path]]
    """Return the user's settings that may have a key too."""


class Needs(msgspec.Struct, frozen=True, kw_only=True):
    """How one client works inside the boundary."""

    prepare: Callable[[Unattended, Boundary], Boundary]
    """Create what it needs, and add that to the boundary of a check. May raise `ConfigError` or `OSError`."""
    providers: Callable[[Unattended], list[str]]
    """Return the model providers that its user has selected. A project's settings do not count."""
    own_folder: OwnFolder | None
    """None if its commands have fewer rights than itself, so that it can work in its user's folder."""
