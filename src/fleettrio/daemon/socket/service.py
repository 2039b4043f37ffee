"""Types shared by the socket server and its method handlers. `socket.listener` lists the invariants."""

import dataclasses
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import msgspec

from fleettrio.daemon.socket.auth.callers import Caller, CallerRules, Process


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The resource limits of one connection. `socket.admission` limits their number."""

    line_bytes: int = 2 * 1024 * 1024
    """Enough for a 1 MiB body in base64, plus overhead."""
    in_flight: int = 64
    outbox: int = 16
    """The number of queued responses at which unbatched requests wait for the writer."""
    write_s: float = 10.0
    """A client that reads nothing for this long is disconnected."""
    token_s: float = 5.0
    """On the token socket, the interval at which a client without a valid token is disconnected."""


@dataclasses.dataclass(eq=False, slots=True)
class Connection:
    """One connected client.

    `session` is unique for the life of the daemon. `token` and `is_background` come from the latest `hello`.
    `ancestors` lists the client's process and its ancestors, nearest first.
    """

    pid: int
    uid: int
    session: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)
    token: str = ""
    is_background: bool = False
    ancestors: tuple[Process, ...] = ()


Handler = Callable[[Any, Caller, Connection], Awaitable[Any]]
"""`await handler(params, caller, connection) -> result`, with the types listed in `schema.METHODS`.

A handler is cancelled when its client disconnects.
"""


class BatchItem(msgspec.Struct, frozen=True):
    """One request in a batch."""

    params: Any
    answer: Callable[[Any], None]
    """Called once, with the result or a `FleetTrioError`."""


class BatchHandler(NamedTuple):
    """Runs requests for one method that were read together, without a task for each."""

    accepts: Callable[[Any], bool]
    """Returns whether a request with these parameters can be batched. If not, the normal handler runs it."""
    run: Callable[[Sequence[BatchItem], Caller, Connection], Awaitable[None]]
    """Runs a batch and returns once every request is answered. Cancelled when the client disconnects."""


OnCall = Callable[[str, Caller, Connection], Awaitable[None]]
"""Called before each request with its method name, caller and connection."""


class Lines(Protocol):
    """Line-based access to a connection that has switched to another protocol."""

    @property
    def connection(self) -> Connection: ...

    def caller(self) -> Caller:
        """Identify the caller. The result is not cached."""

    async def next(self) -> bytes | None:
        """Read the next line, or None after a disconnect. Raises `BadRequest` if it is too long."""

    async def send(self, line: bytes) -> None:
        """Queue a complete line for the client, waiting while the queue is full."""


Stream = Callable[[Any, Lines], Awaitable[None]]
"""`await stream(params, lines)` serves a connection until it closes. Cancelled at daemon shutdown."""


class Service(msgspec.Struct, frozen=True):
    """The handlers and settings shared by all connections."""

    methods: Mapping[str, Handler]
    batch_handlers: Mapping[str, BatchHandler]
    streams: Mapping[str, Stream]
    callers: CallerRules
    on_call: OnCall | None
    limits: Limits
    is_token_only: bool = False
