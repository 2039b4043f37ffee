"""A fake of the parts of opencode's HTTP server that fleettrio uses, served from threads on a free loopback port.

A session is busy from a prompt until a status request has observed the turn or, if `hold` is set, until `finish`.
As in opencode, a prompt enters the history when its turn starts, and an interrupt closes the session's dialog.
"""

import base64
import json
import threading
import zlib
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self

__all__ = ("OpencodeServer",)

_NOT_FOUND = 404, b"{}"


def _data(value: object) -> tuple[int, bytes]:
    return 200, json.dumps({"data": value}).encode()


def _id_of(prompt: str) -> str:
    return f"msg_{zlib.crc32(prompt.encode())}"


class OpencodeServer:
    """A context manager that runs the fake server.

    `sessions` holds the existing session ids, and `asking` those with an open permission request.
    """

    def __init__(self, *sessions: str, password: str = "", deaf: bool = False) -> None:
        self.sessions = set(sessions)
        self.asking: list[str] = []
        self.busy: dict[str, bool] = {}
        """The busy sessions, each with whether a status request has already observed its turn."""
        self.hold = False
        self.deaf = deaf
        """If true, prompts are accepted but start no turn."""
        self.turns: list[str] = []
        self.queue: list[tuple[str, str]] = []
        self.requests: list[str] = []
        self.odd: dict[str, tuple[int, bytes]] = {}
        """Canned (status, body) responses by path, which override the normal ones."""
        self._lock = threading.Lock()
        self._expected = "Basic " + base64.b64encode(f"opencode:{password}".encode()).decode() if password else ""
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.02,), name="opencode", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def finish(self) -> None:
        """End all running turns."""
        with self._lock:
            finished, self.busy = list(self.busy), {}
            self._start_queued(finished)

    def answer(self, method: str, path: str, auth: str, body: bytes) -> tuple[int, bytes]:
        with self._lock:
            self.requests.append(f"{method} {path}")
            if auth != self._expected:
                return 401, b""
            if path in self.odd:
                return self.odd[path]
            match method, path.partition("?")[0].strip("/").split("/"):
                case "GET", ["api", "session", "active"]:
                    return _data(self._status())
                case _, ["api", "session", name, *route] if name in self.sessions:
                    return self._answer_session(name, method, route, body)
            return _NOT_FOUND

    def _answer_session(self, name: str, method: str, route: list[str], body: bytes) -> tuple[int, bytes]:
        match method, route:
            case "GET", ["permission"]:
                return _data([{"sessionID": name}] if name in self.asking else [])
            case "GET", ["form"]:
                return _data([])
            case "POST", ["prompt"]:
                return self._prompt(name, json.loads(body)["text"])
            case "POST", ["interrupt"]:
                self.asking = [one for one in self.asking if one != name]
                self.busy.pop(name, None)
                self._start_queued([name])
                return 200, b'{"interrupted":true}'
            case "GET", ["message"]:
                return _data([{"type": "user", "text": text} for text in reversed(self.turns)])
            case "GET", ["message", prompt] if prompt in map(_id_of, self.turns):
                return _data({"id": prompt})
        return _NOT_FOUND

    def _status(self) -> dict[str, Any]:
        statuses = {name: {"type": "running"} for name in self.busy}
        if not self.hold:
            finished = [name for name, was_seen in self.busy.items() if was_seen]
            self.busy = dict.fromkeys(set(self.busy) - set(finished), True)
            self._start_queued(finished)
        return statuses

    def _start_queued(self, finished: list[str]) -> None:
        """Start the next queued prompt of each session whose turn has finished."""
        for name, text in [entry for entry in self.queue if entry[0] in finished]:
            if name not in self.busy:
                self.queue.remove((name, text))
                self.turns.append(text)
                self.busy[name] = False

    def _prompt(self, name: str, text: str) -> tuple[int, bytes]:
        if name in self.busy:
            self.queue.append((name, text))
        elif not self.deaf:
            self.turns.append(text)
            self.busy[name] = False
        return _data({"id": _id_of(text)})

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        owner = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def _answer(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length") or 0))
                status, response = owner.answer(self.command, self.path, self.headers.get("authorization") or "", body)
                self.send_response(status)
                self.send_header("content-length", str(len(response)))
                self.end_headers()
                self.wfile.write(response)

            do_GET = do_POST = _answer  # noqa: N815 - names required by http.server

            def log_message(self, *args: Any) -> None:
                """Suppress request logging."""

        return Handler
