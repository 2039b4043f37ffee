"""Decide which clients of the two sockets may connect.

All clients share one quota, of which the token socket may use half. Once it is used up, a new client's first request
decides: the operator and hook events have small quotas of their own, and everybody else is refused. A hook that waits
for a message is not an event, because it stays connected.
"""

import contextlib
import dataclasses
import math
import socket
import time
from collections.abc import Iterator
from typing import NamedTuple

import trio

from fleettrio._util.observe import get_logger
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.descriptors import Descriptors
from fleettrio.schema import Check

MAX_CONNECTIONS = 8_192
REPORT_S = 600.0
"""How long `status` and `doctor` report a refusal."""
_WARNING_SHARE = 0.8
_PEEK_BYTES = 8_192
_HOOK_EVENT = b'{"jsonrpc":"2.0","id":2,"method":"hook",'
"""How `integrations.hook` starts the line that it writes together with its `hello`."""

log = get_logger("socket")


@dataclasses.dataclass(slots=True)
class Quota:
    """A number of connections."""

    limit: int
    used: int = 0

    @property
    def has_room(self) -> bool:
        return self.used < self.limit


class Greeting(NamedTuple):
    """What a client's first write says about it."""

    token: str = ""
    is_hook_event: bool = False


async def peek_greeting(stream: trio.SocketStream, limit_s: float) -> Greeting | None:
    """Inspect a client's first request without consuming it. Return None if there is no valid one in time."""
    with trio.move_on_after(limit_s):
        await trio.lowlevel.wait_readable(stream.socket)
    with contextlib.suppress(OSError, jsonrpc.BadRequest):
        if stream.socket.is_readable():
            line, _, rest = (await stream.socket.recv(_PEEK_BYTES, socket.MSG_PEEK)).partition(b"\n")
            params = jsonrpc.parse_params(jsonrpc.parse_request(line))
            return Greeting(getattr(params, "token", ""), rest.startswith(_HOOK_EVENT))
    return None


class Admission:
    """Counts the connections of both sockets, and reports a shortage. `limit` is the most that `shared` may allow."""

    def __init__(self, limit: int = MAX_CONNECTIONS) -> None:
        self.descriptors = Descriptors()
        self.undecided = max(1, min(16, self.descriptors.available // 16))
        """The most clients per socket that are accepted, but not yet admitted or refused. Others stay queued."""
        self.operator, self.hooks = Quota(4 * self.undecided), Quota(2 * self.undecided)
        others = self.operator.limit + self.hooks.limit + 2 * self.undecided
        self.shared = Quota(min(limit, self.descriptors.available - others))
        self._token_socket = Quota(self.shared.limit // 2)
        self._is_at_maximum = self.shared.limit == limit
        self._refused, self._refused_at, self._shortage = 0, -math.inf, ""

    def ordinary(self, descriptor: int, *, is_token_only: bool) -> tuple[Quota, ...]:
        """Return the quotas that any client counts against, or none if there is no room for it."""
        quotas = (self.shared, self._token_socket) if is_token_only else (self.shared,)
        return quotas if all(q.has_room for q in quotas) and not self.descriptors.is_reserved(descriptor) else ()

    @staticmethod
    @contextlib.contextmanager
    def holding(quotas: tuple[Quota, ...]) -> Iterator[None]:
        """Count a connection against `quotas`."""
        for quota in quotas:
            quota.used += 1
        try:
            yield
        finally:
            for quota in quotas:
                quota.used -= 1

    def refuse(self, *, is_token_only: bool) -> jsonrpc.ErrorBody:
        """Record a refusal, and return the error for the client."""
        self._shortage = self._usage(is_token_only=is_token_only and not self._token_socket.has_room)
        if not self._has_refused:
            self._refused = 0
            log.warning("refusing connections", reason=self._shortage, hint=self._fix)
        self._refused, self._refused_at = self._refused + 1, time.monotonic()
        return jsonrpc.busy(self._shortage, self._fix)

    def checks(self) -> list[Check]:
        """Return a failing check after a recent refusal, or a warning if a limit is near."""
        if self._has_refused:
            ago = time.monotonic() - self._refused_at
            detail = f"connections refused: {self._refused:,}, the last {ago:.0f} s ago, with {self._shortage}"
            return [Check("connections", False, detail, self._fix, "connections-refused")]
        for quota in (self.shared, self._token_socket):
            if quota.used > quota.limit * _WARNING_SHARE:
                detail = self._usage(is_token_only=quota is self._token_socket)
                return [Check("connections", True, detail, self._fix, "connections-low", warning=True)]
        return []

    @property
    def _has_refused(self) -> bool:
        return time.monotonic() - self._refused_at < REPORT_S

    @property
    def _fix(self) -> str:
        if self._is_at_maximum:
            return "stop some workers or agents, or move them to another host"
        return "stop some workers or agents, or raise the hard limit on open files (ulimit -Hn) and restart the daemon"

    def _usage(self, *, is_token_only: bool) -> str:
        quota, name = (self._token_socket, "the token socket") if is_token_only else (self.shared, "the daemon")
        return f"{quota.used:,} of {name}'s {quota.limit:,} connections in use"
