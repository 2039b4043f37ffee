"""`fleettrio mcp`: a proxy that relays MCP messages between a harness and the daemon, across daemon restarts.

A harness starts its MCP servers only once, so this process must outlive the daemon. Every agent session runs one, so it
imports only fast-loading parts of the standard library.

Invariants:
1. Lines are forwarded unchanged, and parsed only to track the outstanding requests. The exception is a tool call that
   involves files: it is marked, so that the daemon knows that it can have `integrations.mcp_files` started.
2. Every request gets a response. A call that is in flight when the daemon stops, or arrives while it is down,
   immediately gets a tool error that says what to do. A call that was only waiting is the exception: the daemon has
   supplied a `fleet_poll` that continues it, which is held for the next daemon until the wait ends.
3. The proxy reconnects as soon as a daemon is back, and replays the client's accepted `initialize` and last
   `tools/list`, so the daemon knows that the agent has the tools. The responses are dropped. A refused `initialize` is
   never replayed: that client continued with the 2026-07-28 protocol, which a connection rejects after a handshake.
4. Read-only requests (lists, `initialize`) are held until the daemon has been down for `HOLD_S`, and then answered by
   `integrations.mcp_offline`. A harness permanently abandons a server that fails or takes much longer at start-up.
5. A client that received the offline tool list is notified that the list changed once a daemon accepts it.
6. The proxy exits at the end of its standard input, or on SIGTERM.
"""

from __future__ import annotations

import errno
import json
import os
import re
import select
import socket
import sys
import time
from collections.abc import Callable, Mapping

from fleettrio._util.locations import connect_client, socket_path
from fleettrio.integrations import mcp_offline

TYPE_CHECKING = False  # type checkers recognise the name; importing `typing` costs a fifth of the start-up time
if TYPE_CHECKING:
    from typing import Any

LINE_LIMIT = 2 * 1024 * 1024
"""The longest line that the daemon accepts, in bytes."""
HOLD_S = 5.0
"""Long enough for a daemon to start. Codex allows a server 10 s for its whole start-up, and Claude Code 30 s."""
_RETRY_S = 0.25
_CHUNK = 64 * 1024
_BACKLOG = 4 * LINE_LIMIT
"""Reading from the harness pauses while this many bytes are buffered for the daemon."""
_OWN_ID = "fleettrio-mcp"
"""The id of the requests that the proxy itself sends."""
_REPLAY_ID = "fleettrio-mcp-replay"
_COMPAT_NAMES = "seed4"
"""The socket protocol's value for `--names compat`. The command line accepts it too."""
_ID = re.compile(rb'"id"\s*:\s*("(?:[^"\\]|\\.){0,200}"|-?\d{1,18})')
_TOO_LONG = (
    f"this call is longer than {LINE_LIMIT} bytes and was not made: write the text to a file and pass it in `attach`"
)


