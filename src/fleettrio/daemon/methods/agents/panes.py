"""Inspect the tmux pane or herdr terminal of a running agent before attaching it.

1. A dead or missing pane is an error, as is one that runs a different harness than requested. An unrecognised program
   is never guessed at: it receives a one-line notice per message, and only at a plain prompt on its last line.
2. Processes started later in the pane are identified as the agent, by the terminal and by the harness process if that
   is not the pane's first process.
3. Inspection never types into the pane.
4. Two agents cannot share a pane, because each would receive the other's messages. The exception is two programs of one
   shell, of which one may be suspended.
"""

import re
from collections.abc import Iterable

import msgspec
import trio

from fleettrio import schema
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.methods.agents.names import Location
from fleettrio.daemon.socket import permissions
from fleettrio.daemon.socket.auth.callers import Caller, is_terminal
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection
from fleettrio.errors import FAILED, USAGE, ConfigError
from fleettrio.integrations.harnesses import find_integration
from fleettrio.panes.foreground import Foreground, foreground
from fleettrio.panes.herdr import Herdr, HerdrError, parse_herdr_target
from fleettrio.panes.processes import Process, process_of
from fleettrio.panes.terminal import PaneFacts
from fleettrio.panes.tmux import Tmux, TmuxError, parse_target
from fleettrio.transports.base import NotReady, Transport
from fleettrio.transports.harness import harness_names, harness_of, load_harness
from fleettrio.transports.herdr import HerdrTransport
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.tmux import TmuxTransport

_SESSION = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
_NOTICE_ONLY = "It gets only a one-line notice for each message, and only at a plain prompt on its last line"
_NOTHING_DELIVERED = "It receives nothing unless its last line becomes a plain prompt: messages stay queued"
_ALTERNATIVES = "For a coding agent, use `fleettrio acp --name NAME -- COMMAND`, or a harness file and --harness NAME"


class PaneAgent(msgspec.Struct, frozen=True):
    """The result of inspecting a pane.

    `tty` and `pid` identify the pane's processes. `program` is the harness, if a shell runs it in the foreground.
    """

    transport: str
    target: str
    harness: str
    tty: str = ""
    pid: int = 0
    program: Process | None = None
    session: str = ""
    description: str = ""
    """A description for the operator: the program, and whether it is ready for a message."""


async def inspect_tmux_pane(params: schema.Attach, caller: Caller, connection: Connection) -> PaneAgent:
    """Inspect the tmux pane `params.pane`. Raises `CallError` if it cannot be attached."""
    try:
        socket, pane = parse_target(params.pane)
        info = await Tmux(socket).facts(pane)
    except ConfigError as error:
        raise CallError(USAGE, "no-pane", str(error), error.hint) from error
    except TmuxError as error:
        raise CallError(FAILED, "no-pane", str(error), error.hint) from error
    if info is None or info.dead:
        what = "is dead" if info else "does not exist"
        hint = "list the panes with `tmux list-panes -a`"
        raise CallError(FAILED, "no-pane", f"the pane {params.pane} {what}", hint)
    permissions.check_pane(params.pane, info.tty, info.pid, caller, connection)
    front = await trio.to_thread.run_sync(foreground, info)
    detected = harness_of(front.program_names)
    # When run from inside the pane, `attach` precedes the start of the agent.
    is_own = not detected and any(is_terminal(info.tty, info.pid, process) for process in connection.ancestors)
    if not is_own:
        _check_harness(params, detected, front)
    harness = params.harness or detected
    program = process_of(front.group) if detected and front.group not in (0, info.pid) else None
    session = await trio.to_thread.run_sync(_session_of, detected, front.group)
    where = f"pane {params.pane}"
    if is_own:
        description = f"{where}; start {harness or 'the agent'} there next"
    else:
        transport = TmuxTransport(params.pane, load_harness(harness), born=info.pid)
        description = await _describe(transport, harness, _program_of(front, info), where, session)
    return PaneAgent("tmux", params.pane, harness, info.tty, info.pid, program, session, description)


