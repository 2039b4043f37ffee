"""Configuration: the settings file, environment overrides, paths and spawn profiles."""

import importlib
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fleettrio.config.paths import Paths, resolve_paths
    from fleettrio.config.settings import (
        SECTIONS,
        Config,
        HostSection,
        LimitsSection,
        LogSection,
        TimersSection,
        default_host_id,
        load_config,
        written_settings,
    )

__all__ = (
    "SECTIONS",
    "Config",
    "HostSection",
    "LimitsSection",
    "LogSection",
    "Paths",
    "TimersSection",
    "default_host_id",
    "load_config",
    "resolve_paths",
    "written_settings",
)


def __getattr__(name: str) -> object:
    """Load the public names on first use, so that importing a small submodule stays fast."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.settings"), name)
