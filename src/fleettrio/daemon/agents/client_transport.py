"""Delivery to a registered harness in a terminal, with the checks that a screen alone cannot make.

Rules:
1. A client that has just started gets a few seconds to list its MCP tools.
2. After a task was submitted, the next message waits for the prompt hook: the screen may still look idle.
3. An idle client whose screen shows no composer for `UNRECOGNISED_S` is reported, with its version. Nothing is typed
   into it. It is then reached by its harness's fallback transport, or by its waiting hook (`hooks`).
   An input file also reaches an idle client whose composer holds a draft.
4. An interrupt waits for the turn's prompt hook, which would otherwise report work afterwards. The client's own records
   show the end of the turn, even if a queued prompt keeps the screen busy.
5. If none of those ways has reached it for `STUCK_S`, it is blocked for as long as messages are queued. The interrupt
   key is then pressed although the screen is not recognised, since it probably shows a new kind of dialog.
6. An offer, such as that of a cheaper model, is declined, since the agent could work without it.
"""

import contextlib
import functools
from collections.abc import Awaitable, Callable, Mapping

import msgspec
import trio

from fleettrio.core.model.events import AgentSeen
from fleettrio.core.model.rows import Entity
from fleettrio.core.tasks.tracker import GRACE_S
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.errors import ConfigError
from fleettrio.ids import Gid
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.panes.herdr import HerdrError
from fleettrio.panes.terminal import TerminalError
from fleettrio.transports.abilities import CommandRunner, Typable, unwrap
from fleettrio.transports.base import AgentState, Delivery, NotReady, Reserved, Text, Transport
from fleettrio.transports.client_program import VersionProbe
from fleettrio.transports.factory import WITHOUT_TERMINAL, open_fallback
from fleettrio.transports.harness import load_harness
from fleettrio.transports.input_file import InputFile
from fleettrio.transports.steering import Interruptible, Observable, SteeringError

AT_QUESTION = "its client has stopped at a screen that is not recognised, such as a login"
"""The screen problem of a spawned client that has yet to show its composer."""
UNRECOGNISED_S = 2.0
STUCK_S = 10.0
"""Longer than a waiting hook takes to connect. It delivers only to an idle agent."""
POLL_S = 3.0
PROMPT_HOOK_S = 2.0
REDRAW_S, REDRAW_POLL_S = 2.0, 0.05
LAG_S = 6.0
"""How long a screen may show a turn after its client has recorded the end."""
REPORT_S = 1.5
"""The part of an interrupt's time that is kept for reporting its result."""


def is_client(entity: Entity) -> bool:
    return entity.harness in HARNESSES and entity.transport not in WITHOUT_TERMINAL


def awaits_tools(gid: Gid, executor: Executor, lead_s: float = 0.0) -> bool:
    """Return whether delivery should still wait for the client to list its tools. `lead_s` shortens the wait."""
    return executor.agent_states.awaits_tools(gid, executor.tools.has_listed(gid), executor.clock.now().mono, lead_s)


