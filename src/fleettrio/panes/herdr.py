"""Client for the socket API of herdr, a terminal multiplexer with built-in support for coding agents.

Each request uses its own connection, which the server closes after responding. A request that waits keeps it open.
Sockets owned by other users are rejected.

Behaviour of herdr that this module and its callers must allow for:

- An agent's pane id changes when the pane moves to another workspace. Its terminal id does not.
- Agent methods accept a pane id or a name, but no terminal id. `agent.list` gives a terminal's current pane.
- `pane.process_info` leaves the tty unset, so it is derived from the shell's pid.
- A workspace whose directory does not exist starts in the home directory, without an error.
- A repository's workspace is the parent of the workspaces of its worktrees. Closing the parent, or its last pane if the
  user has turned `confirm_close` off, closes them all. A pane whose shell exits takes only its own workspace with it.
- A read of `recent` text that asks for more lines than a full-screen agent shows scrolls its pane if it is idle, and
  fails (`agent_not_idle`) if it is not. A read of the `visible` screen, or in the format `ansi`, does neither.
- Text is forwarded unchanged, including the sequence that ends a paste, so callers must sanitise it.
- Older servers will prompt a blocked agent, and Enter would then answer its dialog. Check the status first.
- An error does not imply that nothing happened. A prompt that was written but had no effect (`agent_prompt_stalled`)
  and an agent that disappeared during the wait are errors too. Only `NO_EFFECT_CODES` prove that nothing was written.
"""

import os
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import trio

from fleettrio._util.processes import status_of
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.panes.terminal import PaneFacts, Screen

RESPONSE_TIMEOUT_S = 10.0
"""Timeout for requests that do not wait. The server's own timeout is 5 s."""
MAX_REQUEST_BYTES = 1024 * 1024
"""The server rejects a longer request line."""
MAX_RESPONSE_BYTES = 4 * 1024 * 1024