class Shim:
    """Connects one MCP client on standard input and output to the daemon, whenever a daemon is running."""

    def __init__(self, env: Mapping[str, str], names: str, write: Callable[[bytes], object]) -> None:
        self._env = env
        self._names = names
        self._write = write
        self._daemon: socket.socket | None = None
        self._to_daemon = bytearray()
        self._from_daemon = bytearray()
        self._from_client = bytearray()
        self._oversized_head = b""
        """The start of an oversized line, kept while the rest of it is discarded."""
        self._in_flight: dict[Any, dict[str, Any]] = {}
        """The requests that the daemon has not answered yet, by id."""
        self._held: list[tuple[dict[str, Any], bytes]] = []
        """The requests that are waiting for a daemon."""
        self._resumes: dict[Any, tuple[float, dict[str, Any]]] = {}
        """Deadline and continuation of each waiting call, by request id."""
        self._offline_since = time.monotonic()
        """When the last accepted connection was lost, or else when the proxy started."""
        self._listing: dict[str, Any] = {}
        """The last successful `tools/list` request."""
        self._connect_at = 0.0
        """When to try the next connection that no request asks for."""
        self._initialize: dict[str, Any] = {}
        self._initialized: bytes = b""
        """The client's `notifications/initialized` line, replayed after `initialize` on a new connection."""
        self._refused = ""
        """The daemon's explanation, if it rejected this client."""
        self._is_accepted = False
        self._listed_offline = False
        """Whether the client received the offline tool list."""
        self._tag = os.urandom(4).hex()
        """Part of the name of each folder that this proxy saves files to."""

    def run(self, stdin: int) -> None:
        """Relay messages until `stdin` is closed."""
        self._connect()
        while True:
            poll = select.poll()
            if len(self._to_daemon) < _BACKLOG:
                poll.register(stdin, select.POLLIN)
            if self._daemon is not None:
                poll.register(self._daemon, select.POLLIN | (select.POLLOUT if self._to_daemon else 0))
            daemon = -1 if self._daemon is None else self._daemon.fileno()
            ready = dict(poll.poll(_RETRY_S * 1000 if self._daemon is None else None))
            if daemon in ready:  # first, so that nothing is forwarded to a daemon that has died
                self._serve_daemon(ready[daemon])
            if stdin in ready and not self._read_client(stdin):
                return
            if self._daemon is None and time.monotonic() >= self._connect_at:
                self._connect()
            self._try_held()

    # --- the client's side

    def _read_client(self, stdin: int) -> bool:
        chunk = os.read(stdin, _CHUNK)
        if not chunk:
            return False
        self._from_client += chunk
        while (end := self._from_client.find(b"\n", max(0, len(self._from_client) - len(chunk)))) >= 0:
            line = bytes(self._from_client[: end + 1])
            del self._from_client[: end + 1]
            chunk = bytes(self._from_client)
            self._on_client_line(line)
        if len(self._from_client) > LINE_LIMIT:
            self._oversized_head = self._oversized_head or bytes(self._from_client[:400])
            del self._from_client[:-400]
        return True

    def _on_client_line(self, line: bytes) -> None:
        if self._oversized_head or len(line) > LINE_LIMIT:
            self._refuse_long(self._oversized_head or line[:400], line[-400:])
            self._oversized_head = b""
            return
        if not line.strip():
            return
        request = _parse(line)
        if request.get("method") == "notifications/cancelled":
            self._cancel(request.get("params"))
        if _involves_files(request):
            request["params"]["_meta"] = {**(request["params"].get("_meta") or {}), "fleettrio/files": True}
            if len(line := _line(request)) > LINE_LIMIT:
                self._fail(request, _TOO_LONG)
                return
        self._forward(request, line)
        if request.get("method") == "notifications/initialized":
            self._initialized = line

    def _cancel(self, params: object) -> None:
        """Forget a cancelled request, so that it is never resumed."""
        request_id = params.get("requestId") if isinstance(params, dict) else None
        if isinstance(request_id, str | int):
            self._in_flight.pop(request_id, None)
            self._resumes.pop(request_id, None)
            self._held = [held for held in self._held if held[0]["id"] != request_id]

    def _refuse_long(self, head: bytes, tail: bytes) -> None:
        found = _ID.search(head) or next(iter(reversed(list(_ID.finditer(tail)))), None)
        method = "tools/call" if found and b'"tools/call"' in head + tail else ""
        self._fail({"id": json.loads(found[1]) if found else None, "method": method}, _TOO_LONG)

    def _forward(self, request: dict[str, Any], line: bytes) -> None:
        if self._daemon is None:
            self._connect()
        if self._daemon is not None:
            self._try_held()  # earlier requests go first
            if _is_request(request):
                self._in_flight[request["id"]] = request
            self._to_daemon += line
        elif _is_request(request) and request["method"] in mcp_offline.HELD_METHODS:
            self._held.append((request, line))
        elif _is_request(request):
            self._answer_offline(request)
        elif not mcp_offline.needs_no_response(request):
            self._answer(mcp_offline.invalid_message(line))

    def _try_held(self) -> None:
        if not self._held:
            return
        held, self._held = self._held, []
        is_hold_over = time.monotonic() >= self._offline_since + HOLD_S
        for request, line in held:
            if request["id"] in self._resumes:
                self._resume(request)
            elif self._daemon is not None:
                self._forward(request, line)
            elif is_hold_over:
                self._answer_offline(request)
            else:
                self._held.append((request, line))

    def _resume(self, request: dict[str, Any]) -> None:
        """Continue a waiting call as a poll for its remaining time. The original call is never repeated."""
        deadline, resume = self._resumes[request["id"]]
        left = deadline - time.monotonic()
        if left <= 0:
            del self._resumes[request["id"]]
            self._answer(mcp_offline.wait_ended(request, resume["arguments"].get("re", [])))
        elif self._daemon is None:
            self._held.append((request, b""))
        else:
            meta = {**(request["params"].get("_meta") or {}), "fleettrio/until": resume["until"]}
            meta.pop("progressToken", None)  # progress must not start again from zero
            params = {"name": "fleet_poll", "arguments": {**resume["arguments"], "wait_s": left}, "_meta": meta}
            self._forward(request, _line({**request, "params": params}))

    def _answer_offline(self, request: dict[str, Any]) -> None:
        self._listed_offline |= request["method"] == "tools/list"
        self._remember(request)
        self._answer(mcp_offline.answer(request, self._names, self._refused))

    def _remember(self, request: dict[str, Any]) -> None:
        """Keep a successful request if the next daemon needs it."""
        if request["method"] == "initialize":
            self._initialize = request
        elif request["method"] == "tools/list":
            self._listing = request

    def _fail(self, request: dict[str, Any], why: str) -> None:
        self._answer(mcp_offline.failure(request, why))

    def _answer(self, message: dict[str, Any]) -> None:
        self._write(_line(message))

    # --- the daemon's side

    def _connect(self) -> None:
        self._connect_at = time.monotonic() + (HOLD_S if self._refused else _RETRY_S)
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            connect_client(connection, socket_path(self._env))
        except OSError:
            connection.close()
            return
        connection.setblocking(False)
        self._daemon, self._is_accepted = connection, False
        params = {"token": self._env.get("FLEETTRIO_TOKEN", ""), "names": self._names, "cwd": _cwd()}
        hello = {"jsonrpc": "2.0", "id": _OWN_ID, "method": "mcp", "params": params}
        self._to_daemon = bytearray(_line(hello))
        if self._initialize:
            self._to_daemon += _line({**self._initialize, "id": _OWN_ID}) + self._initialized
        if self._listing:
            self._to_daemon += _line({**self._listing, "id": _REPLAY_ID})

    def _serve_daemon(self, events: int) -> None:
        assert self._daemon is not None
        try:
            if events & select.POLLOUT and self._to_daemon:
                self._send(self._daemon)
            if events & (select.POLLIN | select.POLLHUP | select.POLLERR):
                chunk = self._daemon.recv(_CHUNK)
                if not chunk:
                    self._on_disconnect()
                    return
                self._on_daemon_data(chunk)
        except OSError as problem:
            if problem.errno not in (errno.EAGAIN, errno.EINTR):
                self._on_disconnect()

    def _send(self, daemon: socket.socket) -> None:
        try:
            sent = daemon.send(memoryview(self._to_daemon)[:_CHUNK])
        except ConnectionError:  # the daemon has closed the connection, but its last responses must still be read
            sent = len(self._to_daemon)
        del self._to_daemon[:sent]

    def _on_daemon_data(self, chunk: bytes) -> None:
        searched = len(self._from_daemon)
        self._from_daemon += chunk
        while (end := self._from_daemon.find(b"\n", searched)) >= 0:
            line = bytes(self._from_daemon[: end + 1])
            del self._from_daemon[: end + 1]
            searched = 0
            message = _parse(line)
            if message.get("id") == _OWN_ID or not self._is_accepted:
                self._on_own_message(message)
                continue
            if message.get("id") == _REPLAY_ID:
                continue
            request = None if "method" in message else self._in_flight.pop(message.get("id"), None)
            if request:
                self._resumes.pop(request["id"], None)
                if "result" in message:
                    self._remember(request)
            self._write(line)

    def _on_own_message(self, message: dict[str, Any]) -> None:
        """Handle a message addressed to the proxy itself. A daemon that rejects the client is treated as absent."""
        if resume := (message.get("result") or {}).get("resume"):
            if resume["request"] in self._in_flight:
                self._resumes[resume["request"]] = time.monotonic() + resume["arguments"]["wait_s"], resume
            return
        if ticket := (message.get("result") or {}).get("ticket"):
            _start_file_job(f"{ticket} {self._tag}", self._env)
            return
        error = message.get("error") or {}
        hint = (error.get("data") or {}).get("hint", "")
        self._refused = f"The fleettrio daemon rejected this client: {error.get('message')}; {hint}." if error else ""
        if error and self._daemon is not None:
            self._on_disconnect()
            return
        self._is_accepted = not error
        if self._listed_offline and self._initialize:
            self._listed_offline = False
            self._answer({"jsonrpc": "2.0", "method": "notifications/tools/list_changed"})

    def _on_disconnect(self) -> None:
        """Handle a lost connection: fail the tool calls in flight, and hold the requests that are safe to repeat."""
        assert self._daemon is not None
        self._daemon.close()
        self._daemon = None
        if self._is_accepted:  # a rejected connection does not restart the hold time
            self._offline_since = time.monotonic()
        self._to_daemon.clear()
        self._from_daemon.clear()
        pending, self._in_flight = self._in_flight, {}
        for request in pending.values():
            if request["method"] == "tools/call" and request["id"] not in self._resumes:
                self._fail(request, self._refused or mcp_offline.DAEMON_STOPPED)
            else:
                self._held.append((request, _line(request)))