class ClientTransport:
    """Wraps the transport into the client's terminal."""

    wakes = True

    def __init__(self, entity: Entity, terminal: Transport, env: Mapping[str, str], executor: Executor) -> None:
        self.name = terminal.name
        self._entity = entity
        self._env = env
        self._terminal = self._chosen = terminal
        self._executor = executor
        self._states = executor.agent_states
        self._fallback = integration_of(entity.harness).fallback_transport
        self._probe = VersionProbe(entity, env)
        self._declining = trio.Lock()
        self._no_composer_since: float | None = None
        self._stuck_since: float | None = None
        """Since when its screen has kept a message waiting."""

    @property
    def poll_interval_s(self) -> float:
        """The maximum interval between two screen checks."""
        return POLL_S if self._no_composer_since is None else UNRECOGNISED_S

    async def state(self) -> AgentState:
        found = await self._check_screen("idle")
        if isinstance(found, Reserved):
            awaits_tools(self._entity.gid, self._executor)  # starts the waiting time
        if self._is_stuck():
            return AgentState.BLOCKED
        return await self._terminal.state() if found.state is AgentState.UNKNOWN else found.state

    async def reserve(self, when: str) -> Reserved | NotReady:
        gid = self._entity.gid
        await self._close_fallback()
        found = await self._check_screen(when)
        if problem := self._states.screen_problems.get(gid):
            # A client that is still starting has no composer either, and would skip what its input file holds by then.
            is_early = self._fallback == InputFile.name and not self._has_reported()
            found = (None if is_early else await self._reserve_fallback()) or NotReady(found.state, problem)
            self._stuck_since = (self._stuck_since or trio.current_time()) if isinstance(found, NotReady) else None
        elif isinstance(found, NotReady) and found.state is AgentState.IDLE and self._fallback == InputFile.name:
            found = await self._reserve_fallback() or found
        if isinstance(found, NotReady):
            return found
        if awaits_tools(gid, self._executor):
            return NotReady(found.state, "the agent's client is still loading the fleet tools")
        if when != "now" and self._awaits_prompt_hook():
            return NotReady(found.state, "the previous message is starting its turn")
        return found

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        done = await self._chosen.deliver(reserved, text)
        return msgspec.structs.replace(done, via=done.via or self._chosen.name)

    @property
    def terminal(self) -> Transport:
        return self._terminal

    async def run_command(self, command: str, until_done: Callable[[], Awaitable[object]]) -> bool:
        """Run a client's command through the transport that the latest readiness check selected, if that can."""
        return isinstance(self._chosen, CommandRunner) and await self._chosen.run_command(command, until_done)

    async def output(self, lines: int) -> str:
        return await self._terminal.output(lines) if isinstance(self._terminal, Observable) else ""

    async def interrupt(self, is_running: Callable[[], bool]) -> None:
        """End the turn through the terminal, and report the agent's new state, for which no hook may run."""
        gid, states, executor = self._entity.gid, self._states, self._executor
        if not isinstance(self._terminal, Interruptible):
            raise SteeringError("not-interruptible", f"the {self.name} transport cannot interrupt a turn")
        with trio.move_on_after(PROMPT_HOOK_S):
            while is_running() and self._awaits_prompt_hook() and not states.not_ready(gid, "idle"):
                await states.wait_for_hook()
        turn = executor.gateway.current_turn(gid)
        has_ended = await trio.to_thread.run_sync(states.watch_turn_end, gid)
        interrupt = self._terminal.interrupt
        entity = executor.gateway.roster.entities.get(gid)
        if isinstance(self._terminal, Typable) and entity and entity.status == "blocked":
            interrupt = functools.partial(self._terminal.interrupt, is_blocked=True)
        await interrupt(lambda: is_running() and not has_ended())
        seen = await self._state_after_turn(turn)
        await states.refresh_file(gid)
        if executor.gateway.current_turn(gid) not in ("", turn):  # a queued prompt has started the next turn
            seen = AgentState.WORKING
        states.record_interrupt(gid, turn, seen, executor.clock.now().wall)
        if states.resolve(gid, seen, executor.clock.now().wall) is AgentState.IDLE:
            await executor.handle(AgentSeen(gid, "idle", observed=True))

    async def close(self) -> None:
        self._states.set_screen_problem(self._entity.gid, "")
        await self._close_fallback()
        await self._terminal.close()

    async def _state_after_turn(self, turn: str) -> AgentState:
        """Return the terminal's state once it no longer shows a turn that has ended, or the next one has begun."""
        deadline = min(trio.current_time() + LAG_S, trio.current_effective_deadline() - REPORT_S)
        while True:
            seen = await self._terminal.state()
            has_next = self._executor.gateway.current_turn(self._entity.gid) not in ("", turn)
            if seen not in (AgentState.WORKING, AgentState.BLOCKED) or has_next or trio.current_time() >= deadline:
                return seen
            await trio.sleep(REDRAW_POLL_S)

    async def _state_after_redraw(self) -> AgentState:
        """Return the terminal's state. A dialog that was closed stays visible briefly."""
        deadline = trio.current_time() + REDRAW_S
        while True:
            seen = await self._terminal.state()
            if seen is not AgentState.BLOCKED or trio.current_time() >= deadline:
                return seen
            await trio.sleep(REDRAW_POLL_S)

    async def _check_screen(self, when: str) -> Reserved | NotReady:
        gid, problems = self._entity.gid, self._states.screen_problems
        found = await self._terminal.reserve(when)
        if found.state is AgentState.BLOCKED and await self._decline_offer():
            found = await self._terminal.reserve(when)
        if isinstance(found, Reserved) or not found.no_composer:
            self._no_composer_since = None
            self._states.set_screen_problem(gid, "")
        elif self._no_composer_since is None or self._states.not_ready(gid, "idle"):
            self._no_composer_since = trio.current_time()
        elif problems.get(gid) != AT_QUESTION and trio.current_time() - self._no_composer_since >= UNRECOGNISED_S:
            if gid not in problems:
                await self._probe.start()
            client = f"{self._entity.harness} {self._probe.version or '(unknown version)'}"
            self._states.set_screen_problem(gid, f"the screen of {client} is not recognised: no input box was found")
        return found

    async def _decline_offer(self) -> bool:
        """Close the dialog if it is an offer. A second Escape would reach the composer, so callers take turns."""
        with contextlib.suppress(ConfigError, HerdrError, SteeringError, TerminalError):
            offer = load_harness(self._entity.harness).offer
            if offer and isinstance(terminal := unwrap(self._terminal), Typable):
                async with self._declining:
                    view = await terminal.view()
                    if not view.obstacle and offer.search(view.text.rstrip()) and await terminal.send_key("Escape"):
                        return await self._state_after_redraw() is not AgentState.BLOCKED
        return False

    def _is_stuck(self) -> bool:
        gid = self._entity.gid
        has_messages = any(self._executor.gateway.ledger.queue(gid).queues())
        if self._states.screen_problems.get(gid) == AT_QUESTION and not self._has_reported():
            return True
        if gid not in self._states.screen_problems or not has_messages or self._states.not_ready(gid, "idle"):
            self._stuck_since = None
        return self._stuck_since is not None and trio.current_time() - self._stuck_since >= STUCK_S

    async def _reserve_fallback(self) -> Reserved | None:
        entity = self._executor.gateway.roster.entities.get(self._entity.gid)
        if entity is None or self._fallback is None or entity.harness != self._entity.harness:
            return None
        try:
            self._chosen = open_fallback(self._fallback, entity, self._env, self._executor.echoes)
        except ConfigError:  # no hook has named its session yet, or it has no input file
            return None
        found = self._states.not_ready(entity.gid, "idle") or await self._chosen.reserve("idle")
        return found if isinstance(found, Reserved) else None

    async def _close_fallback(self) -> None:
        chosen, self._chosen = self._chosen, self._terminal
        if chosen is not self._terminal:
            await chosen.close()

    def _awaits_prompt_hook(self) -> bool:
        gid, executor = self._entity.gid, self._executor
        since = executor.clock.now().wall - GRACE_S * 1000
        return self._has_reported() and any(row.at > since for row in executor.gateway.tasks_without_turn(gid))

    def _has_reported(self) -> bool:
        """Return whether the client has run a hook or listed its tools."""
        return self._states.has_hooks(self._entity.gid) or self._executor.tools.has_listed(self._entity.gid)
