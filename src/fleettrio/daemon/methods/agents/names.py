"""Decide who may use an agent name, and choose default names.

1. A name belongs to one live session at a time. The operator may take it over.
2. An unused existing name may be reclaimed by the operator, by its token holder, from its own pane, or by the same
   harness in the same directory.
3. The default name is the first `<harness>-<folder>[-n]` that is new, or that the same harness used in the same
   directory and has released. A restarted agent therefore gets its id and inbox back.
"""

import re
from pathlib import Path

import msgspec

from fleettrio import schema
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import COMMAND_TRANSPORTS, Entity
from fleettrio.daemon.socket.auth.callers import Caller, TokenUse
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED, USAGE
from fleettrio.panes.processes import Process, process_of
from fleettrio.panes.tmux import Tmux, parse_target
from fleettrio.wire.selectors import name_advice

_MAX_NAMES = 1_000
_LIVE_S = 600.0
"""An agent without a pane or process counts as live for this long after it last used its token."""


class Location(msgspec.Struct, frozen=True):
    """An agent's location: its transport target, and the details that identify its processes."""

    transport: str
    target: str
    tty: str = ""
    pid: int = 0
    wakes: bool = False
    harness: str = ""
    session: str = ""
    program: Process | None = None
    """The harness process, if it is not the pane's first process."""
    description: str = ""
    """A description of the location for the operator."""


class NamePolicy:
    """Applies the naming rules to attach requests."""

    def __init__(self, gateway: Gateway, uses: TokenUse) -> None:
        self._gateway = gateway
        self._uses = uses

    async def default_name(self, params: schema.Attach) -> str:
        """Choose a name for an agent that did not supply one."""
        folder = re.sub(r"[^a-z0-9-]+", "-", Path(params.cwd or "/").name.lower()).strip("-") or "agent"
        base = f"{params.harness or 'agent'}-{folder}"[:28].rstrip("-")
        for number in range(1, _MAX_NAMES):
            name = base if number == 1 else f"{base}-{number}"
            known = self._gateway.roster.by_name(name)
            if known is None or await self._is_reusable(known, params):
                return name
        raise CallError(FAILED, "no-name-left", f"{base} to {base}-{_MAX_NAMES - 1} are all taken", "use --name")

    async def _is_reusable(self, known: Entity, params: schema.Attach) -> bool:
        """Return whether the same harness used this name in the same directory and has released it."""
        if (
            not (params.harness and params.cwd and _same_harness_and_cwd(known, params))
            or known.transport in COMMAND_TRANSPORTS
        ):
            return False
        is_spawned = known.status in ("starting", "stopping") or self._gateway.spawns.active_row(known.gid) is not None
        return not is_spawned and not await self._is_live(known)

    async def check(self, known: Entity, params: schema.Attach, caller: Caller, location: Location) -> None:
        """Raise `CallError` unless the caller may attach under the name of `known`."""
        if known.gid == self._gateway.settings.me.human:
            raise CallError(USAGE, "bad-name", "that name is reserved for the operator")
        if known.status in ("starting", "stopping"):
            text = f"{known.name} is {known.status}, so its name is unavailable"
            raise CallError(FAILED, "name-held", text, "choose another name, or try again in a moment")
        is_same = _is_same_location(known, location)
        is_live = not is_same and await self._is_live(known)
        if is_live and caller.is_operator and not params.take:
            text = f"{known.name} is held by a live session ({_describe_location(known)})"
            raise CallError(FAILED, "name-held", text, f"take it over with --take, or {name_advice(known.name)}")
        if caller.is_operator:
            return
        if not is_same and (known.transport in COMMAND_TRANSPORTS or await self._is_pane_alive(known)):
            text = f"{known.name} is still attached ({_describe_location(known)})"
            raise CallError(FAILED, "name-held", text, "choose another name, or ask the operator to use --take")
        if known.gid == caller.gid or known.name == caller.terminal_of:
            return
        if is_live or not _same_harness_and_cwd(known, params) or params.cwd == "" or caller.rule != "mark":
            text = f"{known.name} exists; only the operator, or its harness restarted in its directory, can reuse it"
            raise CallError(FAILED, "name-known", text, "choose another name, or ask the operator")

    async def _is_live(self, entity: Entity) -> bool:
        if entity.status in ("away", "gone"):
            return False
        if entity.transport == "tmux":
            return await self._is_pane_alive(entity)
        return process_of(entity.pid) is not None or self._uses.idle_s(entity.gid) < _LIVE_S

    async def _is_pane_alive(self, entity: Entity) -> bool:
        if entity.transport != "tmux":
            return False
        if entity.program:
            return Process(entity.program, entity.started).is_alive
        socket, pane = parse_target(entity.target)
        info = await Tmux(socket).facts(pane)
        return info is not None and not info.dead and info.pid == entity.pid


def _is_same_location(known: Entity, location: Location) -> bool:
    if not location.tty:
        return bool(location.target) and (location.transport, location.target) == (known.transport, known.target)
    if (location.tty, location.pid) != (known.tty, known.pid):
        return False
    # Two programs started from one shell are separate sessions, even if one is suspended.
    is_same = location.program is not None and location.program.pid == known.program
    return not known.program or is_same or not Process(known.program, known.started).is_alive


def _same_harness_and_cwd(known: Entity, params: schema.Attach) -> bool:
    return (known.harness, known.cwd) == (params.harness, params.cwd)


def _describe_location(entity: Entity) -> str:
    if entity.transport == "tmux":
        return f"pane {entity.target}"
    if entity.target:
        return f"{'command' if entity.transport in COMMAND_TRANSPORTS else entity.transport} {entity.target}"
    return f"process {entity.pid}" if entity.pid else "its token is in use"
