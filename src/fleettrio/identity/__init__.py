"""This host's keys and the fleet file on disk."""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fleettrio.identity.host import Identity, find_identity, import_fleet, load_fleet, load_identity

__all__ = ("Identity", "find_identity", "import_fleet", "load_fleet", "load_identity")


def __getattr__(name: str) -> object:
    """Load the public names on first use, so that importing a small submodule stays fast."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.host"), name)
