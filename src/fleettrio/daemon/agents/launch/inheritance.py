"""Keep the provider and restrictions of the agents that inherit the daemon's variables, which change at a restart.

These are spawned agents, and commands that were attached without variables. `relaunch` starts those in a terminal. The
others are started by their transport, and are *held* while a variable is missing or has changed.
"""

import contextlib
import itertools
import shlex
from collections.abc import Collection, Iterator, Mapping

from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.config.profiles import Profile
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.agents.launch.records import LaunchRecord, LaunchRecords
from fleettrio.daemon.agents.launch.variables import CHANGED, MISSING, Restored, Variables, without_login
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.command import ACP, AcpCommand
from fleettrio.integrations.harnesses.plain import is_credential
from fleettrio.schema.relaunch import Relaunched
from fleettrio.transports.environments import Environments
from fleettrio.transports.factory import is_stream_running

_REMEDY = "restore that in the profile or in your shell's start-up files and run `fleettrio restart`"

log = get_logger("launch")


@contextlib.contextmanager
def _logging_failure(entity: Entity) -> Iterator[None]:
    """Let an agent start although its record cannot be written, as on a full disk."""
    try:
        yield
    except ConfigError as error:
        log.warning("cannot save the launch record", agent=entity.name, problem=str(error))


class Inheritance(Environments):
    """Agents' environments, with a launch record for each that uses the daemon's."""

    def __init__(self, paths: Paths, daemon: Mapping[str, str]) -> None:
        super().__init__(paths, daemon)
        self.records = LaunchRecords(paths)

    def refusal(self, entity: Entity, restored: Restored) -> Relaunched:
        is_held = entity.transport in COMMAND_TRANSPORTS
        remedy = _REMEDY if is_held else f"{_REMEDY} and `fleettrio relaunch {entity.name}`"
        return restored.refusal(entity.name, remedy)

    def unreadable(self, entity: Entity, error: ConfigError) -> Relaunched:
        remedy = error.hint or "to accept the current settings, delete that file and run `fleettrio restart`"
        return Relaunched(entity.name, "failed", "record", f"{error}; {remedy}")

    # --- agents in a terminal

    def record_spawned(self, entity: Entity, profile: Profile, env: Mapping[str, str] | None = None) -> None:
        """Record the start of an agent that inherited `env`, by default the daemon's. A failure is only logged."""
        with _logging_failure(entity):
            variables = Variables(self.records, profile.command, entity.cwd, profile.env)
            # An agent in herdr inherits the variables of herdr's server instead.
            saved, hashed = ({}, None) if profile.runtime == "herdr" else variables.record(env or self._daemon)
            parts = self._parts(profile)
            record = LaunchRecord(program=0, arguments=[], dropped=[], env=saved, hashed=hashed, profile=parts)
            self.records.save(entity.gid, record)

    def restore_spawned(self, entity: Entity, profile: Profile, accept: Collection[str]) -> Restored:
        record = self._record(entity)
        variables = Variables(self.records, profile.command, entity.cwd, profile.env)
        restored = variables.restore(record, self._daemon, accept)
        if record is not None:
            parts = self._parts(profile)
            for name in sorted({*parts, *record.profile} - set(accept)):
                if parts.get(name) != record.profile.get(name):
                    restored.differences[name] = CHANGED if name in parts else MISSING
        return restored

    def _parts(self, profile: Profile) -> dict[str, str]:
        parts = {"command": shlex.join(profile.command), "sandbox": shlex.join(profile.sandbox)}
        for name, value in profile.env.items():
            parts[f"env.{name}"] = str(bool(value)) if is_credential(name) else without_login(value)
        return {f"profile.{name}": self.records.hash(value) for name, value in parts.items()}

    # --- agents that a transport starts

    def save(self, gid: str, encoded: bytes) -> None:
        """Also forget the variables of the agent's previous command, because it is being attached or detached."""
        super().save(gid, encoded)
        with contextlib.suppress(ConfigError):
            if (record := self.records.load(gid)) and not record.program and not record.profile:
                self.records.forget(gid)

    def load_kept(self, entity: Entity) -> tuple[dict[str, str], str]:
        """Return the environment for the agent's transport, and why it must not start the agent, if so."""
        if not self._inherits(entity):
            return self.load(entity), ""
        try:
            if self._record(entity) is None:
                with _logging_failure(entity):
                    self.record_command(entity, self._daemon)
            restored = self.restore_command(entity, ())
        except ConfigError as error:
            return self.load(entity), self.unreadable(entity, error).detail
        return restored.env, self.refusal(entity, restored).detail if restored.differences else ""

    def is_held(self, entity: Entity) -> bool:
        if not self._inherits(entity) or entity.is_detached or entity.status in ("starting", "stopping"):
            return False
        env, hold = self.load_kept(entity)
        return bool(hold) and not is_stream_running(entity, env)

    def record_command(self, entity: Entity, env: Mapping[str, str]) -> None:
        saved, hashed = self._variables(entity).record(env)
        self.records.save(entity.gid, LaunchRecord(program=0, arguments=[], dropped=[], env=saved, hashed=hashed))

    def restore_command(self, entity: Entity, accept: Collection[str]) -> Restored:
        return self._variables(entity).restore(self._record(entity), self._daemon, accept)

    def _inherits(self, entity: Entity) -> bool:
        return entity.transport in COMMAND_TRANSPORTS and not self.has_own(entity.gid)

    def _variables(self, entity: Entity) -> Variables:
        """Use the profile's variables from the agent's command, which never changes."""
        words = shlex.split(entity.target)
        if entity.harness == ACP:
            command = AcpCommand.from_words(words)
            return Variables(self.records, command.argv, entity.cwd, command.env)
        assignments = itertools.takewhile(lambda word: "=" in word, words[1:] if words[:1] == ["env"] else ())
        return Variables(self.records, words, entity.cwd, dict(word.split("=", 1) for word in assignments))

    def _record(self, entity: Entity) -> LaunchRecord | None:
        record = self.records.load(entity.gid)
        return record if record is not None and not record.program else None
