"""Selection and construction of the transport for an agent."""

import hashlib
import shlex
import time
from collections.abc import Container, Iterable, Mapping
from pathlib import Path

from fleettrio._util.environment import agent_path, inheritable, without_secrets
from fleettrio._util.observe import get_logger
from fleettrio._util.processes import arguments_of
from fleettrio.config.paths import resolve_paths
from fleettrio.core.model.rows import Entity
from fleettrio.errors import ConfigError
from fleettrio.integrations.acp.command import ACP, AcpCommand
from fleettrio.transports.acp import AcpTransport
from fleettrio.transports.base import AgentState, Delivery, NotReady, Reserved, Text, Transport
from fleettrio.transports.child_process import ChildProcess
from fleettrio.transports.client_program import client_environment, client_pid
from fleettrio.transports.codex_queue import CodexQueue
from fleettrio.transports.harness import load_harness
from fleettrio.transports.herdr import HerdrTransport
from fleettrio.transports.http import HttpTransport
from fleettrio.transports.input_file import InputFile
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.plugins import open_plugin
from fleettrio.transports.process import ProcessTransport, end_command
from fleettrio.transports.stream import StreamTransport
from fleettrio.transports.text.stream_dialects import dialect_of
from fleettrio.transports.tmux import TmuxTransport

KEEP_OUTPUT_S = 14 * 86_400

BUILT_IN = ("pull", "tmux", "herdr", "process", "stream", "http", "codex-queue")
"""Transport names that plugins cannot override."""
BY_NAME = ("http", "codex-queue")
"""The built-in transports that users select with `--transport` and `--target`."""
WITHOUT_TERMINAL = ("pull", "process", "stream", *BY_NAME)

log = get_logger("transports")


class NullTransport:
    """A placeholder for the transport `name` that is never ready. Messages stay queued, with `why` as the reason."""

    wakes = False

    def __init__(self, name: str, why: str) -> None:
        self.name = name
        self._why = why

    async def state(self) -> AgentState:
        return AgentState.UNKNOWN

    async def reserve(self, when: str) -> Reserved | NotReady:
        return NotReady(AgentState.UNKNOWN, self._why)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        return Delivery.nothing(self._why)

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""


class HeldTransport(NullTransport):
    """A placeholder for an agent whose command must not run. The agent is away, with `problem` as the reason."""

    @property
    def problem(self) -> str:
        return self._why

    async def state(self) -> AgentState:
        return AgentState.GONE

    async def reserve(self, when: str) -> Reserved | NotReady:
        return NotReady(AgentState.GONE, self._why, gone=True)


def pull_transport() -> NullTransport:
    """Return the placeholder transport for a pull client, which fetches its own messages."""
    return NullTransport("pull", "the agent fetches its own messages")


def transport_key(entity: Entity) -> tuple[object, ...]:
    """Return the fields that determine an agent's transport. It can be reused while they are unchanged."""
    session = entity.session if entity.transport == "herdr" else ""
    return (entity.transport, entity.target, entity.harness, entity.pid, entity.tty, entity.program, session)


def open_transport_or_null(
    entity: Entity, env: Mapping[str, str], token: str = "", *, echoes: PromptConfirmations | None = None
) -> Transport:
    """Call `open_transport`, turning a `ConfigError` into a `NullTransport` that reports it."""
    try:
        return open_transport(entity, env, token, echoes=echoes)
    except ConfigError as error:
        return NullTransport(entity.transport, str(error))


def open_transport(
    entity: Entity, env: Mapping[str, str], token: str = "", *, echoes: PromptConfirmations | None = None
) -> Transport:
    """Build the transport for `entity`.

    `env` is the agent's environment. Processes started for the agent receive it, with `token` as `FLEETTRIO_TOKEN`.
    `echoes` supplies delivery confirmations from the agent's prompt hook.

    Raises `ConfigError` for an unknown transport or harness, or a target that the transport cannot use.
    """
    harness = load_harness(entity.harness)
    match entity.transport:
        case "tmux":
            pane_pid = entity.pid or None
            return TmuxTransport(entity.target, harness, env=env, born=pane_pid, program=entity.program, echoes=echoes)
        case "herdr":
            return HerdrTransport(entity.target, harness, session=entity.session, echoes=echoes)
        case "process":
            output = _output_file(entity, env)
            return ProcessTransport(
                _argv(entity), env=_child_env(env, token, entity.name), cwd=entity.cwd, output=output
            )
        case "stream" if harness.stream == ACP:
            command, folder = AcpCommand.from_words(_argv(entity)), _stream_folder(entity, env)
            return AcpTransport(
                command, entity.session, env=_child_env(env, token, entity.name), cwd=entity.cwd, folder=folder
            )
        case "stream":
            return StreamTransport(
                _argv(entity),
                env=_child_env(env, token, entity.name),
                cwd=entity.cwd,
                folder=_stream_folder(entity, env),
                dialect=dialect_of(harness.stream),
            )
        case "http":
            return HttpTransport(entity.target, env=env, echoes=echoes)
        case "codex-queue":
            return CodexQueue(entity.target, env=_child_env(env), echoes=echoes)
        case "pull" if entity.target:  # a pull client in a pane is only sent one-line reminders
            return TmuxTransport(entity.target, harness, env=env, born=entity.pid or None, echoes=echoes)
        case "pull":
            return pull_transport()
    return open_plugin(entity.transport, entity.target, harness, without_secrets(env))


