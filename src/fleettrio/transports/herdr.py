"""A transport for agents that run in herdr: check the status and screen, then send a prompt and await its effect.

1. The agent is identified by its terminal id, or by its harness's session id after a herdr restart has given it a new
   terminal. Pane ids change when panes move, so each request uses the pane from the latest listing.
2. An agent accepts a message in herdr's states `idle` and `done` (idle but not yet viewed), and not while it is
   blocked, working, starting or in an unknown state. Older servers would prompt a blocked agent, so the state is
   checked here immediately before the prompt.
3. herdr does not detect drafts. The screen is parsed like any other pane's, and a draft or dialog prevents typing.
4. The outcome is `submitted` only if the agent's state changes or its prompt hook reports the text. A prompt without
   effect, an agent that disappears, and any error that leaves open whether text was written give `unconfirmed`.
5. A working agent (`when` is `now`) can at best queue the text, so the outcome is `unconfirmed` (mid-turn) unless its
   prompt hook reports the text.
"""

from collections.abc import Callable

import msgspec
import trio

from fleettrio.panes.herdr import Herdr, HerdrAgent, HerdrError, parse_herdr_target
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.harness import Harness, not_ready, read_screen
from fleettrio.transports.keys import KeyInterrupter, View
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.steering import SteeringError, UnreadableOutput
from fleettrio.transports.text.sanitise import one_line
from fleettrio.transports.text.stream_dialects import strip_terminal_codes

HOOK_TIMEOUT_S = 2.0
"""How long to wait for the prompt hook when herdr observed no effect."""
_STATES = {
    "idle": AgentState.IDLE,
    "done": AgentState.IDLE,
    "working": AgentState.WORKING,
    "blocked": AgentState.BLOCKED,
}


class _Snapshot(msgspec.Struct, frozen=True):
    agent: HerdrAgent
    state: AgentState
    draft: str | None

    @property
    def generation(self) -> str:
        agent = self.agent
        return "/".join((agent.terminal_id, agent.agent or "", agent.session, agent.agent_instance_id or ""))