NO_EFFECT_CODES = frozenset(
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
"""Codes of the errors that occur before any byte is written to the terminal."""


STATUSES = ("idle", "working", "blocked", "done", "unknown")


class HerdrError(FleetTrioError):
    """A herdr request failed.

    `code` is herdr's own error code, or a client-side one such as `server_unavailable`, `malformed` or `too_slow`.
    """

    def __init__(self, code: str, message: str, *, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.code = code

    @property
    def may_have_run(self) -> bool:
        return self.code not in NO_EFFECT_CODES


class _Error(msgspec.Struct):
    code: str
    message: str = ""


class _Response(msgspec.Struct):
    id: str
    result: msgspec.Raw = msgspec.Raw()
    error: _Error | None = None


class HerdrSocket:
    """Sends JSON requests to herdr's Unix socket, one per connection."""

    def __init__(self, path: str) -> None:
        self._path = path

    async def call[T](
        self, method: str, params: Mapping[str, object], result_type: type[T], limit_s: float = RESPONSE_TIMEOUT_S
    ) -> T:
        """Call `method` and decode its result. Raises `HerdrError`. A cancelled call may still take effect."""
        request_id = secrets.token_hex(8)
        request = msgspec.json.encode({"id": request_id, "method": method, "params": params}) + b"\n"
        if len(request) > MAX_REQUEST_BYTES:
            raise HerdrError(
                "too_long", f"the request has {len(request)} bytes, but herdr accepts at most {MAX_REQUEST_BYTES}"
            )
        line = await self._exchange(method, request, limit_s)
        try:
            response = msgspec.json.decode(line, type=_Response)
            if response.error is not None:
                # Check errors first: the response to an invalid request may lack its id.
                raise HerdrError(response.error.code, f"herdr: {response.error.message or response.error.code}")
            if response.id != request_id:
                raise HerdrError("malformed", f"herdr's response to {method} has the wrong request id")
            return msgspec.json.decode(response.result, type=result_type)
        except msgspec.MsgspecError as error:
            raise HerdrError("malformed", f"herdr sent an invalid response to {method}: {error}") from error

    async def _exchange(self, method: str, request: bytes, limit_s: float) -> bytes:
        stream = await self._connect()
        async with stream:
            try:
                with trio.fail_after(limit_s):
                    await stream.send_all(request)
                    return await _read_line(stream)
            except trio.TooSlowError as error:
                raise HerdrError("too_slow", f"herdr did not respond to {method} within {limit_s:g} s") from error
            except (OSError, trio.BrokenResourceError) as error:
                raise HerdrError("malformed", f"herdr closed the connection during {method}") from error

    async def _connect(self) -> trio.SocketStream:
        try:
            if os.stat(self._path).st_uid != os.getuid():
                raise HerdrError("server_unavailable", f"the socket {self._path} belongs to another user")
            with trio.fail_after(RESPONSE_TIMEOUT_S):
                return await trio.open_unix_socket(self._path)
        except (OSError, ValueError, trio.TooSlowError) as error:
            raise HerdrError(
                "server_unavailable",
                f"cannot connect to herdr at {self._path}",
                hint="start herdr, or give its socket: --herdr SOCKET#TERMINAL",
            ) from error


async def _read_line(stream: trio.SocketStream) -> bytes:
    data = bytearray()
    while chunk := await stream.receive_some(65_536):
        data += chunk
        if b"\n" in chunk:
            return bytes(data.partition(b"\n")[0])
        if len(data) > MAX_RESPONSE_BYTES:
            raise HerdrError("malformed", f"herdr's response is longer than {MAX_RESPONSE_BYTES} bytes")
    if not data:
        raise HerdrError("malformed", "herdr closed the connection without responding")
    return bytes(data)


def find_herdr_socket(env: Mapping[str, str]) -> str:
    """Locate the socket as herdr does: by `HERDR_SOCKET_PATH`, then by `HERDR_SESSION`, then at the default path."""
    if path := env.get("HERDR_SOCKET_PATH"):
        return path
    base = Path(env.get("XDG_CONFIG_HOME") or Path(env.get("HOME") or Path.home()) / ".config") / "herdr"
    session = env.get("HERDR_SESSION", "")
    return str(base / "sessions" / session / "herdr.sock" if session not in ("", "default") else base / "herdr.sock")


class _Session(msgspec.Struct):
    value: str = ""


class HerdrAgent(msgspec.Struct):
    """The fields of herdr's agent record that fleettrio uses."""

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
        """The harness's session id, or "" if herdr does not know it."""
        return self.agent_session.value if self.agent_session else ""


class HerdrProcess(msgspec.Struct):
    """The initial process and the terminal device of a pane."""

    shell_pid: int | None = None
    tty: str | None = None


class HerdrPaneInfo(msgspec.Struct):
    """The fields of herdr's pane record that fleettrio uses."""

    pane_id: str
    terminal_id: str
    workspace_id: str = ""
    cwd: str | None = None


class _Worktree(msgspec.Struct):
    repo_key: str
    is_linked_worktree: bool


class HerdrWorkspace(msgspec.Struct):
    """A herdr workspace, which is a labelled group of panes."""

    workspace_id: str
    label: str = ""
    pane_count: int = 1
    worktree: _Worktree | None = None

    def is_parent_of(self, other: HerdrWorkspace) -> bool:
        """Return whether closing this workspace would close `other` too."""
        if self.worktree is None or other.worktree is None or self.workspace_id == other.workspace_id:
            return False
        return not self.worktree.is_linked_worktree and self.worktree.repo_key == other.worktree.repo_key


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
    root_pane: HerdrPaneInfo


class _Panes(msgspec.Struct):
    panes: list[HerdrPaneInfo]


class _Workspaces(msgspec.Struct):
    workspaces: list[HerdrWorkspace]


class Herdr:
    """Client for the herdr server at `socket`.

    Calls are independent of each other. Each has a timeout and can raise `HerdrError`. A cancelled call may still take
    effect.
    """

    def __init__(self, socket: str) -> None:
        self.socket = socket
        self._call = HerdrSocket(socket).call

    async def ping(self) -> str:
        """Return the server's version."""
        return (await self._call("ping", {}, _Pong)).version

    async def agents(self) -> list[HerdrAgent]:
        return (await self._call("agent.list", {}, _Agents)).agents

    async def agent(self, target: str) -> HerdrAgent:
        """Look up an agent by terminal id, pane id or name."""
        listed = next((agent for agent in await self.agents() if agent.terminal_id == target), None)
        found = (await self._call("agent.get", {"target": listed.pane_id if listed else target}, _OneAgent)).agent
        return listed if listed and found.terminal_id != target else found

    async def prompt(self, agent: HerdrAgent, text: str, limit_s: float) -> HerdrAgent:
        """Paste and submit `text`, wait for the agent's state to change, and return its updated record."""
        # With a timeout of 5 s or less, herdr would report a stalled prompt as an ordinary timeout.
        wait = {"until": list(STATUSES), "timeout_ms": int(max(limit_s, 5.5) * 1000)}
        params = {"target": agent.pane_id, "text": text, "wait": wait}
        after = (await self._call("agent.prompt", params, _OneAgent, limit_s + RESPONSE_TIMEOUT_S)).agent
        if after.terminal_id != agent.terminal_id:
            raise HerdrError("terminal_changed", f"herdr's pane {agent.pane_id} now holds another terminal")
        return after

    async def submit(self, agent: HerdrAgent, text: str) -> None:
        """Paste and submit `text` without waiting for an effect."""
        await self._call("agent.prompt", {"target": agent.pane_id, "text": text}, dict[str, Any])

    async def send_key(self, agent: HerdrAgent, key: str) -> None:
        """Press `Escape` or a control key such as `C-c`. herdr refuses if the agent is not in the foreground."""
        names = ["esc" if one == "Escape" else f"ctrl+{one[-1]}" for one in key.split()]
        await self._call("agent.send_keys", {"target": agent.pane_id, "keys": names}, dict[str, Any])

    async def history(self, agent: HerdrAgent, lines: int) -> str:
        """Return the last `lines` lines of the agent's screen and scrollback, with their escape sequences."""
        params = {"target": agent.pane_id, "source": "recent_unwrapped", "lines": lines, "format": "ansi"}
        return (await self._call("agent.read", params, _Read)).read.text

    @staticmethod
    def fits(text: str) -> bool:
        """Return whether `text` is small enough for `prompt`."""
        return len(msgspec.json.encode(text)) < MAX_REQUEST_BYTES - 1024

    async def snapshot(self, agent: HerdrAgent) -> Screen:
        """Return the agent's screen. herdr does not report the pane size or the cursor position."""
        params = {"target": agent.pane_id, "source": "visible", "format": "text"}
        text = (await self._call("agent.read", params, _Read)).read.text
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
        process = (await self._call("pane.process_info", {"pane_id": pane}, _ProcessInfo)).process_info
        if process.shell_pid and not process.tty and (status := status_of(process.shell_pid)):
            process.tty = status.tty
        return process

    async def open_workspace(self, label: str, cwd: str, env: Mapping[str, str]) -> HerdrPaneInfo:
        """Create a workspace with one shell and return its pane. `env` extends the server's environment."""
        params = {"label": label, "cwd": cwd, "env": dict(env), "focus": False}
        return (await self._call("workspace.create", params, _Created)).root_pane

    async def start(self, name: str, kind: str, pane: str, args: list[str], limit_s: float) -> HerdrAgent:
        """Start an agent in the shell of `pane`. `kind` must be one that herdr supports."""
        timeout_s = min(max(limit_s, 3.5), 300.0)
        params = {"name": name, "kind": kind, "pane_id": pane, "args": args, "timeout_ms": int(timeout_s * 1000)}
        return (await self._call("agent.start", params, _OneAgent, timeout_s + RESPONSE_TIMEOUT_S)).agent

    async def workspaces(self) -> list[HerdrWorkspace]:
        return (await self._call("workspace.list", {}, _Workspaces)).workspaces

    async def panes(self) -> list[HerdrPaneInfo]:
        return (await self._call("pane.list", {}, _Panes)).panes

    async def close_pane(self, pane: str) -> None:
        """Close a pane, which ends the programs in it. A workspace closes with its last pane."""
        await self._call("pane.close", {"pane_id": pane}, dict[str, Any])


def parse_herdr_target(target: str) -> tuple[str, str]:
    """Split `SOCKET#TERMINAL` into the socket path and terminal id. Raises `ConfigError` if it is malformed."""
    socket, _, terminal = target.rpartition("#")
    if not socket.startswith("/") or not terminal or not terminal.isprintable():
        raise ConfigError(
            [f"{target!r} is not a herdr target of the form SOCKET#TERMINAL"],
            hint="run `fleettrio attach --herdr TERMINAL`, which finds the socket for you",
        )
    return socket, terminal
