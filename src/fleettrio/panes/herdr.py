"""Driver of herdr, a terminal multiplexer that knows of agents: what it is asked, over its socket (`herdrsocket`).

Rules, each one a way in which herdr surprises:

- An agent's pane id changes when the pane is moved to another workspace; its terminal's id does not.
- Agent methods accept a pane id or a name, but no terminal id: `agent.list` gives a terminal's current pane.
- `pane.process_info` leaves the tty unset, so it is derived from the shell's pid.
- Text is passed on as it is, also what ends a paste: whoever gives it has cleaned it.
- Older servers prompt an agent that is blocked, and Enter would answer its dialog: the status is asked first.
- A prompt that was written and had no effect (`agent_prompt_stalled`), and an agent lost while it was waited for, are
  errors as well.

The socket of a herdr server: one request a connection, an answer or an error.

Rules:
1. The server closes a connection after its answer. A wait holds it open.
2. Not every error says that nothing was done: only `NOTHING_DONE` are proof of that.
3. The socket of another user is nobody's server.
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeVar

import msgspec
import trio

from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.panes.terminal import PaneFacts, Screen
from fleettrio.panes.tty import tty_of

__all__ = (
    "ANSWER_LIMIT_S",
    "MOST_SENT",
    "NOTHING_DONE",
    "Herdr",
    "HerdrAgent",
    "HerdrError",
    "HerdrProcess",
    "HerdrSocket",
    "HerdrWorkspace",
    "socket_of",
    "target_of",
)

ANSWER_LIMIT_S = 10.0
"""For everything that does not wait; the server's own bound is 5 s."""
MOST_SENT = 1024 * 1024
"""Bytes of a request: the server refuses a longer first line."""
MOST_READ = 4 * 1024 * 1024

NOTHING_DONE = frozenset(
    {
        "agent_blocked",
        "agent_launch_pending",
        "agent_not_found",
        "agent_not_ready",
        "agent_target_ambiguous",
        "empty_agent_prompt",
        "invalid_request",
        "server_unavailable",
        "too_long",
    }
)
"""Codes of errors that come before the first byte."""

T = TypeVar("T")

STATUSES = ("idle", "working", "blocked", "done", "unknown")


