"""Permission checks for socket methods.

The operator may attach any agent; an agent may only attach itself:

1. The operator may attach any pane, command, process or existing name.
2. An unattached agent (one started by a harness, or calling from an away agent's terminal) may register itself with its
   own pane, its own process, or neither.
3. The holder of an agent's token may reattach that agent. No other caller without a terminal gets an identity.
4. From an away agent's terminal, only that pane may be attached. If the pane left the roster, any process in it would
   be mistaken for the operator.
5. An attached process must be running, belong to this user and not be an ancestor of the daemon.
"""

import os
from collections.abc import Callable
from typing import Any

from fleettrio import schema
from fleettrio._util.processes import user_of
from fleettrio.daemon.socket.auth.callers import Caller, Process, is_terminal, lineage
from fleettrio.daemon.socket.auth.processes import read_process
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid

ASK_OPERATOR = "ask the operator"


def identity_of(caller: Caller) -> Gid:
    """Return the caller's gid. Raises `CallError` if the caller is unidentified."""
    if caller.problem or not caller.gid:
        raise CallError(FAILED, "no-identity", caller.problem or "cannot identify the caller", caller.hint)
    return Gid(caller.gid)


def operator_only(handler: Handler, action: str, hint: Callable[[Caller], str] | None = None) -> Handler:
    """Mark an entry of a method table as the operator's. Any other caller is refused before `handler` runs.

    `action` completes "only the operator can …". In it, `{why}` is the reason why the caller is not the operator.
    """

    async def checked(params: Any, caller: Caller, connection: Connection) -> Any:
        if not caller.is_operator:
            text = f"only the operator can {action}".format(why=caller.problem or f"you are {caller.name}")
            raise CallError(FAILED, "not-a-person", text, (hint and hint(caller)) or ASK_OPERATOR)
        return await handler(params, caller, connection)

    return checked


def check_caller(params: schema.Attach, caller: Caller, connection: Connection) -> None:
    """Raise `CallError` unless the caller may make this kind of attach request."""
    if connection.uid != os.getuid():
        raise CallError(FAILED, "other-user", caller.problem, caller.hint)
    if caller.is_operator:
        return
    if params.take:
        raise CallError(FAILED, "not-a-person", "only the operator can use --take", ASK_OPERATOR)
    if caller.gid and not (caller.rule == "token" and caller.name == params.name):
        text = f"you are already attached as {caller.name}"
        raise CallError(FAILED, "attached-already", text, ASK_OPERATOR)
    if not caller.gid and caller.rule not in ("mark", "away"):
        raise CallError(FAILED, "no-identity", caller.problem or "cannot identify the caller", caller.hint)
    if params.command:
        text = "only the operator can attach a command, because the daemon runs it for every message"
        raise CallError(FAILED, "not-a-person", text, ASK_OPERATOR)
    if params.transport and params.transport != "herdr":
        text = "only the operator can attach by transport, because ownership of the target cannot be verified"
        raise CallError(FAILED, "not-a-person", text, ASK_OPERATOR)
    if caller.rule == "away" and not params.pane and params.transport != "herdr":
        raise CallError(FAILED, "no-identity", caller.problem, caller.hint)


def check_pane(pane: str, tty: str, pid: int, caller: Caller, connection: Connection) -> None:
    """Raise `CallError` unless the caller may attach the pane with this terminal and first process."""
    if caller.is_operator or any(is_terminal(tty, pid, process) for process in connection.ancestors):
        return
    raise CallError(FAILED, "not-yours", f"cannot attach pane {pane}: you are not running in it", ASK_OPERATOR)


def check_process(pid: int, caller: Caller, connection: Connection) -> None:
    """Raise `CallError` unless the caller may attach this process. May block."""
    if user_of(pid) != os.getuid():
        raise CallError(USAGE, "bad-pid", f"process {pid} is not running as this user", "check the pid with ps")
    if pid == 1 or any(process.pid == pid for process in lineage(os.getpid(), read_process)):
        text = f"process {pid} is an ancestor of the daemon, so unrelated processes would be identified as the agent"
        raise CallError(USAGE, "bad-pid", text, "pass the pid of the agent itself")
    if not caller.is_operator and pid not in _own_pids(connection.ancestors):
        raise CallError(FAILED, "not-yours", f"process {pid} is not your own", ASK_OPERATOR)


def _own_pids(ancestors: tuple[Process, ...]) -> set[int]:
    """Return the caller's pids up to and including the harness, the parent of the outermost marked process."""
    marked = [number for number, process in enumerate(ancestors) if process.marks]
    return {process.pid for process in ancestors[: marked[-1] + 2]} if marked else set()