def open_fallback(name: str, entity: Entity, env: Mapping[str, str], echoes: PromptConfirmations) -> Transport:
    """Build the transport that a harness's record names, for the session of the client in the agent's terminal.

    Raises `ConfigError` if it is not installed or cannot reach that session.
    """
    match name:
        case InputFile.name:
            return InputFile(arguments_of(client_pid(entity)), resolve_paths(env).run_dir, echoes)
        case CodexQueue.name:
            return CodexQueue(entity.session, env=client_environment(entity, env), echoes=echoes)
    if not entity.session:
        raise ConfigError([f"no hook has named the session of {entity.name}"])
    return open_plugin(name, entity.session, load_harness(entity.harness), without_secrets(env))


def _stream_folder(entity: Entity, env: Mapping[str, str]) -> Path:
    """Return the directory of a stream agent's process. It depends on the command, so a new command starts clean."""
    command = hashlib.sha256(f"{entity.harness}\0{entity.cwd}\0{entity.target}".encode()).hexdigest()
    return resolve_paths(env).state_dir / "streams" / f"{entity.gid}-{command[:8]}"


def is_stream_running(entity: Entity, env: Mapping[str, str]) -> bool:
    return ChildProcess((), env={}, cwd="", folder=_stream_folder(entity, env)).is_alive


async def terminate_orphans(entities: Iterable[Entity], env: Mapping[str, str]) -> None:
    """Terminate stream processes that belong to none of `entities`, left over from a daemon that crashed.

    Each takes bounded time. After cancellation some may still be running.
    """
    folders, in_use = resolve_paths(env).state_dir / "streams", {_stream_folder(entity, env) for entity in entities}
    for folder in sorted(set(folders.glob("*")) - in_use):
        log.warning("terminating the orphaned process of a detached agent", folder=folder.name)
        await _terminate(folder)


def remove_orphaned_output(gids: Container[str], env: Mapping[str, str]) -> None:
    """Delete the old output and pid files of all command agents but these. Recent output may exist nowhere else."""
    for file in (resolve_paths(env).state_dir / "output").glob("*"):
        if file.stem not in gids and time.time() - file.lstat().st_mtime > KEEP_OUTPUT_S:
            file.unlink(missing_ok=True)


async def terminate_program(entity: Entity, env: Mapping[str, str]) -> None:
    """Terminate the process of a stream or command agent, whether or not a transport is open for it."""
    if entity.transport == "stream":
        await _terminate(_stream_folder(entity, env))
    elif entity.transport == "process":
        await end_command(_output_file(entity, env))


def _output_file(entity: Entity, env: Mapping[str, str]) -> Path:
    return resolve_paths(env).state_dir / "output" / f"{entity.gid}.log"


async def _terminate(folder: Path) -> None:
    child = ChildProcess((), env={}, cwd="", folder=folder)
    await child.end()
    child.remove_files()


def _child_env(env: Mapping[str, str], token: str = "", name: str = "") -> dict[str, str]:
    """Build a child's environment, without the daemon's secrets or the identity of an agent that started it."""
    identity = {"FLEETTRIO_TOKEN": token, "FLEETTRIO_NAME": name, **agent_path(env)} if token else {}
    return without_secrets(inheritable(env)) | identity


def _argv(entity: Entity) -> list[str]:
    """Split the agent's command with shell quoting rules. It is never run by a shell."""
    try:
        return shlex.split(entity.target)
    except ValueError as error:
        raise ConfigError([f"{entity.name}: cannot parse the command {entity.target!r}: {error}"]) from error
