"""Determine an agent's state from its hooks, session file, terminal title and screen, in that order of priority.

Rules:
1. Between a hook and the session file, the newer report wins: an interrupt runs no hook and shows only in the file.
2. If any source says blocked, the agent is blocked: a dialog would swallow a paste, and Enter would approve it.
3. The harness's own report overrides the terminal, unless it is stale. `working` is stale once the screen has shown an
   idle composer for `QUIET_MS`. `idle` is stale if it is older than `SETTLED_MS` and the screen shows work, because the
   harness's built-in commands run no hooks.
4. If the terminal is gone, so is the agent, regardless of earlier reports.
5. While a hook waits for the decision on a permission request, the agent is blocked even if no dialog is open.
6. An agent is working until the end of its turn has been reported, or the next task would follow a failure at once. It
   is also working while its harness waits to retry a request.
"""

import dataclasses
import time
from collections.abc import Callable
from pathlib import Path

import trio

from fleettrio.ids import Gid, WallMs
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.integrations.harnesses.reports import Report, SessionFile
from fleettrio.transports.base import AgentState, NotReady

QUIET_MS = 30_000
SETTLED_MS = 3_000
SILENT_MS = 2_000
"""A turn counts as ended this long after the session file became idle, even if no hook reported it."""
TOOLS_SETTLE_S = 0.8
"""A client needs a moment to offer the model the tools that it has just listed."""
EXIT_GRACE_MS = 5_000
"""How long a program may stay on the screen after it has reported its exit."""

_BUSY = (AgentState.WORKING, AgentState.BLOCKED)


@dataclasses.dataclass(slots=True)
class _Agent:
    hook: Report | None = None
    file: Report | None = None
    path: Path | None = None
    reader: SessionFile | None = None
    session: str = ""
    idle_since: WallMs | None = None
    """When the screen began to show an idle composer without interruption."""
    lapsed: Report | None = None
    """A `working` report that the screen has contradicted for `QUIET_MS`."""
    retry_at: WallMs = WallMs(0)
    """When the harness repeats a request that has failed in the running turn."""
    end_due: float = 0.0
    """The monotonic time until which a hook may yet report how the turn has ended."""
    has_listed: bool | None = None
    tools_due: float = 0.0
    has_waiting_hook: bool = False
    """Whether a hook has connected to wait for a wake-up."""
    awaits_decision: bool = False
    interrupted: tuple[str, float] | None = None
    """The turn that fleettrio has interrupted and the monotonic time, until the next hook takes note."""
    active_at: WallMs = WallMs(0)
    transcript: str = ""


