"""What each source says of an agent: its hooks, its session file, the title of its terminal, its screen; in that order.

Rules:
1. Between hooks and session file the newer word counts: an interrupt is silent, and only the file tells it.
2. Blocked by any of them is blocked: a paste vanishes in a dialog, and Enter there approves.
3. What the harness says of itself goes before what is read off its terminal. It can go stale in two ways only, and each
   has its bound: at work without an end, while the screen shows an idle composer for `QUIET_MS`; at rest, while the
   screen shows work for `SETTLED_MS` (commands of the program itself run no hooks).
4. A terminal that is gone is gone, whatever was said before.
"""

from __future__ import annotations

import dataclasses
from pathlib import Path

import trio

from fleettrio.ids import Gid, WallMs
from fleettrio.transports.base import AgentState, NotReady
from fleettrio.transports.session_files import Report, read_report

__all__ = ("AgentStateTracker",)

QUIET_MS = 30_000
SETTLED_MS = 3_000
SILENT_MS = 2_000
"""So long after its session file became idle a turn is over, though no hook said so."""
TOOLS_SETTLE_S = 0.8
"""A client needs a moment to offer the model the tools that it has just listed."""
LEFT_MS = 5_000
"""A program that said good-bye may still be on the screen for so long."""

_BUSY = (AgentState.WORKING, AgentState.BLOCKED)


@dataclasses.dataclass(slots=True)
class _Agent:
    hook: Report | None = None
    file: Report | None = None
    path: Path | None = None
    session: str = ""
    idle_since: WallMs | None = None
    """Since when its screen has shown nothing but an idle composer."""
    lapsed: Report | None = None
    """A `working` report that the screen has contradicted for `QUIET_MS`."""
    has_listed: bool | None = None
    tools_due: float = 0.0
    has_called: bool = False
    """A hook that waits to wake it."""


class AgentStateTracker:
    """One for the daemon, in memory: a hook or two after a restart everything is known again."""

    def __init__(self) -> None:
        self._agents: dict[Gid, _Agent] = {}
        self._told = trio.Event()
        self.screen_problems: dict[Gid, str] = {}
        """The diagnosis for each agent whose screen is not recognised."""
        self.tools_wait_s = 0.0

    def told(self, gid: Gid, state: AgentState, at: WallMs) -> None:
        """A hook said so."""
        self._agent(gid).hook = Report(state, at)
        self._told.set()
        self._told = trio.Event()

    def called(self, gid: Gid) -> None:
        """A hook of it waits to wake it, which says nothing of what it does."""
        self._agent(gid).has_called = True

    def has_hooks(self, gid: Gid) -> bool:
        """Whether anything was heard of its hooks: only such an agent takes messages by them."""
        agent = self._agents.get(gid)
        return agent is not None and (agent.has_called or _newest(agent) is not None)

    def awaits_tools(self, gid: Gid, has_listed: bool, now_s: float, lead_s: float = 0.0) -> bool:
        """Return whether to wait for the agent's MCP tools: `tools_wait_s` at most, and briefly once it lists them."""
        agent = self._agent(gid)
        if agent.has_listed != has_listed:
            agent.has_listed = has_listed
            agent.tools_due = now_s + (min(TOOLS_SETTLE_S, self.tools_wait_s) if has_listed else self.tools_wait_s)
        return now_s + lead_s < agent.tools_due

    async def told_something(self) -> None:
        """Return when the next hook says something. Cancellation changes nothing."""
        await self._told.wait()

    def in_turns(self) -> list[Gid]:
        """Agents in a turn by their hooks, whose session file may know better."""
        found = self._agents.items()
        return [gid for gid, one in found if one.path is not None and one.hook is not None and one.hook.state in _BUSY]

    def follow(self, gid: Gid, session: str, path: Path | None) -> None:
        """Where the harness keeps the state of this session; None: it keeps none, or nobody knows where."""
        agent = self._agent(gid)
        if (agent.session, agent.path) != (session, path):
            agent.session, agent.path, agent.file = session, path, None

    def is_told_by_file(self, gid: Gid) -> bool:
        """True for an agent whose harness keeps its state in a file: that has to be read before it is known."""
        agent = self._agents.get(gid)
        return agent is not None and agent.path is not None

    async def look_at_file(self, gid: Gid) -> None:
        """`read_file` in a thread; at once for an agent whose harness keeps none. Cancelled, it may be read later."""
        if self.is_told_by_file(gid):
            await trio.to_thread.run_sync(self.read_file, gid)

    def read_file(self, gid: Gid) -> None:
        """Read the session file again. Blocks; a file that is missing or of another session says nothing."""
        agent = self._agents.get(gid)
        if agent is not None and agent.path is not None:
            agent.file = read_report(agent.path, agent.session)

    def of_harness(self, gid: Gid) -> AgentState | None:
        """What the harness last said of itself, by hook or file; None when it has said nothing."""
        agent = self._agents.get(gid)
        word = _newest(agent) if agent else None
        return word.state if word else None

    def judge(self, gid: Gid, seen: AgentState, now: WallMs) -> AgentState:
        """What it is doing, all sources together; `seen` is what its transport has just read off its terminal."""
        agent = self._agents.get(gid)
        if agent is None or seen is AgentState.GONE:
            return seen
        agent.idle_since = (agent.idle_since or now) if seen is AgentState.IDLE else None
        word = _newest(agent)
        if word is None:
            return seen
        age = now - word.at
        match word.state:
            case AgentState.BLOCKED:
                return seen if seen is AgentState.WORKING and age > SETTLED_MS else AgentState.BLOCKED
            case _ if seen is AgentState.BLOCKED:
                return seen
            case AgentState.GONE:
                return AgentState.GONE if age < LEFT_MS else seen
            case AgentState.WORKING:
                quiet = agent.idle_since is not None and now - max(agent.idle_since, word.at) >= QUIET_MS
                agent.lapsed = word if quiet else None
                return seen if quiet else AgentState.WORKING
            case _:
                return seen if seen is AgentState.WORKING and age > SETTLED_MS else word.state

    def objection(self, gid: Gid, when: str) -> NotReady | None:
        """Why nothing may be put in although the terminal looks ready; None: nothing is known against it."""
        match self.of_harness(gid):
            case AgentState.BLOCKED:
                return NotReady(AgentState.BLOCKED, "it is at a dialog or a permission prompt")
            case AgentState.WORKING if when != "now" and self._agents[gid].lapsed != _newest(self._agents[gid]):
                return NotReady(AgentState.WORKING, "it is working")
        return None

    def ended_silently(self, gid: Gid, now: WallMs) -> Report | None:
        """Return, once, the end of a turn that the session file records and no hook has reported."""
        agent = self._agents.get(gid)
        if agent is None or agent.hook is None or agent.file is None:
            return None
        open_turn = agent.hook.state in _BUSY
        is_over = agent.file.state is AgentState.IDLE and agent.file.at > agent.hook.at
        if not open_turn or not is_over or now - agent.file.at < SILENT_MS:
            return None
        agent.hook = agent.file
        return agent.file

    def forget(self, gid: Gid) -> None:
        self._agents.pop(gid, None)

    def _agent(self, gid: Gid) -> _Agent:
        return self._agents.setdefault(gid, _Agent())


def _newest(agent: _Agent) -> Report | None:
    words = [word for word in (agent.hook, agent.file) if word is not None]
    return max(words, key=lambda word: word.at, default=None)
