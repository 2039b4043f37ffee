"""Find the environment and version of the client that runs in an agent's terminal."""

import contextlib
import os
import re
import subprocess
from collections.abc import Mapping
from pathlib import Path

import trio

from fleettrio._util.environment import without_secrets
from fleettrio._util.processes import arguments_of, environment_of, has_own_mounts, status_of
from fleettrio.core.model.rows import Entity
from fleettrio.panes.foreground import unwrapped

_WAIT_S = 4.0
_VERSION_S = 120.0


def client_pid(entity: Entity) -> int:
    """Return the process id of the agent's client, or 0 if it is unknown."""
    return entity.program or (pane.foreground_group if (pane := status_of(entity.pid)) else 0)


def client_environment(entity: Entity, fallback: Mapping[str, str]) -> dict[str, str]:
    """Return the client's own environment, with the directory it was run from first on PATH.

    Return `fallback` if that environment cannot be read, or is a sandboxed program's: it selects what the daemon runs.
    """
    pid = client_pid(entity)
    env = environment_of(pid)
    paths = map(Path, arguments_of(pid)[:2])
    if not env or has_own_mounts(pid):
        return without_secrets(fallback)
    own = [str(path.parent) for path in paths if path.is_absolute() and unwrapped(path.name) == entity.harness]
    return without_secrets(env) | {"PATH": os.pathsep.join([*own, env.get("PATH", os.defpath)])}


class VersionProbe:
    """Asks a client for its version, which takes longer on a busy machine than a delivery should wait."""

    def __init__(self, entity: Entity, fallback: Mapping[str, str]) -> None:
        self._entity = entity
        self._fallback = fallback
        self.version = ""
        """Empty until the client has printed one."""

    async def start(self) -> None:
        """Run the client, and wait briefly for its version."""
        self.version = ""
        with trio.move_on_after(_WAIT_S):
            await trio.to_thread.run_sync(self._run, abandon_on_cancel=True)

    def _run(self) -> None:
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            output = subprocess.check_output(
                [self._entity.harness, "--version"],
                env=client_environment(self._entity, self._fallback),
                stdin=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                timeout=_VERSION_S,
            )
            if found := re.search(rb"\d{1,6}\.\d[\w.+-]{0,20}", output):
                self.version = found[0].decode()
