"""Read a hook call: find its agent, and complete its event from the transcript."""

import dataclasses
import functools
import hashlib
import math
import time
from collections.abc import Callable, Collection

import msgspec
import trio

from fleettrio import schema
from fleettrio._util.files import read_tail
from fleettrio._util.observe import COUNTERS, get_logger
from fleettrio._util.processes import environment_of, reachable_path
from fleettrio.core.model.outage import USAGE_LIMIT
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.hooks.transcript import TAIL_BYTES, when_recorded
from fleettrio.daemon.hooks.turn_tracker import ENDS
from fleettrio.daemon.socket.auth.callers import Caller, below_server
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.turns.evidence import TURN_BYTES, with_transcript
from fleettrio.integrations.harnesses import HARNESSES, find_integration, integration_of
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent, Unreadable
from fleettrio.integrations.harnesses.record import Integration
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.base import AgentState

SAVED = Connection(pid=0, uid=-1)
"""A placeholder connection for spooled events, whose hook has already exited."""
LAG_S = 9.0
"""How long the end of a turn waits for its transcript. It is less than the core's `GRACE_S`.

With `Dialect.drawing_s`, it is less than the `QUIET_MS` after which an idle screen overrides the last hook.
"""

log = get_logger("hooks")


@dataclasses.dataclass(frozen=True, slots=True)
class Call:
    """A hook call of an attached agent."""

    entity: Entity
    event: HookEvent
    integration: Integration
    connection: Connection
    program: int
    at: float
    """The monotonic time at which the hook started."""
    is_token_only: bool
    params: schema.Hook

    async def search_transcript[T](
        self, find: Callable[[bytes, float], T | None], size: int, *, waits: bool = True
    ) -> T | None:
        """Apply `find` to the end of the transcript and the event's Unix time. It returns None if the file lags."""
        if self.is_token_only:  # its clocks may be another machine's
            tail = self.params.transcript
            return await trio.to_thread.run_sync(find, tail, math.inf) if tail else None
        if not (path := self.event.transcript):
            return None
        wall = time.time() - (time.monotonic() - self.at)
        waits = waits and self.connection is not SAVED
        return await when_recorded(path, lambda: find(read_tail(path, size), wall), waits=waits)

    def with_event(self, **changes: object) -> Call:
        return dataclasses.replace(self, event=msgspec.structs.replace(self.event, **changes))

    @property
    def dialect(self) -> Dialect:
        return self.integration.dialect

    @property
    def accepts_context(self) -> bool:
        return self.connection is not SAVED and self.dialect.accepts_context(self.event)

    @property
    def stamp(self) -> int:
        """The number in the name of its file in the spool."""
        return number_in(self.params.env, b"STAMP") or round(self.at * 1e9)


def identify(params: schema.Hook, caller: Caller, connection: Connection, sessions: Sessions) -> Call | None:
    """Parse a hook's input. Return None unless it comes from an attached agent."""
    harness = params.harness
    integration = find_integration(harness)
    if integration is None:
        log.warning("hook of an unknown harness", harness=harness[:40])
        COUNTERS.count("hook-unreadable", "harness")
        return None
    try:
        event = integration.dialect.read(params.input)
    except Unreadable as problem:
        log.warning("hook cannot be read", harness=harness, reason=str(problem)[:200])
        COUNTERS.count("hook-unreadable", harness)
        return None
    if caller.is_token_only:
        event = _without_references(event, caller.gid)
    program = _program(params.env, harness)
    ancestors = connection.ancestors
    entity = sessions.entity_of(caller, connection, harness=harness, session=event.session, program=program)
    if entity is None and (connection is SAVED or below_server(ancestors) != ancestors):
        entity = sessions.recipient_of(event.prompt, harness, is_saved=connection is SAVED)
    COUNTERS.count("hook" if entity else "hook-dormant", harness)
    at = min(number_in(params.env, b"STAMP") / 1e9 or float("inf"), time.monotonic())
    if entity is None:
        return None
    return Call(entity, event, integration, connection, program, at, caller.is_token_only, params)


async def complete(call: Call, states: AgentStateTracker, work: Collection[str]) -> Call | None:
    """Add what only the transcript shows, or return None until it does. `work` is the known background work."""
    dialect = call.dialect
    if path := call.event.transcript:
        call = call.with_event(transcript=await trio.to_thread.run_sync(reachable_path, path, call.entity.process))
    if call.event.is_subagent or (call.event.stamp and call.is_token_only):
        return call
    if call.event.stamp:
        call = await _with_report(call, states)
    if (outage := call.event.outage) and outage.reason == USAGE_LIMIT and (find := dialect.with_reset):
        reset = await call.search_transcript(lambda tail, until: find(tail, until, outage), TAIL_BYTES)
        call = call.with_event(outage=reset or outage)
    if (end := call.event).kind not in ENDS or dialect.prompts is None:
        return call
    if not (end.transcript or call.is_token_only):
        return call.with_event(lacks_start=True)
    if is_done := end.kind is EventType.TURN_ENDED:
        await call.search_transcript(lambda tail, until: dialect.has_end(tail, until, end) or None, TURN_BYTES)
    read = functools.partial(with_transcript, end, dialect, known=work)
    end = await call.search_transcript(read, TURN_BYTES) or read(b"", math.inf)
    deadline = call.at + LAG_S + dialect.drawing_s
    may_wait = (is_done or end.outage) and not call.is_token_only and time.monotonic() < deadline
    return None if end.is_unrecorded and may_wait else dataclasses.replace(call, event=end)


async def _with_report(call: Call, states: AgentStateTracker) -> Call:
    """Add the transcript's path and the final output to an event with a `stamp`.

    A prompt also waits for the transcript while a turn seems to be running, since an interrupt may have ended that.
    """
    event = call.event
    if not (path := event.transcript):
        env = await trio.to_thread.run_sync(environment_of, call.connection.pid or call.entity.process)
        path = call.dialect.find_transcript(event.session, env)
    is_end = event.kind is EventType.TURN_ENDED
    if is_end or (event.kind is EventType.PROMPT and states.reported_state(call.entity.gid) is AgentState.WORKING):
        find = functools.partial(call.dialect.report_at_hook, path, event.stamp)
        if (report := await when_recorded(path, find, waits=call.connection is not SAVED)) and is_end:
            call = call.with_event(final_output=report.output, problem=report.problem)
        await states.refresh_file(call.entity.gid)
    return call.with_event(transcript=path)


def _without_references(event: HookEvent, gid: str) -> HookEvent:
    """Drop the event's path, and replace its session id by one that can name no file and no other session."""
    session = event.session and hashlib.blake2b(f"{gid} {event.session}".encode(), digest_size=16).hexdigest()
    return msgspec.structs.replace(event, session=session, transcript="")


def _program(env: bytes, harness: str) -> int:
    """Return the process id of the hook's harness or, failing that, of a harness that it runs under; 0 if unknown."""
    variables = filter(None, (integration_of(name).pid_variable for name in (harness, *HARNESSES)))
    return next(filter(None, (number_in(env, variable.encode()) for variable in variables)), 0)


def number_in(env: bytes, variable: bytes) -> int:
    """Return a number that the hook passed on, or 0."""
    for entry in env.split(b"\0"):
        name, _, value = entry.partition(b"=")
        if name == variable and value.isdigit() and len(value) <= 20:
            return int(value)
    return 0
