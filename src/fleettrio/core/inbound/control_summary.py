"""Summarise SPAWN, STOP and PAUSE requests in command-line style, because their binary bodies are never shown."""

from collections.abc import Callable, Mapping

from fleettrio.core.fleet.roster import Roster
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, HostId
from fleettrio.wire.bodies import PauseBody, SpawnBody, StopBody
from fleettrio.wire.envelope import Kind
from fleettrio.wire.gids import is_gid

ALL = "all"
"""The PAUSE target that selects all deliveries."""


def summarise_request(kind: str, body: bytes, roster: Roster) -> str:
    """Return a summary such as `spawn coder as w3`, or "" for other kinds and malformed bodies."""
    formatter = _FORMATTERS.get(kind)
    if formatter is None:
        return ""
    try:
        return formatter(body, roster)
    except MalformedEnvelope:
        return ""


def _spawn(body: bytes, _roster: Roster) -> str:
    request = SpawnBody.from_bytes(body)
    return f"spawn {request.profile}" + (f" as {request.name}" if request.name else "")


def _stop(body: bytes, roster: Roster) -> str:
    gid = StopBody.from_bytes(body).gid
    return f"stop {roster.address(gid, HostId(''))}"


def _pause(body: bytes, roster: Roster) -> str:
    request = PauseBody.from_bytes(body)
    target = roster.address(Gid(request.target), HostId("")) if is_gid(request.target) else request.target
    budget = f" --budget {request.budget}" if request.budget else ""
    return f"{'pause' if request.on else 'resume'} {'--all' if request.target == ALL else target}{budget}"


_FORMATTERS: Mapping[str, Callable[[bytes, Roster], str]] = {
    Kind.SPAWN: _spawn,
    Kind.STOP: _stop,
    Kind.PAUSE: _pause,
}
