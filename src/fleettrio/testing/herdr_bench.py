"""The transport contract fixture for herdr. It omits `HIDDEN`, because herdr does not report copy mode."""

from typing import Any

import msgspec

from fleettrio.testing.bench import TERMINAL, Situation
from fleettrio.testing.herdr_server import HerdrAgentStandIn, HerdrServer
from fleettrio.transports.base import Transport
from fleettrio.transports.harness import load_harness
from fleettrio.transports.herdr import HerdrTransport

__all__ = ("HerdrBench",)

_STARTS: dict[Situation, dict[str, Any]] = {
    Situation.IDLE: {},
    Situation.WORKING: {"mode": "working", "hold": True},
    Situation.DRAFT: {"draft": "half typed"},
    Situation.DIALOG: {"mode": "dialog"},
    Situation.DEAF: {"swallow": 99},
    Situation.LINES: {"paste": False},
}


class HerdrAgent:
    """A fake agent on `server`, together with any agents that later replace it."""

    def __init__(self, server: HerdrServer, agent: HerdrAgentStandIn) -> None:
        self._server, self._agents = server, [agent]
        self._target = server.target(agent)

    def open(self) -> Transport:
        harness = load_harness("line" if self._agents[0].kind == "pi" else "claude")
        # Unlike Claude Code, the fake keeps pasted tabs.
        return HerdrTransport(self._target, msgspec.structs.replace(harness, paste_alters=None))

    def turns(self) -> list[str]:
        return [turn for agent in self._agents for turn in agent.turns()]

    def trace(self) -> object:
        return [(agent.raw, agent.composer.draft, agent.turns(), agent.events("allowed")) for agent in self._agents]

    async def become(self, situation: Situation) -> None:
        agent = self._agents[-1]
        match situation:
            case Situation.DRAFT:
                agent.feed(b"wait")
            case Situation.DIALOG | Situation.WORKING:
                agent.composer.mode = str(situation)
            case Situation.DEAD:
                self._server.agents.remove(agent)
            case Situation.REPLACED:
                replacement = self._server.add(agent.kind, "another session")
                replacement.terminal, replacement.pane = agent.terminal, agent.pane
                self._server.agents.remove(agent)
                self._agents.append(replacement)
            case _:
                raise ValueError(f"a herdr agent cannot become {situation}")


class HerdrBench:
    """Starts fake agents on a fake herdr server."""

    starts = frozenset(_STARTS)
    becomes = TERMINAL - {Situation.IDLE, Situation.DEAF, Situation.LINES, Situation.HIDDEN}

    def __init__(self, server: HerdrServer) -> None:
        self._server = server

    async def start(self, situation: Situation) -> HerdrAgent:
        kind = "pi" if situation is Situation.LINES else "claude"
        return HerdrAgent(self._server, self._server.add(kind, **_STARTS[situation]))
