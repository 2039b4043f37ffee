"""The open permission requests of this host's agents. They are held in memory only."""

from __future__ import annotations

import dataclasses
import secrets

import trio

from fleettrio.ids import Gid
from fleettrio.schema.steering import DialogView
from fleettrio.transports.steering import SteeringError

__all__ = ("PermissionRequests",)


@dataclasses.dataclass(slots=True, eq=False)
class _Request:
    text: str
    id: str = dataclasses.field(default_factory=lambda: secrets.token_hex(6))
    allow: bool = False
    decided: trio.Event = dataclasses.field(default_factory=trio.Event)
    closed: trio.Event = dataclasses.field(default_factory=trio.Event)


class PermissionRequests:
    """Connects the hooks that wait for a decision with the operators who make one."""

    def __init__(self) -> None:
        self._open: dict[Gid, list[_Request]] = {}

    def current(self, gid: Gid) -> DialogView | None:
        """Return the agent's oldest open request. Its text is not sanitised."""
        return next((DialogView(request=one.id, text=one.text) for one in self._undecided(gid)), None)

    async def decide(self, gid: Gid, request: str, *, allow: bool) -> None:
        """Pass a decision to the harness. Raises `SteeringError`: `no-request`, `request-changed`, `not-decidable`."""
        requests = self._undecided(gid)
        if not requests:
            raise SteeringError("no-request", "the agent has no open permission request")
        found = next((one for one in requests if one.id == request), None)
        if found is None:
            raise SteeringError("request-changed", "that request is closed, and the agent has another one open")
        found.allow = allow
        found.decided.set()
        await found.closed.wait()

    async def ask(self, gid: Gid, text: str) -> bool:
        """Keep a request open until it is decided or this call is cancelled. Return whether it was approved."""
        request = _Request(text)
        self._open.setdefault(gid, []).append(request)
        try:
            await request.decided.wait()
            return request.allow
        finally:
            self._open[gid].remove(request)
            request.closed.set()

    def _undecided(self, gid: Gid) -> list[_Request]:
        return [one for one in self._open.get(gid, ()) if not one.decided.is_set()]