def _line(message: dict[str, Any]) -> bytes:
    return json.dumps(message, separators=(",", ":")).encode() + b"\n"


def _parse(line: bytes) -> dict[str, Any]:
    """Parse a line. Return an empty message if it is invalid, and leave the error to the daemon."""
    try:
        message = json.loads(line)
    except ValueError, RecursionError:
        return {}
    return message if isinstance(message, dict) else {}


def _is_request(message: dict[str, Any]) -> bool:
    is_call = message.get("jsonrpc") == "2.0" and isinstance(message.get("method"), str)
    return is_call and type(message.get("id")) in (str, int)


def _involves_files(request: dict[str, Any]) -> bool:
    params = request.get("params")
    if not _is_request(request) or request["method"] != "tools/call" or not isinstance(params, dict):
        return False
    arguments = params.get("arguments")
    attaches = isinstance(arguments, dict) and any(map(arguments.get, ("attach", "attach_git", "from_here")))
    saves = params.get("name") in ("fleet_files", "fleet_fetch")
    return (attaches or saves) and isinstance(params.get("_meta") or {}, dict)


def _start_file_job(secrets: str, env: Mapping[str, str]) -> None:
    """Run `integrations.mcp_files` in the background. It reports to the daemon, which notices if it fails."""
    import subprocess
    import threading

    # Without -P, Python would import modules from the working directory, which the agent can write to.
    command = [sys.executable, "-P", "-m", "fleettrio.integrations.mcp_files"]
    options = {"input": secrets.encode(), "stdout": subprocess.DEVNULL, "env": env}
    threading.Thread(target=subprocess.run, args=(command,), kwargs=options, daemon=True).start()