async def inspect_herdr_terminal(params: schema.Attach, caller: Caller, connection: Connection) -> PaneAgent:
    """Inspect the herdr agent at `params.target` (`SOCKET#` plus a terminal, pane or name). Raises `CallError`."""
    try:
        socket, name = parse_herdr_target(params.target)
        herdr = Herdr(socket)
        version = one_line(await herdr.ping(), 20)
        agent = await herdr.agent(name)
        process = await herdr.process(agent.pane_id)
    except ConfigError as error:
        raise CallError(USAGE, "no-agent", str(error), error.hint) from error
    except HerdrError as error:
        hint = error.hint or "check `herdr agent list`"
        raise CallError(FAILED, "no-agent", str(error), hint) from error
    tty, pid = process.tty or "", process.shell_pid or 0
    permissions.check_pane(f"{agent.pane_id} of herdr", tty, pid, caller, connection)
    kind = one_line(agent.agent or "", 40)
    if params.harness and kind in harness_names() and kind != params.harness:
        raise _wrong_harness(params.harness, f"herdr's {agent.pane_id}", kind)
    harness = params.harness or (kind if kind in harness_names() else "")
    session = agent.session if _SESSION.fullmatch(agent.session) else ""
    target = f"{socket}#{agent.terminal_id}"
    transport = HerdrTransport(target, load_harness(harness), session=session)
    description = await _describe(transport, harness, kind, f"pane {agent.pane_id} of herdr {version}", session)
    return PaneAgent("herdr", target, harness, tty, pid, None, session, description)


def check_free(location: Location, name: str, entities: Iterable[Entity]) -> None:
    """Raise `CallError` if an agent other than `name` is attached to this tmux pane or herdr terminal."""
    for entity in entities:
        if entity.transport not in ("tmux", "herdr") or entity.name == name or entity.status in ("away", "gone"):
            continue
        differs = location.program is not None and location.program.pid != entity.program
        is_another = entity.program > 0 and (differs or not Process(entity.program, entity.started).is_alive)
        # A tmux pane has several names (`%3`, `socket:%3`), whereas a herdr terminal has only one.
        is_pane = (
            entity.transport == "tmux"
            and bool(location.tty)
            and (entity.tty, entity.pid) == (location.tty, location.pid)
        )
        is_occupied = is_pane or (bool(location.target) and entity.target == location.target)
        if is_occupied and not is_another:
            text = f"{entity.name} is already attached to {entity.target}"
            hint = f"fleettrio detach {entity.name}, or reattach under that name"
            raise CallError(FAILED, "place-held", text, hint)


def _check_harness(params: schema.Attach, detected: str, front: Foreground) -> None:
    """Raise `CallError` if the pane runs a different harness than requested, or only a shell."""
    wanted = load_harness(params.harness).programs if params.harness else frozenset()
    if not wanted:
        return
    if detected and detected != params.harness:
        raise _wrong_harness(params.harness, f"pane {params.pane}", detected)
    if front.at_shell_prompt:
        text = f"pane {params.pane} is at a shell prompt; {params.harness} is not running there"
        raise CallError(FAILED, "wrong-harness", text, f"start it there: fleettrio {params.harness}")


def _wrong_harness(wanted: str, where: str, detected: str) -> CallError:
    text = f"{where} is running {detected}, not {wanted}"
    return CallError(FAILED, "wrong-harness", text, f"use --harness {detected}, or omit it to detect the harness")


def _program_of(front: Foreground, info: PaneFacts) -> str:
    return one_line(front.program_names[-1] if front.program_names else info.command, 40)


async def _describe(transport: Transport, harness: str, program: str, where: str, session: str) -> str:
    found = await transport.reserve("idle")
    await transport.close()
    if transport.name == "herdr" and isinstance(found, NotReady) and found.gone:
        raise CallError(FAILED, "no-agent", f"cannot attach {where}: {found.why}", "check `herdr agent list`")
    what = harness or f"{program or 'a program'} (not recognised)"
    state = f"{found.state}: {found.why}" if isinstance(found, NotReady) else f"{found.state}, ready for a message"
    description = f"{what} in {where}, {state}" + (f"; session {session}" if session else "")
    if harness:
        return description
    is_hidden = isinstance(found, NotReady) and found.no_composer
    return f"{description}. {_NOTHING_DELIVERED if is_hidden else _NOTICE_ONLY}. {_ALTERNATIVES}"


def _session_of(harness: str, pid: int) -> str:
    """Return the session id of a harness's process, or an empty string if it is not known. May block."""
    integration = find_integration(harness)
    if integration is None or integration.session_of_process is None or pid <= 0:
        return ""
    session = integration.session_of_process(pid)
    return session if _SESSION.fullmatch(session) else ""
