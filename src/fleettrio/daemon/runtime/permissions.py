"""The open permission requests of this host's agents. They are held in memory only.

A request can be decided, and a question answered (`hooks.questions`), while its hook waits. Otherwise it is only
shown.

Invariants:
1. A request's id is random, and is decided at most once.
2. A request is closed by its result, the end of its turn or session, or the exit of its waiting hook. Claude Code
   leaves the hook running when its user approves, so a session file that shows no dialog closes the request too.
3. While a hook waits, its agent is blocked, whatever other tool calls or subagents report.
4. A question that its hook reports again after a restart is not opened if its result has been reported meanwhile.
"""

import collections
import dataclasses
import secrets
import time

import trio

from fleettrio.core.model.permit import Permit
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses.allowed import covers
from fleettrio.integrations.harnesses.dialect import Dialect, EventType, HookEvent
from fleettrio.schema.steering import DialogView
from fleettrio.transports.agent_state import AgentStateTracker
from fleettrio.transports.base import AgentState
from fleettrio.transports.steering import SteeringError, check_complete

DELEGATE_WAIT_S = 600.0
"""The approval wait of a delegate's agent, at whose terminal nobody sits."""
HOOK_S = 5.0
"""Timeout for a hook to start waiting, and for a harness to confirm a decision."""
PARALLEL_S = 1.0
"""The requests of parallel tool calls are raised within this time."""
DIALOG_S = 3.0
"""Timeout for a session file to record a dialog."""
MAX_REQUESTS = 64
"""The limit for each agent."""
MAX_RESULTS = 256
_ENDS = (EventType.TURN_ENDED, EventType.INTERRUPTED, EventType.FAILED, EventType.IDLE)


@dataclasses.dataclass(slots=True, eq=False)
class Request:
    """A permission request or a question."""

    event: HookEvent
    at: float
    """The monotonic time at which its hook started."""
    wait_s: float = 0.0
    """How long its hook may wait for a decision. 0 if it does not wait, or no longer does."""
    is_held: bool = False
    """Whether the harness shows no dialog while the hook waits."""
    id: str = dataclasses.field(default_factory=lambda: secrets.token_hex(6))
    since: float = dataclasses.field(default_factory=time.monotonic)
    is_waiting: bool = False
    allow: bool | None = None
    """The operator's decision."""
    output: bytes = b""
    """The hook's output, if it is not the harness's usual one for `allow`."""
    asked: str = ""
    """To whom its question has been sent, and under which id."""
    outcome: bool | None = None
    """The decision that the harness is known to have."""
    settled: trio.Event = dataclasses.field(default_factory=trio.Event)
    """Set when it is decided or closed."""
    closed: trio.Event = dataclasses.field(default_factory=trio.Event)

    @property
    def has_hook(self) -> bool:
        """Whether its hook is waiting, or about to."""
        return self.wait_s > 0 and (self.is_waiting or time.monotonic() - self.since < HOOK_S)

    @property
    def is_decidable(self) -> bool:
        return self.has_hook and self.event.is_decidable

    def apply(self, permit: Permit | None, dialect: Dialect) -> None:
        """Allow the request if the agent's permit covers it."""
        event = self.event
        if (
            permit
            and event.is_decidable
            and (dialect.is_approved_in_run(event) or covers(permit.prefixes, event.command))
        ):
            self.allow = True
            self.settled.set()


