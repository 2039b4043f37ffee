"""The environment that each agent was attached with, kept in private files so that it survives a daemon restart."""

from collections.abc import Container, Mapping

from fleettrio._util.environment import decode_environment, inheritable, without_secrets
from fleettrio.config.paths import Paths
from fleettrio.core.model.rows import Entity
from fleettrio.identity.private_files import write_private

_RUN_COMMANDS = ("process", "stream", "codex-queue")


class Environments:
    """Stores agents' environments. Agents that were attached without one use `daemon`, the daemon's own."""

    def __init__(self, paths: Paths, daemon: Mapping[str, str]) -> None:
        self._folder = paths.state_dir / "environments"
        self._daemon = without_secrets(daemon)

    def save(self, gid: str, encoded: bytes) -> None:
        """Replace the agent's environment; an empty one deletes the file."""
        if encoded:
            write_private(self._folder / gid, encoded, replace=True)
        else:
            (self._folder / gid).unlink(missing_ok=True)

    def has_own(self, gid: str) -> bool:
        return (self._folder / gid).exists()

    def load(self, entity: Entity) -> dict[str, str]:
        """Return the environment for the agent's transport."""
        try:
            return self.resolve(entity.transport, (self._folder / entity.gid).read_bytes())
        except FileNotFoundError:
            return dict(self._daemon)

    def resolve(self, transport: str, encoded: bytes) -> dict[str, str]:
        """Build a transport's environment: the caller's variables alone for commands, else on top of the daemon's."""
        caller = without_secrets(inheritable(decode_environment(encoded)))
        env = caller if caller and transport in _RUN_COMMANDS else {**self._daemon, **caller}
        env.pop("FLEETTRIO_HOME", None)
        if home := self._daemon.get("FLEETTRIO_HOME"):
            env["FLEETTRIO_HOME"] = home
        return env

    def keep_only(self, gids: Container[str]) -> None:
        """Delete the files of all other agents."""
        for file in self._folder.glob("*"):
            if file.name not in gids:
                file.unlink(missing_ok=True)