class HerdrTransport:
    """Delivers to the agent that runs `harness` at `target` (`SOCKET#TERMINAL`).

    `session` is the harness's last known session id, if any. Raises `ConfigError` for a malformed target.
    """

    name = "herdr"
    wakes = True

    def __init__(
        self, target: str, harness: Harness, *, session: str = "", echoes: PromptConfirmations | None = None
    ) -> None:
        socket, self._terminal = parse_herdr_target(target)
        self._herdr = Herdr(socket)
        self._harness = harness
        self._session = session
        self._confirmations = echoes
        self._last_state = AgentState.UNKNOWN

    async def state(self) -> AgentState:
        """Return the agent's state, or the last known one while herdr does not respond."""
        found = await self.reserve("now")
        if found.state is not AgentState.UNKNOWN:
            self._last_state = found.state
        return self._last_state

    async def reserve(self, when: str) -> Reserved | NotReady:
        readiness = await self._check_ready(when)
        return readiness if isinstance(readiness, NotReady) else Reserved(readiness.generation, readiness.state)

    async def deliver(self, reserved: Reserved, text: Text) -> Delivery:
        """Submit `text` as a prompt. Takes at most the harness's `turn_s` plus a few seconds."""
        if self._harness.alters(text.framed):
            text = msgspec.structs.replace(text, framed=text.tagged_notice)
        # A working agent can only have been reserved with `now`.
        readiness = await self._check_ready("now" if reserved.state is AgentState.WORKING else "idle")
        if isinstance(readiness, NotReady):
            return Delivery.nothing(readiness.why)
        if readiness.generation != reserved.generation:
            return Delivery.nothing("another agent has taken over the terminal since the readiness check")
        fits = len(text.framed.encode()) <= self._harness.max_bytes and self._herdr.fits(text.framed)
        send_body = self._harness.bracketed_paste and fits
        confirmed = (
            self._confirmations.expect(text.nonce if send_body else text.short_id)
            if self._confirmations
            else trio.Event()
        )
        try:
            after = await self._herdr.prompt(
                readiness.agent, text.framed if send_body else text.notice, self._harness.turn_s
            )
        except HerdrError as error:
            if not error.may_have_run:
                return Delivery.nothing(str(error))
            return await self._confirm_by_hook(confirmed, f"{error} ({error.code})")
        if readiness.state is AgentState.WORKING:
            return await self._confirm_by_hook(confirmed, "mid-turn: the message was sent while the agent was working")
        if _STATES.get(after.agent_status) is AgentState.BLOCKED:
            return await self._confirm_by_hook(confirmed, "a dialog opened during delivery")
        saw_work = _STATES.get(after.agent_status) is AgentState.WORKING
        return Delivery(DeliveryOutcome.SUBMITTED, saw_work=saw_work)

    async def close(self) -> None:
        """Do nothing: this transport holds no resources."""

    async def output(self, lines: int) -> str:
        try:
            styled = await self._herdr.history(await self._own_agent(), lines)
        except SteeringError:
            return ""
        except HerdrError as error:
            raise UnreadableOutput(str(error)) from error
        return strip_terminal_codes(styled.encode()).decode(errors="replace").replace("\r\n", "\n").rstrip()

    async def interrupt(self, is_running: Callable[[], bool], *, is_blocked: bool = False) -> None:
        """End the turn with the harness's keys (see `transports.keys`)."""
        try:
            await KeyInterrupter(self, self._harness, is_running, is_blocked=is_blocked).run()
        except HerdrError as error:
            raise SteeringError("not-interrupted", str(error)) from error

    async def view(self) -> View:
        agent = await self._own_agent()
        screen = await self._herdr.snapshot(agent)
        reading = read_screen(self._harness, screen)
        # herdr's status lags behind the screen, so it counts only if the screen is not recognised.
        state = _STATES.get(agent.agent_status, reading.state) if reading.state is AgentState.UNKNOWN else reading.state
        obstacle = "the agent is still starting" if agent.launch_pending else ""
        return View(state, reading.draft, "\n".join(screen.lines), obstacle)

    async def send_key(self, key: str) -> bool:
        await self._herdr.send_key(await self._own_agent(), key)
        return True

    async def send_command(self, command: str) -> None:
        await self._herdr.submit(await self._own_agent(), command)

    async def _own_agent(self) -> HerdrAgent:
        agent = self._find_agent(await self._herdr.agents())
        if agent is None or self._is_another_program(agent):
            raise SteeringError("recipient-gone", "the agent no longer exists in herdr")
        return agent

    def _is_another_program(self, agent: HerdrAgent) -> bool:
        return self._harness.bracketed_paste and agent.agent not in (None, self._harness.name)

    async def _confirm_by_hook(self, confirmed: trio.Event, why: str) -> Delivery:
        if self._confirmations is not None:
            with trio.move_on_after(HOOK_TIMEOUT_S):
                await confirmed.wait()
        if confirmed.is_set():
            return Delivery(DeliveryOutcome.SUBMITTED)
        return Delivery.unconfirmed(why)

    async def _check_ready(self, when: str) -> _Snapshot | NotReady:
        try:
            snapshot = await self._snapshot()
        except HerdrError as error:
            # `agent_not_found` for a pane that was just listed may mean that it moved. The next listing will show.
            is_gone = error.code == "server_unavailable"
            return NotReady(AgentState.GONE if is_gone else AgentState.UNKNOWN, str(error), gone=is_gone)
        if snapshot is None:
            return NotReady(AgentState.GONE, "the agent no longer exists in herdr", gone=True)
        if self._is_another_program(snapshot.agent):
            why = f"another program is running in the agent's terminal: {one_line(snapshot.agent.agent or '', 40)}"
            return NotReady(AgentState.GONE, why, gone=True)
        if snapshot.agent.launch_pending:
            return NotReady(AgentState.UNKNOWN, "the agent is still starting")
        if snapshot.state is AgentState.UNKNOWN:
            return NotReady(snapshot.state, "herdr reports the agent's state as unknown")
        return not_ready(snapshot.state, snapshot.draft, when) or snapshot

    async def _snapshot(self) -> _Snapshot | None:
        agent = self._find_agent(await self._herdr.agents())
        if agent is None:
            return None
        state = _STATES.get(agent.agent_status, AgentState.UNKNOWN)
        if not self._harness.bracketed_paste:
            # There is no description of this program's screen, so rely on herdr's status.
            return _Snapshot(agent, state, "")
        reading = read_screen(self._harness, await self._herdr.snapshot(agent))
        if AgentState.BLOCKED in (state, reading.screen, reading.title):
            state = AgentState.BLOCKED
        return _Snapshot(agent, state, reading.draft)

    def _find_agent(self, agents: list[HerdrAgent]) -> HerdrAgent | None:
        found = [agent for agent in agents if agent.terminal_id == self._terminal]
        if not found and self._session:
            found = [agent for agent in agents if agent.session == self._session]
        if len(found) != 1:
            return None
        self._session = found[0].session or self._session
        return found[0]
