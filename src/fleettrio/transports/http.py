"""A transport that delivers to an opencode session through its HTTP server, leaving any draft untouched.

1. Only loopback servers are contacted, without proxies or redirects. Each request uses its own connection and is
   limited in time and response size.
2. A session that the server does not list as busy is idle. One that waits for a permission is listed as busy, so
   pending permission requests are queried too. A request from any session blocks delivery, because all sessions of a
   server share one terminal.
3. `prompt_async` returns before the turn starts. The outcome is `submitted` only once the session is seen to be busy or
   the prompt hook reports the nonce.
4. A 4xx status or a failed connection proves that no prompt was created. Any other failure gives `unconfirmed`.
5. `abort` leaves the turn's permission requests open, and their dialog on the screen, so an interrupt rejects them.
"""

from __future__ import annotations

import base64
import contextlib
import re
import weakref
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlsplit

import msgspec
import trio
lazy import httpcore2

from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.steering import SteeringError, UnreadableOutput

if TYPE_CHECKING:
    from fleettrio.transports.nonces import PromptConfirmations

MAX_RESPONSE_BYTES: Final = 1024 * 1024
CALL_LIMIT_S: Final = 5.0

TURN_S: Final = 10.0
POLL_S: Final = 0.05
OUTPUT_MESSAGES: Final = (20, 2)
"""How many messages `output` asks for, and how many if that response is too large."""
USER, PASSWORD = "OPENCODE_SERVER_USERNAME", "OPENCODE_SERVER_PASSWORD"

_LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "::1")
_SESSION = re.compile(r"[A-Za-z0-9_-]{1,128}")

_locks: weakref.WeakValueDictionary[tuple[str, int, str], trio.Lock] = weakref.WeakValueDictionary()
"""One lock per session, shared by all transports, so that an observed turn belongs to the prompt just sent."""


class ResponseError(FleetTrioError):
    """A request got no usable response. The server may still have acted on it."""


class _Unavailable(FleetTrioError):
    """The server or session does not exist, or the server rejected the request."""


async def _call(server: str, method: str, path: str, headers: dict[str, str], content: bytes) -> tuple[int, bytes]:
    """Send one request, and return the response's status and body. A cancelled request may still have been sent."""
    url, fields, body = f"http://{server}", [("host", server), *headers.items()], bytearray()
    try:
        with trio.move_on_after(CALL_LIMIT_S) as scope:
            async with (
                httpcore2.AsyncConnectionPool() as pool,
                pool.stream(method, url + path, headers=fields, content=content or None) as response,
            ):
                async for chunk in response.aiter_stream():
                    body += chunk
                    if len(body) > MAX_RESPONSE_BYTES:
                        scope.cancel()  # leaving the loop would leave the library's inner generators open
    except httpcore2.ConnectError as error:
        raise _Unavailable(f"cannot connect to the server at {url}") from error
    except httpcore2.NetworkError as error:
        raise ResponseError(f"the server at {url} dropped the connection") from error
    except httpcore2.RemoteProtocolError as error:
        raise ResponseError(f"the server at {url} sent an invalid HTTP response: {error}") from error
    if len(body) > MAX_RESPONSE_BYTES:
        raise ResponseError(f"the response from {url} is larger than {MAX_RESPONSE_BYTES} bytes")
    if scope.cancelled_caught:
        raise ResponseError(f"the server at {url} did not respond within {CALL_LIMIT_S:g} s")
    return response.status, bytes(body)


class _ToolState(msgspec.Struct):
    status: str = ""
    input: dict[str, Any] = {}
    output: str = ""


class _Part(msgspec.Struct):
    type: str
    text: str = ""
    tool: str = ""
    state: _ToolState | None = None

    def lines(self) -> str:
        if self.state is None:
            return self.text if self.type == "text" else ""
        arguments = msgspec.json.encode(self.state.input).decode()
        return f"{self.tool} {arguments} ({self.state.status})\n{self.state.output}"


class _Message(msgspec.Struct):
    parts: list[_Part]


class _Permission(msgspec.Struct):
    id: str
    session: str = msgspec.field(name="sessionID")


class _Session(msgspec.Struct):
    parent: str | None = msgspec.field(name="parentID", default=None)


