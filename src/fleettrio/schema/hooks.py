"""Hook events that a harness reports to the daemon."""

from typing import Annotated

import msgspec
from msgspec import Meta

from fleettrio.schema.base import Line, Methods

__all__ = ("METHODS", "Hook", "HookAnswer")


class Hook(msgspec.Struct, forbid_unknown_fields=True):
    """Report a harness's hook event.

    - `hook`: Process a hook event and return the hook's output.
    - `hook.wait`: Wait for a message that should wake the agent. A newer call for the agent ends an older one.
    - `hook.decision`: Wait for the decision on the permission request that `hook` reported with the same parameters.
    """

    harness: Line
    input: Annotated[bytes, Meta(max_length=1472 * 1024)] = b""
    """The hook's standard input, unchanged."""
    env: Annotated[bytes, Meta(max_length=65_536)] = b""
    """The environment variables that identify where the hook runs, as NUL-separated `NAME=value` entries."""
    transcript: Annotated[bytes, Meta(max_length=1024 * 1024)] = b""
    """The end of the transcript, when a turn ends. Only for the token socket, where the daemon opens no file."""


class HookAnswer(msgspec.Struct):
    """The exact output and exit code for the hook. The hook program depends on the order of these fields."""

    stdout: bytes = b""
    stderr: bytes = b""
    code: int = 0
    wait_s: int = 0
    """If not 0, the hook calls `hook.decision` next, which responds within this many seconds."""
    repeats: bool = False
    """Whether the hook reports its event again if the daemon stops during that wait."""


METHODS: Methods = {
    "hook": (Hook, HookAnswer),
    "hook.wait": (Hook, HookAnswer),
    "hook.decision": (Hook, HookAnswer),
}