class PermissionRequests:
    """Connects the hooks that wait for a decision with the operators who make one."""

    def __init__(self, agent_states: AgentStateTracker) -> None:
        self._states = agent_states
        self._requests: dict[Gid, list[Request]] = {}
        """Oldest first. An approved request stays until its result, which would otherwise close an identical one."""
        self._ended_at: dict[Gid, float] = {}
        self._results = collections.deque[tuple[Gid, str, float]](maxlen=MAX_RESULTS)
        """The latest results that closed no request, with their call and time."""

    def current(self, gid: Gid) -> DialogView | None:
        """Return the oldest request that can be decided or, failing that, the oldest. Its text is not sanitised."""
        request = min(self._open(gid), key=lambda one: not one.is_decidable, default=None)
        if request is None:
            return None
        note = f"\n[This question was sent to {request.asked}.]" if request.asked and not request.is_decidable else ""
        return DialogView(request=request.id if request.is_decidable else "", text=request.event.dialog + note)

    async def decide(self, gid: Gid, request: str, *, allow: bool, incomplete: bool = False) -> None:
        """Pass a decision to the harness. `incomplete` also allows a cut request. Raises `SteeringError`."""
        await self.refresh(gid)
        found = next((one for one in self._open(gid) if one.id == request), None)
        if not self._open(gid):
            raise SteeringError("no-request", "it has no open permission request")
        if found is None and request:
            raise SteeringError("request-changed", "that request is closed, and it has another one open")
        if found is None or not found.is_decidable:
            raise SteeringError("not-decidable", "its dialog can only be answered in its terminal")
        if allow and not incomplete:
            check_complete(found.event.dialog)
        found.allow = allow
        found.settled.set()
        with trio.move_on_after(HOOK_S) as limit:
            await found.closed.wait()
        if found.outcome is allow:
            return
        if not limit.cancelled_caught:
            raise SteeringError("no-request", "the request was closed in its terminal first")
        found.allow, found.wait_s, found.settled = None, 0.0, trio.Event()
        raise SteeringError("not-decidable", "its harness did not confirm the decision")

    def answer(self, request: Request, output: bytes) -> None:
        """Settle a question with the hook output that answers it, unless it is settled. This approves nothing."""
        if not request.settled.is_set():
            request.allow, request.output = False, output
            request.settled.set()

    def open(self, gid: Gid, request: Request) -> None:
        """Add a request, unless it or its turn has already ended."""
        event = request.event
        if not event.is_subagent and request.at < self._ended_at.get(gid, 0.0):
            return
        if event.question and any(one[:2] == (gid, event.call) and one[2] > request.at for one in self._results):
            return
        for old in self._open(gid):  # no event reports that a dialog was answered until its tool has finished
            if _same_origin(old.event, event) and not old.has_hook and old.at < request.at - PARALLEL_S:
                self._remove(gid, old)
        requests = self._requests.setdefault(gid, [])
        if len(requests) >= MAX_REQUESTS:
            self._remove(gid, min(requests, key=lambda one: one.is_waiting))
        requests.append(request)
        requests.sort(key=lambda one: one.at)

    def find_twin(self, gid: Gid, event: HookEvent, at: float) -> Request | None:
        """Return the open request that another hook has reported for the same event."""
        return next((one for one in self._open(gid) if one.event == event and abs(one.at - at) < PARALLEL_S), None)

    def find(self, gid: Gid, at: float) -> Request | None:
        """Return the request that the hook which started at `at` may wait for."""
        requests = self._requests.get(gid, ())
        return next((one for one in requests if one.at == at and one.wait_s and not one.is_waiting), None)

    async def wait(self, gid: Gid, request: Request) -> bool | None:
        """Wait on behalf of a hook. Return the decision, or None if there will be none.

        Cancellation closes the request: a harness ends the hook when its user refuses or interrupts.
        """
        request.is_waiting = True
        self._update_state(gid)
        try:
            with trio.move_on_after(request.wait_s):
                await request.settled.wait()
        except trio.Cancelled:
            self._remove(gid, request)
            raise
        request.is_waiting, request.wait_s, request.since = False, 0.0, time.monotonic()
        self._update_state(gid)
        return None if request.closed.is_set() else request.allow

    def confirm(self, gid: Gid, request: Request) -> None:
        """Record that the harness has the decision."""
        request.outcome = request.allow
        request.closed.set()
        if not request.allow:
            self._remove(gid, request)

    def observe(self, gid: Gid, event: HookEvent, at: float) -> bool:
        """Close the requests that a hook event ends. Return whether it is the result of one."""
        is_session = event.kind in (EventType.SESSION_STARTED, EventType.SESSION_ENDED) and not event.is_subagent
        if is_session or (event.kind in _ENDS and not event.is_subagent):
            self._ended_at[gid] = max(at, self._ended_at.get(gid, 0.0))
        earlier = [one for one in self._requests.get(gid, ()) if one.at <= at]
        own = [one for one in earlier if _same_origin(one.event, event)]
        for request in earlier if is_session else own:
            is_new_turn = event.turn not in ("", request.event.turn) and not event.is_subagent
            if is_session or event.kind in _ENDS or is_new_turn:
                self._remove(gid, request)
        answered = [one for one in own if event.kind is EventType.TOOL_USE and one.event.call == event.call]
        if answered:
            request = min(answered, key=lambda one: one.allow is None)
            request.outcome = request.outcome if event.is_allowed is None else event.is_allowed
            self._remove(gid, request)
        elif event.kind is EventType.TOOL_USE and event.call:
            self._results.append((gid, event.call, at))
        return bool(answered)

    async def refresh(self, gid: Gid) -> None:
        """Reread the agent's session file, and close the requests whose dialog is gone. Safe to cancel."""
        await self._states.refresh_file(gid)
        report = self._states.file_report(gid)
        if report is None or report.state is AgentState.BLOCKED:
            return
        now = time.monotonic()
        reported_at = now - (time.time() - report.at / 1000)
        for request in self._open(gid):
            if request.is_held and request.has_hook:
                continue
            if now - request.since > DIALOG_S or (request.wait_s and reported_at > request.at):
                self._remove(gid, request)

    def forget(self, gid: Gid) -> None:
        """Close the requests of a program that is no longer this agent, which releases their hooks."""
        for request in [*self._requests.get(gid, ())]:
            self._remove(gid, request)
        self._requests.pop(gid, None)
        self._ended_at.pop(gid, None)

    def _open(self, gid: Gid) -> list[Request]:
        return [one for one in self._requests.get(gid, ()) if not one.settled.is_set()]

    def _remove(self, gid: Gid, request: Request) -> None:
        request.settled.set()
        request.closed.set()
        if request in self._requests.get(gid, ()):
            self._requests[gid].remove(request)
        self._update_state(gid)

    def _update_state(self, gid: Gid) -> None:
        self._states.set_awaits_decision(gid, awaits=any(one.is_waiting for one in self._open(gid)))


def _same_origin(one: HookEvent, other: HookEvent) -> bool:
    return (one.session, one.subagent) == (other.session, other.subagent)
