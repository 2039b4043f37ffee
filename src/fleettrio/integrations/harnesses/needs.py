"""What a client needs from the boundary of a run."""

from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from fleettrio.boundary.rules import Boundary
from fleettrio.integrations.harnesses.unattended import Unattended


class Login(msgspec.Struct, frozen=True, kw_only=True):
    """A JSON file with tokens that a client refreshes. The keys are paths with dots."""

    name: str
    is_table: bool
    """Whether the file has one login under each of its keys, such as the names of providers."""
    access_key: str
    refresh_key: str
    time_key: str
    """A number or an ISO time, which grows with each refresh."""
    account: Callable[[object], tuple[object, ...]]
    """Return the values that a refresh of this login keeps. It may fill in one that is None."""


class OwnFolder(msgspec.Struct, frozen=True, kw_only=True):
    """The folder with a client's logins, in place of which a run's agents get a copy."""

    locate: Callable[[Mapping[str, str]], Path]
    """Return the user's."""
    copy_name: str
    """Its path in the folder that the host keeps for this client."""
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