def _cwd() -> str:
    try:
        return os.getcwd()
    except OSError:  # the directory was deleted
        return ""


def _write_out(data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(1, view) :]


_USAGE = """usage: fleettrio mcp [--names compat]

Serve MCP on standard input and output. A harness starts this command.
`--names compat` adds the tools msg_send, inbox_read, inbox_ack, session_wake.

It acts as the agent whose session starts it. For any other client, run
`fleettrio attach --name NAME`, and give this command the FLEETTRIO_TOKEN
that it prints.

Example:
  claude mcp add --scope user fleet -- fleettrio mcp
"""


def main(arguments: list[str]) -> int:
    """Run the proxy until the client disconnects, and return the exit code. `arguments` are those after `mcp`."""
    if arguments in (["--help"], ["-h"]):
        sys.stdout.write(_USAGE)
        return 0
    if arguments not in ([], ["--names", "seed4"], ["--names=seed4"], ["--names", "compat"], ["--names=compat"]):
        sys.stderr.write(f"error: unrecognised arguments for fleettrio mcp: {' '.join(arguments)!r}\n{_USAGE}")
        return 2
    try:
        Shim(os.environ, _COMPAT_NAMES if arguments else "", _write_out).run(0)
    except BrokenPipeError, KeyboardInterrupt:
        pass  # the harness exited
    return 0