class HerdrError(FleetTrioError):
    """herdr said no, or could not be asked. `code` is its word, or `server_unavailable`, `malformed`, `too_slow`."""

    def __init__(self, code: str, message: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code

    @property
    def may_have_run(self) -> bool:
        return self.code not in NOTHING_DONE


class _Error(msgspec.Struct):
    code: str
    message: str = ""


class _Answer(msgspec.Struct):
    id: str
    result: msgspec.Raw = msgspec.Raw()
    error: _Error | None = None


class HerdrSocket:
    def __init__(self, path: str) -> None:
        self._path = path

    async def ask(
        self, method: str, params: Mapping[str, object], shape: type[T], limit_s: float = ANSWER_LIMIT_S
    ) -> T:
        """The result of `method`, as `shape`. Raises `HerdrError`. Cancelled, it may have been done."""
        wanted = secrets.token_hex(8)
        request = msgspec.json.encode({"id": wanted, "method": method, "params": params}) + b"\n"
        if len(request) > MOST_SENT:
            raise HerdrError("too_long", f"herdr takes {MOST_SENT} bytes at once, this is {len(request)}")
        line = await self._exchange(method, request, limit_s)
        try:
            answer = msgspec.json.decode(line, type=_Answer)
            if answer.error is not None:
                # A request that was no good may come back without its id.
                raise HerdrError(answer.error.code, f"herdr: {answer.error.message or answer.error.code}")
            if answer.id != wanted:
                raise HerdrError("malformed", f"herdr answered {method} with another request's answer")
            return msgspec.json.decode(answer.result, type=shape)
        except msgspec.MsgspecError as error:
            raise HerdrError("malformed", f"herdr's answer to {method} is not what it should be: {error}") from error

    async def _exchange(self, method: str, request: bytes, limit_s: float) -> bytes:
        stream = await self._connect()
        async with stream:
            try:
                with trio.fail_after(limit_s):
                    await stream.send_all(request)
                    return await _line(stream)
            except trio.TooSlowError as error:
                raise HerdrError("too_slow", f"herdr did not answer {method} within {limit_s:g} s") from error
            except (OSError, trio.BrokenResourceError) as error:
                raise HerdrError("malformed", f"herdr ended the connection in the middle of {method}") from error

    async def _connect(self) -> trio.SocketStream:
        try:
            if os.stat(self._path).st_uid != os.getuid():
                raise HerdrError("server_unavailable", f"the socket {self._path} is another user's")
            with trio.fail_after(ANSWER_LIMIT_S):
                return await trio.open_unix_socket(self._path)
        except (OSError, ValueError, trio.TooSlowError) as error:
            raise HerdrError(
                "server_unavailable",
                f"no herdr server answers at {self._path}",
                hint="start herdr, or give its socket: --herdr SOCKET#TERMINAL",
            ) from error


async def _line(stream: trio.SocketStream) -> bytes:
    data = bytearray()
    while chunk := await stream.receive_some(65_536):
        data += chunk
        if b"\n" in chunk:
            return bytes(data.partition(b"\n")[0])
        if len(data) > MOST_READ:
            raise HerdrError("malformed", f"herdr's answer is longer than {MOST_READ} bytes")
    if not data:
        raise HerdrError("malformed", "herdr closed the connection without an answer")
    return bytes(data)


def socket_of(env: Mapping[str, str]) -> str:
    """Where herdr's socket is by its own rules: named whole, by a session's name, or the usual one."""
    if whole := env.get("HERDR_SOCKET_PATH"):
        return whole
    base = Path(env.get("XDG_CONFIG_HOME") or Path(env.get("HOME") or Path.home()) / ".config") / "herdr"
    session = env.get("HERDR_SESSION", "")
    return str(base / "sessions" / session / "herdr.sock" if session not in ("", "default") else base / "herdr.sock")


class _Session(msgspec.Struct):
    value: str = ""


class HerdrAgent(msgspec.Struct):
    """One agent, as far as we need to know it; what else herdr says is passed over."""

    terminal_id: str
    pane_id: str
    workspace_id: str = ""
    name: str | None = None
    agent: str | None = None
    agent_status: str = "unknown"
    agent_session: _Session | None = None
    agent_instance_id: str | None = None
    terminal_title: str | None = None
    launch_pending: bool = False
    cwd: str | None = None

    @property
    def session(self) -> str:
        """What the harness calls its session; empty when herdr does not know it."""
        return self.agent_session.value if self.agent_session else ""


class HerdrProcess(msgspec.Struct):
    """What runs in a pane: its first process and its terminal."""

    shell_pid: int | None = None
    tty: str | None = None


class _Pane(msgspec.Struct):
    pane_id: str


class HerdrWorkspace(msgspec.Struct):
    workspace_id: str
    label: str = ""


class _OneAgent(msgspec.Struct):
    agent: HerdrAgent


class _Agents(msgspec.Struct):
    agents: list[HerdrAgent]


class _Pong(msgspec.Struct):
    version: str


class _Text(msgspec.Struct):
    text: str


class _Read(msgspec.Struct):
    read: _Text


class _ProcessInfo(msgspec.Struct):
    process_info: HerdrProcess


class _Created(msgspec.Struct):
    workspace: HerdrWorkspace
    root_pane: _Pane


class _Workspaces(msgspec.Struct):
    workspaces: list[HerdrWorkspace]


class Herdr:
    """The herdr server behind `socket`. Calls are independent; each one is bounded and raises `HerdrError`.

    Cancelled, a call that changes something may have been done.
    """

    def __init__(self, socket: str) -> None:
        self.socket = socket
        self._ask = HerdrSocket(socket).ask

    async def ping(self) -> str:
        """The server's version."""
        return (await self._ask("ping", {}, _Pong)).version

    async def agents(self) -> list[HerdrAgent]:
        return (await self._ask("agent.list", {}, _Agents)).agents

    async def agent(self, target: str) -> HerdrAgent:
        """By terminal id, pane id or name."""
        listed = next((agent for agent in await self.agents() if agent.terminal_id == target), None)
        found = (await self._ask("agent.get", {"target": listed.pane_id if listed else target}, _OneAgent)).agent
        return listed if listed and found.terminal_id != target else found

    async def prompt(self, agent: HerdrAgent, text: str, limit_s: float) -> HerdrAgent:
        """Paste and submit `text`; the agent as it was when its state had changed after that."""
        # Bounds of 5 s or less would be told as a time-out of the wait, not as a prompt without effect.
        wait = {"until": list(STATUSES), "timeout_ms": int(max(limit_s, 5.5) * 1000)}
        params = {"target": agent.pane_id, "text": text, "wait": wait}
        after = (await self._ask("agent.prompt", params, _OneAgent, limit_s + ANSWER_LIMIT_S)).agent
        if after.terminal_id != agent.terminal_id:
            raise HerdrError("terminal_changed", f"herdr's pane {agent.pane_id} now holds another terminal")
        return after

    @staticmethod
    def fits(text: str) -> bool:
        """Whether `prompt` can carry `text`."""
        return len(msgspec.json.encode(text)) < MOST_SENT - 1024

    async def look(self, agent: HerdrAgent) -> Screen:
        """What is on the agent's screen, as of any pane; sizes and the cursor are not told."""
        params = {"target": agent.pane_id, "source": "visible", "format": "text"}
        text = (await self._ask("agent.read", params, _Read)).read.text
        lines = tuple(line.rstrip(" ") for line in text.split("\n"))
        facts = PaneFacts(
            pane=agent.pane_id,
            dead=False,
            in_mode=False,
            pid=0,
            width=0,
            height=len(lines),
            cursor_x=0,
            cursor_y=0,
            alternate=False,
            tty="",
            command=agent.agent or "",
            title=agent.terminal_title or "",
        )
        return Screen(facts, lines)

    async def process(self, pane: str) -> HerdrProcess:
        process = (await self._ask("pane.process_info", {"pane_id": pane}, _ProcessInfo)).process_info
        if process.shell_pid and not process.tty:
            process.tty = await trio.to_thread.run_sync(tty_of, process.shell_pid)
        return process

    async def open_workspace(self, label: str, cwd: str, env: Mapping[str, str]) -> tuple[HerdrWorkspace, str]:
        """A workspace with one shell in it, and the id of its pane. Its programs get `env` beside the server's own."""
        params = {"label": label, "cwd": cwd, "env": dict(env), "focus": False}
        made = await self._ask("workspace.create", params, _Created)
        return made.workspace, made.root_pane.pane_id

    async def start(self, name: str, kind: str, pane: str, args: list[str], limit_s: float) -> HerdrAgent:
        """Start an agent of a kind that herdr knows in the shell of `pane`."""
        bound = min(max(limit_s, 3.5), 300.0)
        params = {"name": name, "kind": kind, "pane_id": pane, "args": args, "timeout_ms": int(bound * 1000)}
        return (await self._ask("agent.start", params, _OneAgent, bound + ANSWER_LIMIT_S)).agent

    async def workspaces(self) -> list[HerdrWorkspace]:
        return (await self._ask("workspace.list", {}, _Workspaces)).workspaces

    async def close_workspace(self, workspace: str) -> None:
        """Close it; what runs in it is hung up."""
        await self._ask("workspace.close", {"workspace_id": workspace}, dict[str, Any])


def target_of(target: str) -> tuple[str, str]:
    """`SOCKET#TERMINAL` as (socket, terminal id). Raises `ConfigError` for anything else."""
    socket, _, terminal = target.rpartition("#")
    if not socket.startswith("/") or not terminal or not terminal.isprintable():
        raise ConfigError(
            [f"{target!r} is not an agent of herdr"],
            hint="fleettrio attach --herdr TERMINAL finds it and writes the rest",
        )
    return socket, terminal