def parse_api(api: str, session: str = "") -> tuple[str, int, str]:
    """Parse `http://127.0.0.1:4096/session/ID`, or a base URL plus `session`, into (host, port, session).

    Raises `ConfigError` for any other URL, in particular one for another machine.
    """
    hint = "give the local server's URL including the session id: http://127.0.0.1:4096/session/ID"
    try:
        url = urlsplit(api)
        host, port = url.hostname, url.port
    except ValueError as error:
        raise ConfigError([f"{api!r} is not a valid URL: {error}"], hint=hint) from error
    if url.scheme != "http" or host not in _LOOPBACK_HOSTS or url.username or url.query or url.fragment:
        raise ConfigError([f"{api!r} is not a plain http:// URL of a server on this machine"], hint=hint)
    path = re.fullmatch(r"/session/([^/]+)|/?", url.path)
    session = session or (path and path[1]) or ""
    if path is None or _SESSION.fullmatch(session) is None:
        raise ConfigError([f"{api!r} does not contain a valid session id"], hint=hint)
    return host, port or 80, session


def _authorization(env: Mapping[str, str]) -> dict[str, str]:
    if not env.get(PASSWORD):
        return {}
    pair = f"{env.get(USER) or 'opencode'}:{env[PASSWORD]}"
    return {"authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}


class HttpTransport:
    """Delivers to the opencode session given by `api` and `session` (see `parse_api`). Raises `ConfigError`.

    `env` may contain the server's user name and password, in the variables that opencode itself reads.
    """

    name = "http"
    wakes = True

    def __init__(
        self,
        api: str,
        session: str = "",
        *,
        env: Mapping[str, str] | None = None,
        echoes: PromptConfirmations | None = None,
        turn_s: float = TURN_S,
    ) -> None:
        host, port, self._session = parse_api(api, session)
        self._address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._auth = _authorization(env or {})
        self._lock = _locks.setdefault((host, port, self._session), trio.Lock())
        self._confirmations = echoes
        self._turn_s = turn_s

    async def state(self) -> AgentState:
        found = await self._check_session()
        return found.state

    async def reserve(self, when: str) -> Reserved | NotReady:
        found = await self._check_session()
        if isinstance(found, Reserved) and found.state is AgentState.WORKING and when != "now":
            return NotReady(AgentState.WORKING, "the agent is working")
        return found

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Submit `text` as a prompt. Takes at most `turn_s` plus a few requests.

        If cancelled after the request has started, the prompt may or may not have been created.
        """
        async with self._lock:
            return await self._submit(reserved, text)

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    async def output(self, lines: int) -> str:
        """Return the texts and tool calls of the session's latest messages."""
        for limit in OUTPUT_MESSAGES:
            with contextlib.suppress(_Unavailable, ResponseError, msgspec.ValidationError):
                found = await self._request("GET", f"/session/{self._session}/message?limit={limit}")
                parts = (part for message in msgspec.convert(found, list[_Message]) for part in message.parts)
                return "\n".join(filter(None, (part.lines().strip() for part in parts)))
        raise UnreadableOutput("opencode's server did not return the session's messages")

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """Abort the session's turn. A prompt that opencode has queued ends with it."""
        try:
            async with self._lock:
                if not await self._is_busy() or not is_running():
                    raise SteeringError("turn-over", "the turn has already ended")
                await self._close_dialogs()  # first, because the plugin reports a reply as activity
                await self._request("POST", f"/session/{self._session}/abort")
                while await self._is_busy() and is_running():  # noqa: ASYNC110 - the server has to be polled
                    await trio.sleep(POLL_S)
                await self._close_dialogs()
        except (_Unavailable, ResponseError, msgspec.ValidationError) as error:
            raise SteeringError("not-interrupted", str(error)) from error

    async def _is_busy(self) -> bool:
        statuses = msgspec.convert(await self._request("GET", "/session/status"), dict[str, dict[str, Any]])
        return statuses.get(self._session, {}).get("type") not in (None, "idle")

    async def _close_dialogs(self) -> None:
        """Close the dialogs, which an abort would leave open."""
        await self._reject("permission", "reply", {"reply": "reject"})
        with contextlib.suppress(_Unavailable, ResponseError, msgspec.ValidationError):  # earlier versions have none
            await self._reject("question", "reject", None)

    async def _reject(self, kind: str, action: str, body: object) -> None:
        """Reject the open requests of the session and of its subagents."""
        for request in msgspec.convert(await self._request("GET", f"/{kind}"), list[_Permission]):
            with contextlib.suppress(_Unavailable):  # rejecting one request closes the others of its session
                session: str | None = request.session
                while session not in (None, self._session):
                    found = await self._request("GET", f"/session/{quote(str(session), safe='')}")
                    session = msgspec.convert(found, _Session).parent
                if session:
                    await self._request("POST", f"/{kind}/{quote(request.id, safe='')}/{action}", body)

    async def _submit(self, reserved: Reserved, text: Text) -> Delivery:
        found = await self.reserve("now" if reserved.state is AgentState.WORKING else "idle")
        if isinstance(found, NotReady):
            return Delivery.nothing(found.why)
        if found.generation != reserved.generation:
            return Delivery.nothing("the session has changed since the readiness check")
        confirmed = self._confirmations.expect(text.nonce) if self._confirmations else None
        try:
            prompt = {"parts": [{"type": "text", "text": text.framed}]}
            await self._request("POST", f"/session/{self._session}/prompt_async", prompt)
        except _Unavailable as error:
            return Delivery.nothing(str(error))
        except ResponseError as error:
            return Delivery.unconfirmed(str(error))
        return await self._await_turn(confirmed, mid_turn=found.state is AgentState.WORKING)

    async def _await_turn(self, confirmed: trio.Event | None, *, mid_turn: bool) -> Delivery:
        with trio.move_on_after(self._turn_s):
            while True:
                if confirmed is not None and confirmed.is_set():
                    return Delivery(DeliveryOutcome.SUBMITTED, "confirmed by the prompt hook", saw_work=True)
                if not mid_turn and await self.state() in (AgentState.WORKING, AgentState.BLOCKED):
                    return Delivery(DeliveryOutcome.SUBMITTED, "the session started a turn", saw_work=True)
                await trio.sleep(POLL_S)
        if mid_turn:
            return Delivery.unconfirmed("mid-turn: the server accepted the message while the agent was working")
        return Delivery.unconfirmed("the server accepted the message, but no turn was observed")

    async def _check_session(self) -> Reserved | NotReady:
        try:
            busy = await self._request("GET", "/session/status")
            permissions = await self._request("GET", "/permission")
            await self._request("GET", f"/session/{self._session}")
        except _Unavailable as error:
            return NotReady(AgentState.GONE, str(error), gone=True)
        except ResponseError as error:
            return NotReady(AgentState.UNKNOWN, str(error))
        if not isinstance(busy, dict) or not isinstance(permissions, list):
            return NotReady(AgentState.UNKNOWN, f"the server at {self._address} is not a supported opencode version")
        if permissions:
            return NotReady(AgentState.BLOCKED, "the agent is waiting at a permission prompt")
        status = busy.get(self._session)
        kind = status.get("type") if isinstance(status, dict) else "idle" if status is None else "busy"
        return Reserved(self._session, AgentState.IDLE if kind == "idle" else AgentState.WORKING)

    async def _request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request and return the decoded JSON, or None for an empty response.

        Raises `_Unavailable` if the request had no effect, and `ResponseError` if it may have had one.
        """
        data = b"" if body is None else msgspec.json.encode(body)
        headers = {"connection": "close", "accept": "application/json", **self._auth}
        if data:
            headers["content-type"] = "application/json"
        return self._decode(*await _call(self._address, method, path, headers, data), path)

    def _decode(self, status: int, body: bytes, path: str) -> Any:
        match status:
            case 401 | 403:
                raise _Unavailable(f"the server at {self._address} requires a password; set {PASSWORD} for the daemon")
            case 404:
                raise _Unavailable(f"the server at {self._address} has no session {self._session}")
            case _ if 400 <= status < 500:
                raise _Unavailable(f"the server at {self._address} rejected {path} with status {status}")
            case _ if not 200 <= status < 300:
                raise ResponseError(f"the server at {self._address} returned status {status} for {path}")
        try:
            return msgspec.json.decode(body) if body else None
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise ResponseError(f"the server at {self._address} returned invalid JSON for {path}") from error
