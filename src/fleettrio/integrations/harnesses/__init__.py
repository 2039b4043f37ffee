"""The registry of the harnesses that fleettrio can launch, set up and receive hooks from.

Each is a package here, named after its program, that defines `INTEGRATION`. `fleettrio NAME` passes the harness's
configuration to a single process and writes no files; `fleettrio setup` installs it permanently. A harness that is
configured both ways runs each hook twice, and the daemon ignores the duplicate.

`fleettrio --help` loads this module, so records are imported on first use.
"""

from __future__ import annotations

import functools
import importlib

TYPE_CHECKING = False
if TYPE_CHECKING:
    from fleettrio.integrations.harnesses.record import Integration

HARNESSES = {
    "claude": "Claude Code",
    "codex": "Codex",
    "opencode": "opencode",
    "copilot": "GitHub Copilot CLI",
    "pi": "pi",
    "qwen": "Qwen Code",
}
"""The name and title of each harness, in display order."""
DEFAULT_HARNESSES = ("claude", "codex", "opencode")
"""Those that work on a run which names no profile."""


@functools.cache
def integration_of(harness: str) -> Integration:
    """Return the record of one of `HARNESSES`."""
    record: Integration = importlib.import_module(f"{__name__}.{harness}").INTEGRATION
    return record


def find_integration(harness: str) -> Integration | None:
    """Return the record of a harness, or None for any other name, such as one with only a screen description."""
    return integration_of(harness) if harness in HARNESSES else None
