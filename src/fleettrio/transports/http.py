"""A transport that delivers to an opencode session through its HTTP server, leaving any draft untouched.

1. Only loopback servers are contacted, without proxies or redirects. Each request uses its own connection and is
   limited in time and response size.
2. A session that the server does not list as active is idle. One that waits for a permission or a form is listed as
   active, so those are queried too. A request of its subagent leaves it working.
3. The server queues a prompt, which can still be withdrawn. The outcome is `submitted` only once the prompt is in the
   session's history, or the prompt hook reports the nonce.
4. A 4xx status or a failed connection proves that no prompt was created. Any other failure gives `unconfirmed`.
"""

from __future__ import annotations

import base64
import contextlib
import re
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
PROMPT_LIMIT_S: Final = 25.0
"""opencode responds to a prompt only once it has loaded its plugins, and their hooks have run."""

TURN_S: Final = 10.0
POLL_S: Final = 0.05
OUTPUT_MESSAGES: Final = (20, 2)
"""How many messages `output` asks for, and how many if that response is too large."""
PASSWORDS = ("OPENCODE_PASSWORD", "OPENCODE_SERVER_PASSWORD")
"""The variables from which opencode itself reads the password."""

_LOOPBACK_HOSTS = ("127.0.0.1", "localhost", "::1")
_SESSION_PATH = re.compile(r"/session/([A-Za-z0-9_-]{1,128})")


class ResponseError(FleetTrioError):
    """A request got no usable response. The server may still have acted on it."""


class _Unavailable(FleetTrioError):
    """The server or session does not exist, or the server rejected the request."""


async def _call(
    server: str, method: str, path: str, headers: dict[str, str], content: bytes, limit_s: float
) -> tuple[int, bytes]:
    """Send one request, and return the response's status and body. A cancelled request may still have been sent."""
    url, fields, body = f"http://{server}", [("host", server), *headers.items()], bytearray()
    try:
        with trio.move_on_after(limit_s) as scope:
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
        raise ResponseError(f"the server at {url} did not respond within {limit_s:g} s")
    return response.status, bytes(body)


class _Response[T](msgspec.Struct):
    data: T


class _Prompt(msgspec.Struct):
    id: str


class _ToolState(msgspec.Struct):
    status: str = ""
    input: Any = None
    content: list[_Part] = []


class _Part(msgspec.Struct):
    type: str
    text: str = ""
    name: str = ""
    state: _ToolState | None = None

    def lines(self) -> str:
        if self.state is None:
            return self.text if self.type == "text" else ""
        arguments = msgspec.json.encode(self.state.input).decode()
        return "\n".join((f"{self.name} {arguments} ({self.state.status})", *map(_Part.lines, self.state.content)))


class _Message(msgspec.Struct):
    type: str
    text: str = ""
    content: list[_Part] = []

    def lines(self) -> list[str]:
        return [self.text] if self.type == "user" else [part.lines() for part in self.content]


def parse_api(api: str) -> tuple[str, int, str]:
    """Parse `http://127.0.0.1:4096/session/ID` into (host, port, session).

    Raises `ConfigError` for any other URL, in particular one for another machine.
    """
    hint = "give the local server's URL including the session id: http://127.0.0.1:4096/session/ID"
    try:
        url = urlsplit(api)
        host, port = url.hostname, url.port
    except ValueError as error:
        raise ConfigError([f"{api!r} is not a valid URL: {error}"], hint=hint) from error
    has_extras = url.username or url.query or url.fragment
    if url.scheme != "http" or host not in _LOOPBACK_HOSTS or has_extras:
        raise ConfigError([f"{api!r} is not a plain http:// URL of a server on this machine"], hint=hint)
    if (path := _SESSION_PATH.fullmatch(url.path)) is None:
        raise ConfigError([f"{api!r} does not contain a valid session id"], hint=hint)
    return host, port or 80, path[1]


def _authorization(env: Mapping[str, str]) -> dict[str, str]:
    if not (password := next(filter(None, map(env.get, PASSWORDS)), "")):
        return {}
    return {"authorization": f"Basic {base64.b64encode(f'opencode:{password}'.encode()).decode()}"}


