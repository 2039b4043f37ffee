"""Have the MCP proxy read or save files for a tool call. `integrations.mcp_files` describes the protocol.

The daemon opens no path itself. A ticket works once, only while its tool call is open, and only for the methods that
a job needs.
"""

import dataclasses
import secrets

import msgspec
import trio

from fleettrio.daemon.mcp.context import Call, Refusal
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.service import Lines
from fleettrio.integrations.mcp_files import DONE, FAILURE, Failure, Job, Outcome
from fleettrio.schema import projects

_START_S = 30.0
_METHODS = ("list", "upload", "download")
_TEAM_METHODS = ("team", *projects.METHODS)
"""A job handles their errors itself, because it repeats a call after a lost link and goes on to the next agent."""
_NOT_DONE = "nothing was sent or saved"


@dataclasses.dataclass(eq=False, slots=True)
class _OpenJob:
    job: Job
    call: Call
    start: trio.CancelScope
    """Limits the wait for the process to connect."""
    serving: trio.CancelScope = dataclasses.field(default_factory=trio.CancelScope)
    ended: trio.Event = dataclasses.field(default_factory=trio.Event)
    outcome: Outcome | None = None


class FileJobs:
    """Connects tool calls with the processes that do their file I/O."""

    def __init__(self) -> None:
        self._waiting: dict[str, _OpenJob] = {}

    async def run(self, proxy: Lines | None, call: Call, job: Job) -> Outcome:
        """Run `job` and return its outcome, or raise `Refusal`. `proxy` is None if the client cannot handle files."""
        if proxy is None:
            text = f"this MCP connection cannot read or save files; {_NOT_DONE}"
            hint = "restart the session so that it runs the current `fleettrio mcp`, or use the `fleettrio` command"
            raise Refusal("no-file-access", text, hint)
        ticket = secrets.token_hex(16)
        self._waiting[ticket] = opened = _OpenJob(job, call, trio.move_on_after(_START_S))
        try:
            with opened.start:
                await proxy.send(jsonrpc.encode("fleettrio-mcp", {"ticket": ticket}))
                await opened.ended.wait()
        finally:
            self._waiting.pop(ticket, None)
            opened.serving.cancel()
        if opened.outcome is None:
            hint = "call again; if that fails too, ask the user to check the MCP server's log"
            raise Refusal("no-file-access", f"the process that handles files failed; {_NOT_DONE}", hint)
        if opened.outcome.error:
            raise Refusal(*opened.outcome.error)
        return opened.outcome

    async def serve(self, ticket: str, lines: Lines) -> None:
        """Serve the process that presents `ticket`, until its job ends."""
        if (opened := self._waiting.pop(ticket, None)) is None:
            return
        opened.start.relative_deadline = float("inf")
        try:
            with opened.serving:
                opened.outcome = await _converse(opened, lines)
        except Refusal as refusal:
            opened.outcome = Outcome(error=(refusal.reason, str(refusal), refusal.hint))
        except jsonrpc.BadRequest, msgspec.DecodeError:
            pass  # reported as a failed process
        finally:
            opened.ended.set()


async def _converse(opened: _OpenJob, lines: Lines) -> Outcome | None:
    await lines.send(jsonrpc.encode(None, opened.job))
    while line := await lines.next():
        request = jsonrpc.parse_request(line)
        if request.method not in (*_METHODS, *_TEAM_METHODS):
            return msgspec.json.decode(request.params, type=Outcome) if request.method == DONE else None
        try:
            result = await opened.call.invoke(request.method, jsonrpc.parse_params(request), lines.connection)
        except Refusal as refusal:
            if request.method in _METHODS:
                raise
            result = {FAILURE: Failure(refusal.reason, str(refusal), refusal.hint, refusal.exit_code)}
        await lines.send(jsonrpc.encode(request.id, result))
    return None
