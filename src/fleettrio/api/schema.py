"""Compatibility re-export of `fleettrio.schema` and its submodules."""

import sys

from fleettrio.schema import *  # noqa: F403
from fleettrio.schema import __all__ as __all__  # noqa: PLC0414 - re-export
from fleettrio.schema import (
    agents,
    asks,
    base,
    claims,
    dead_letters,
    fleet,
    hooks,
    mcp,
    messages,
    operator,
    pauses,
    sends,
    spawns,
)

deadletters, people = dead_letters, operator

# Make `import fleettrio.api.schema.agents` work although this module is not a package.
sys.modules.update({f"{__name__}.deadletters": deadletters, f"{__name__}.people": people})
for _module in (agents, asks, base, claims, fleet, hooks, mcp, messages, pauses, sends, spawns):
    sys.modules[f"{__name__}.{_module.__name__.rpartition('.')[2]}"] = _module