class AgentStateTracker:
    """Tracks the reported state of all local agents. It is not persisted: hooks repopulate it after a restart."""

    def __init__(self, tools_wait_s: float = 0.0) -> None:
        self._agents: dict[Gid, _Agent] = {}
        self._reported = trio.Event()
        self.screen_problems: dict[Gid, str] = {}
        """The diagnosis for each agent whose screen is not recognised."""
        self.tools_wait_s = tools_wait_s

    def set_screen_problem(self, gid: Gid, problem: str) -> None:
        """Record why the agent's screen is not recognised, or clear the entry if `problem` is empty."""
        if problem:
            self.screen_problems[gid] = problem
        else:
            self.screen_problems.pop(gid, None)

    def record_hook(self, gid: Gid, state: AgentState, at: WallMs) -> None:
        """Record the state that a hook reported."""
        agent = self._agent(gid)
        agent.hook, agent.retry_at, agent.end_due = Report(state, at), WallMs(0), 0.0
        self._wake()

    def record_activity(self, gid: Gid, event: HookEvent, started: float, now: WallMs) -> None:
        """Note a hook of the agent or of a subagent. `started` is its monotonic time, since it may have been saved."""
        agent = self._agent(gid)
        if event.transcript and not event.is_subagent:
            agent.transcript = event.transcript
        if event.kind in (EventType.TOOL_USE, EventType.TURN_ENDED) or event.dialog:
            age_ms = round((time.monotonic() - started) * 1000)
            agent.active_at = WallMs(max(agent.active_at, now - age_ms))

    def activity(self, gid: Gid) -> tuple[WallMs, str]:
        """Return when a hook last showed activity, or 0, and the transcript that records the rest, if any."""
        agent = self._agents.get(gid) or _Agent()
        return agent.active_at, agent.transcript

    def defer_end(self, gid: Gid, now: WallMs) -> None:
        """Keep a turn running for a moment, although its session file may say `idle`: its last hook is still due."""
        if gid in self.in_turns():
            self.record_hook(gid, AgentState.WORKING, WallMs(now + SILENT_MS))

    def record_retry(self, gid: Gid, at: WallMs) -> None:
        """Record that the running turn shows no work until the harness tries again at `at`."""
        self._agent(gid).retry_at = at

    def record_early_idle(self, gid: Gid, at: WallMs) -> None:
        """Record that a hook says `idle` before any has reported the end of the turn."""
        self.record_hook(gid, AgentState.IDLE, at)
        self._agent(gid).end_due = time.monotonic() + SILENT_MS / 1000

    def forget_hook(self, gid: Gid, until: WallMs) -> None:
        """Discard the last hook's report unless it is later than `until`, so that the agent is no longer `in_turns`."""
        agent = self._agent(gid)
        if agent.hook is not None and agent.hook.at <= until:
            agent.hook = None

    def record_waiting_hook(self, gid: Gid) -> None:
        """Record that a hook is waiting to wake the agent. This implies nothing about the agent's state."""
        self._agent(gid).has_waiting_hook = True

    def set_awaits_decision(self, gid: Gid, *, awaits: bool) -> None:
        """Record whether a hook is waiting for the decision on a permission request."""
        self._agent(gid).awaits_decision = awaits

    def awaits_decision(self, gid: Gid) -> bool:
        return gid in self._agents and self._agents[gid].awaits_decision

    def has_hooks(self, gid: Gid) -> bool:
        """Return whether the agent's hooks have been seen to run, which hook delivery requires."""
        agent = self._agents.get(gid)
        return agent is not None and (agent.has_waiting_hook or _newest(agent) is not None)

    def awaits_tools(self, gid: Gid, has_listed: bool, now_s: float, lead_s: float = 0.0) -> bool:
        """Return whether to wait for the agent's MCP tools: `tools_wait_s` at most, and briefly once it lists them."""
        agent = self._agent(gid)
        if agent.has_listed != has_listed:
            agent.has_listed = has_listed
            agent.tools_due = now_s + (min(TOOLS_SETTLE_S, self.tools_wait_s) if has_listed else self.tools_wait_s)
        return now_s + lead_s < agent.tools_due

    async def wait_for_hook(self) -> None:
        """Wait until any hook reports a state or a session file. Safe to cancel."""
        await self._reported.wait()

    def in_turns(self) -> list[Gid]:
        """Return the agents that are in a turn according to their hooks and have a session file to check."""
        found = self._agents.items()
        return [
            gid
            for gid, agent in found
            if agent.path is not None and agent.hook is not None and agent.hook.state in _BUSY
        ]

    def set_session_file(self, gid: Gid, session: str, path: Path | None, reader: SessionFile | None) -> None:
        """Set the agent's session file and its harness's reader. `path` is None if there is none, or it is unknown."""
        agent = self._agent(gid)
        if (agent.session, agent.path, agent.reader) != (session, path, reader):
            agent.session, agent.path, agent.reader, agent.file = session, path, reader, None
            self._wake()  # after a restart, a turn's first hook has reported its state by now

    def session_file(self, gid: Gid) -> Path | None:
        return self._agents[gid].path if gid in self._agents else None

    def has_session_file(self, gid: Gid) -> bool:
        """Return whether the agent has a session file, which must be read before its state is known."""
        agent = self._agents.get(gid)
        return agent is not None and agent.path is not None

    async def refresh_file(self, gid: Gid) -> None:
        """Run `read_file` in a thread if the agent has a session file. Safe to cancel."""
        if self.has_session_file(gid):
            await trio.to_thread.run_sync(self.read_file, gid)

    def read_file(self, gid: Gid) -> None:
        """Reread the session file, blocking. A file that is missing or belongs to another session yields no report."""
        agent = self._agents.get(gid)
        if agent is not None and agent.path and agent.reader:
            file = agent.reader.read(agent.path, agent.session)
            if file and agent.reader.explain_end and _ends_turn(file, agent.hook):
                file = agent.reader.explain_end(agent.path, agent.session, file)
            agent.file = file

    def file_report(self, gid: Gid) -> Report | None:
        """Return what the session file said when it was last read."""
        return self._agents[gid].file if gid in self._agents else None

    def reported_state(self, gid: Gid) -> AgentState | None:
        """Return the state that the harness last reported through a hook or its session file, if any."""
        if self.awaits_decision(gid):
            return AgentState.BLOCKED
        agent = self._agents.get(gid)
        report = _newest(agent) if agent else None
        return report.state if report else None

    def resolve(self, gid: Gid, seen: AgentState, now: WallMs) -> AgentState:
        """Combine all sources into one state. `seen` is the state that the transport just read from the terminal."""
        agent = self._agents.get(gid)
        if agent is None or seen is AgentState.GONE:
            return seen
        agent.idle_since = (agent.idle_since or now) if seen is AgentState.IDLE else None
        report = _newest(agent)
        if report is None:
            return seen
        age = now - report.at
        match report.state:
            case _ if agent.awaits_decision:
                return AgentState.BLOCKED
            case AgentState.BLOCKED:
                return seen if seen is AgentState.WORKING and age > SETTLED_MS else AgentState.BLOCKED
            case _ if seen is AgentState.BLOCKED:
                return seen
            case AgentState.IDLE if _is_ending(agent):
                return AgentState.WORKING
            case AgentState.GONE:
                return AgentState.GONE if age < EXIT_GRACE_MS else seen
            case AgentState.WORKING:
                since = max(agent.idle_since or 0, report.at, agent.retry_at)
                quiet = agent.idle_since is not None and now - since >= QUIET_MS
                agent.lapsed = report if quiet else None
                return seen if quiet else AgentState.WORKING
            case _:
                return seen if seen is AgentState.WORKING and age > SETTLED_MS else report.state

    def not_ready(self, gid: Gid, when: str) -> NotReady | None:
        """Return why the harness's reported state forbids injection even if the terminal looks ready, or None."""
        match self.reported_state(gid):
            case AgentState.BLOCKED:
                return NotReady(AgentState.BLOCKED, "the agent is at a dialog or a permission prompt")
            case AgentState.WORKING if when != "now" and self._agents[gid].lapsed != _newest(self._agents[gid]):
                return NotReady(AgentState.WORKING, "the agent is working")
            case AgentState.IDLE if _is_ending(self._agents[gid]):
                return NotReady(AgentState.WORKING, "the agent's turn is ending")
        return None

    def ended_silently(self, gid: Gid, now: WallMs) -> Report | None:
        """Return, once, the end of a turn that the session file records and no hook has reported."""
        agent = self._agents.get(gid)
        if agent is None or agent.file is None:
            return None
        if not _ends_turn(agent.file, agent.hook) or now - agent.file.at < SILENT_MS:
            return None
        agent.hook = agent.file
        return agent.file

    def watch_turn_end(self, gid: Gid) -> Callable[[], bool]:
        """Return a function that tells whether the harness has since recorded the end of the running turn.

        Both block briefly to read the harness's files.
        """
        agent = self._agent(gid)
        watch = agent.reader.watch_interrupts if agent.reader else None
        was_interrupted = watch(agent.path, agent.session) if watch and agent.path else lambda: False
        was_busy = False

        def has_ended() -> bool:
            nonlocal was_busy
            self.read_file(gid)
            is_busy = self.reported_state(gid) in _BUSY
            was_busy = was_busy or is_busy or (agent.hook is not None and agent.hook.state in _BUSY)
            return (was_busy and not is_busy) or was_interrupted()

        return has_ended

    def record_interrupt(self, gid: Gid, turn: str, seen: AgentState, now: WallMs) -> None:
        """Record that fleettrio has ended `turn`. The agent is idle unless a queued prompt has started the next one."""
        agent = self._agent(gid)
        agent.interrupted = (turn, time.monotonic())
        if agent.hook is not None and seen is AgentState.IDLE and (agent.file is None or agent.file.state not in _BUSY):
            agent.hook, agent.end_due = Report(AgentState.IDLE, now), 0.0

    def take_interrupt(self, gid: Gid) -> tuple[str, float] | None:
        """Return, once, the turn that fleettrio has interrupted and the monotonic time at which it had ended."""
        agent = self._agent(gid)
        found, agent.interrupted = agent.interrupted, None
        return found

    def forget(self, gid: Gid) -> None:
        self._agents.pop(gid, None)

    def _wake(self) -> None:
        self._reported.set()
        self._reported = trio.Event()

    def _agent(self, gid: Gid) -> _Agent:
        return self._agents.setdefault(gid, _Agent())


def _ends_turn(file: Report, hook: Report | None) -> bool:
    return hook is not None and hook.state in _BUSY and file.state is AgentState.IDLE and file.at > hook.at


def _is_ending(agent: _Agent) -> bool:
    return (agent.file is not None and _ends_turn(agent.file, agent.hook)) or time.monotonic() < agent.end_due


def _newest(agent: _Agent) -> Report | None:
    reports = [report for report in (agent.hook, agent.file) if report is not None]
    return max(reports, key=lambda report: report.at, default=None)