class HttpTransport:
    """Delivers to the opencode session given by `api` (see `parse_api`). Raises `ConfigError`.

    `env` contains the server's password, in one of `PASSWORDS`.
    """

    name = "http"
    wakes = True

    def __init__(
        self,
        api: str,
        *,
        env: Mapping[str, str] | None = None,
        echoes: PromptConfirmations | None = None,
        turn_s: float = TURN_S,
    ) -> None:
        host, port, self._session = parse_api(api)
        self._path = f"/api/session/{self._session}"
        self._address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._auth = _authorization(env or {})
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
        found = await self.reserve("now" if reserved.state is AgentState.WORKING else "idle")
        if isinstance(found, NotReady):
            return Delivery.nothing(found.why)
        if found.generation != reserved.generation:
            return Delivery.nothing("the session has changed since the readiness check")
        confirmed = self._confirmations.expect(text.nonce) if self._confirmations else None
        try:
            prompt = await self._data(_Prompt, "POST", f"{self._path}/prompt", {"text": text.framed})
        except _Unavailable as error:
            return Delivery.nothing(str(error))
        except ResponseError as error:
            return Delivery.unconfirmed(str(error))
        return await self._await_turn(prompt, confirmed, mid_turn=found.state is AgentState.WORKING)

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    async def output(self, lines: int) -> str:
        """Return the texts and tool calls of the session's latest messages."""
        for limit in OUTPUT_MESSAGES:
            with contextlib.suppress(_Unavailable, ResponseError):
                messages = await self._data(list[_Message], "GET", f"{self._path}/message?order=desc&limit={limit}")
                texts = (text.strip() for message in reversed(messages) for text in message.lines())
                return "\n".join(filter(None, texts))
        raise UnreadableOutput("opencode's server did not return the session's messages")

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the session's turn and its dialogs. As in opencode's terminal, a queued prompt then starts the next."""
        try:
            if not await self._is_active() or not is_running():
                raise SteeringError("turn-over", "the turn has already ended")
            await self._request("POST", f"{self._path}/interrupt?resume=true")
            while await self._is_active() and is_running():  # noqa: ASYNC110 - the server has to be polled
                await trio.sleep(POLL_S)
        except (_Unavailable, ResponseError) as error:
            raise SteeringError("not-interrupted", str(error)) from error

    async def _is_active(self) -> bool:
        return self._session in await self._data(dict[str, Any], "GET", "/api/session/active")

    async def _await_turn(self, prompt: _Prompt, confirmed: trio.Event | None, *, mid_turn: bool) -> Delivery:
        with trio.move_on_after(self._turn_s):
            while True:
                if confirmed is not None and confirmed.is_set():
                    return Delivery(DeliveryOutcome.SUBMITTED, "confirmed by the prompt hook", saw_work=True)
                with contextlib.suppress(_Unavailable, ResponseError):
                    await self._request("GET", f"{self._path}/message/{quote(prompt.id, safe='')}")
                    return Delivery(DeliveryOutcome.SUBMITTED, "the session's history has the prompt", saw_work=True)
                await trio.sleep(POLL_S)
        if mid_turn:
            return Delivery.unconfirmed("mid-turn: the server accepted the message while the agent was working")
        return Delivery.unconfirmed("the server accepted the message, but no turn was observed")

    async def _check_session(self) -> Reserved | NotReady:
        try:
            is_active = await self._is_active()
            permissions = await self._data(list[Any], "GET", f"{self._path}/permission")
            forms = await self._data(list[Any], "GET", f"{self._path}/form")
        except _Unavailable as error:
            return NotReady(AgentState.GONE, str(error), gone=True)
        except ResponseError as error:
            return NotReady(AgentState.UNKNOWN, str(error))
        if permissions or forms:
            return NotReady(AgentState.BLOCKED, "the agent is waiting at a dialog or permission prompt")
        return Reserved(self._session, AgentState.WORKING if is_active else AgentState.IDLE)

    async def _data[T](self, kind: type[T], method: str, path: str, body: object = None) -> T:
        """Send a request, and return the `data` of its response. Raises as `_request` does."""
        response = await self._request(method, path, body)
        try:
            return msgspec.convert(msgspec.convert(response, _Response).data, kind)
        except msgspec.ValidationError as error:
            raise ResponseError(f"the server at {self._address} is not a supported opencode version") from error

    async def _request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request and return the decoded JSON, or None for an empty response.

        Raises `_Unavailable` if the request had no effect, and `ResponseError` if it may have had one.
        """
        data = b"" if body is None else msgspec.json.encode(body)
        headers = {"connection": "close", "accept": "application/json", **self._auth}
        if data:
            headers["content-type"] = "application/json"
        limit_s = PROMPT_LIMIT_S if path == f"{self._path}/prompt" else CALL_LIMIT_S
        return self._decode(*await _call(self._address, method, path, headers, data, limit_s), path)

    def _decode(self, status: int, body: bytes, path: str) -> Any:
        match status:
            case 401 | 403:
                raise _Unavailable(f"the server at {self._address} requires a password; attach with {PASSWORDS[0]} set")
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
