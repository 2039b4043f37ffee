"""An agent that records its real turns, and a transport that can show and interrupt them."""

import dataclasses
import itertools

from fleettrio._util.answers import OUTPUT_LIMIT
from fleettrio.core.model.events import AgentSeen, SessionSeen
from fleettrio.daemon.hooks.turn_tracker import ENDS
from fleettrio.daemon.turns.end import turn_ended
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady
from fleettrio.transports.steering import SteeringError
from fleettrio.transports.text.frame import unframe
from tests.sim.agent import Agent, AgentTransport
from tests.sim.history import is_warning, message_number
from tests.sim.turns import FRAME

HOOKS, SCREEN, COMMAND = "hooks", "screen", "command"
"""How the daemon learns of turns: from hooks and the screen, from the screen alone, or by running one command each."""
SECRET = "only-for-operators"
"""Occurs in every output and dialog."""
TURN_S = (0.3, 1.0, 3.0, 6.0, 12.0)


@dataclasses.dataclass(eq=False)
class Turn:
    """What really happened in one turn."""

    name: str
    messages: list = dataclasses.field(default_factory=list)
    prompts: list = dataclasses.field(default_factory=list)
    """The ids of the messages that the transport wrote or a named turn fetched, including the gateway's warnings."""
    writers: list = dataclasses.field(default_factory=list)
    """The process that wrote each of `messages`."""
    begun_by: str = ""
    """The host whose notice or automatic reply began it. `messages` has neither."""
    is_led: bool = False
    """Its first message was handed over between turns, and the daemon could be sure of that."""
    request: str = ""
    """The open permission request."""
    idle_seen_by: object = None
    """The process that saw the agent idle after this turn, unless a late hook of the turn has contradicted that."""
    end_known_to: object = None
    """The process that has had a hook for the end of this turn or for a later one, or has started a later one."""


class SteeredAgent(Agent):
    """Runs turns for messages and for its operator. Its hook events may be late or lost."""

    def __init__(self, world, party, host, style):
        super().__init__(world, party)
        self.host, self.style, self.turns, self.running = host, style, [], None
        self.reports_turns = style != SCREEN
        self.shows_work = True
        self.polls = style != HOOKS  # a simulated poll does not block its turn, whose end would confirm a lost result
        self._rng = world.rng
        self.on_message = lambda *_: None
        """Called with each message that it receives, and with the agent."""
        self._requests = (f"{party.name}-{party.host}-r{number}" for number in itertools.count(1))

    def transport(self, process):
        return SteerableTransport(self, process)

    def receive(self, text, prompt_id=None, *, leads=False):
        """Add a message to the running turn, or start one. `prompt_id` is the id that a prompt hook reports."""
        turn = self.running or self._begin(is_led=leads)
        if is_warning(text):
            if prompt_id and not (turn.messages or turn.prompts):
                turn.begun_by = self._world.history.arrivals[prompt_id, self.party.gid].row.from_host
        else:
            turn.is_led &= leads or bool(turn.messages)
            turn.messages.append(self._world.history.find(message_number(text), self.party))
            turn.writers.append(self.host.process)
            self.on_message(turn.messages[-1], self)
        if prompt_id:
            turn.prompts.append(prompt_id)
            self._hook(turn, EventType.PROMPT, (prompt_id,), FRAME)

    def receive_from_hook(self, text, msg_id, *, leads):
        """A client that names its turns also reports which one has received a hook's message."""
        self.receive(text, msg_id if self.style == HOOKS else None, leads=leads)

    async def change_state(self):
        """Let the operator at the agent's terminal type a prompt now and then."""
        if self._world.faults.is_healed and self._world.history.healed_at:
            return
        if self.running is None and self.style != COMMAND:
            self._world.faults.fault_counts["typed-turn"] += 1
            self._hook(self._begin(), EventType.PROMPT, prompt="mine")
        self._world.after(self._rng.uniform(2.0, 15.0), self.change_state)

    def _begin(self, *, is_led=False):
        turn = self.running = Turn(f"t{len(self.turns) + 1}", is_led=is_led)
        self.turns.append(turn)
        self.state, seconds = AgentState.WORKING, self._rng.choice(TURN_S)
        self._world.after(seconds / 3, lambda: self._use_tool(turn))
        self._world.after(seconds, lambda: self._complete(turn))
        return turn

    async def _use_tool(self, turn):
        if self.running is not turn:
            return
        if self.style == HOOKS and self._rng.random() < 0.5:
            self.state, turn.request = AgentState.BLOCKED, next(self._requests)
            self._hook(turn, EventType.NEEDS_INPUT)
        else:
            self._hook(turn, EventType.TOOL_USE)
        if turn.messages and self._rng.random() < 0.15 and not self._world.is_quiet:
            await self.reply(self.party, turn.messages[0].number)

    def close_dialog(self):
        self.state, self.running.request = AgentState.WORKING, ""
        self._hook(self.running, EventType.TOOL_USE)

    async def _complete(self, turn):
        if self.running is turn:
            self.end(EventType.TURN_ENDED)
            await self._report_exit(turn)

    def end(self, how):
        turn, self.running, self.state = self.running, None, AgentState.IDLE
        if how is EventType.TURN_ENDED or self._rng.random() < 0.5:  # some harnesses run no hook for an interrupt
            self._hook(turn, how)

    async def _report_exit(self, turn):
        """Report a command's exit to the daemon that started it, which sees a successful one only as `idle`."""
        process = self.host.process
        if self.style == COMMAND and process in turn.writers:
            await process.enter(self.transport(process).report_state)

    def record_end_known(self, process, turns):
        for turn in turns:
            turn.end_known_to = process

    # --- hooks

    def _hook(self, turn, kind, ids=(), prompt=""):
        faults = self._world.faults
        if self.style != HOOKS or faults.fires("lost-hook"):
            self.has_missed_report = True
            return
        output = f"{self.party.address} {turn.name}"  # like a warning, it has no message number
        problem = OUTPUT_LIMIT if kind is EventType.TURN_ENDED and self.turns.index(turn) % 5 == 4 else ""
        event = HookEvent(
            kind=kind, name="", session="s", turn=turn.name, prompt=prompt, final_output=output, problem=problem
        )
        at = self._world.now

        async def arrive():
            if process := self.host.process:
                await process.enter(lambda: self._apply(process, turn, event, at, ids))
            else:  # the hook has saved its event for the next daemon
                self._world.after(0.5, arrive)

        is_late = faults.fires("late-hook")
        self.has_missed_report |= is_late
        self._world.after(self._rng.uniform(0.5, 6.0) if is_late else 0.001, arrive)

    async def _apply(self, process, turn, event, at, ids):
        """Report an event in the order of `fleettrio.daemon.hooks.handler`."""
        gid, executor, is_end = self.party.gid, process.executor, event.kind in ENDS
        step = process.tracker(gid).observe(event, at, ids)
        self.record_end_known(process, self.turns[: self.turns.index(turn) + is_end])
        if not (step.is_late or is_end):
            turn.idle_seen_by = None
            status = "blocked" if event.kind is EventType.NEEDS_INPUT else "working"
            await executor.handle(AgentSeen(gid, status, observed=True))
        await executor.handle(*step.events, SessionSeen(gid, event.session))
        if step.end:
            await executor.handle(
                turn_ended(
                    gid, step.end.final_output.encode(), ENDS[step.end.kind], executor, step.turn, step.end.problem
                )
            )
        if is_end and not step.is_late:
            await executor.handle(AgentSeen(gid, "idle", observed=True))


class SteerableTransport(AgentTransport):
    """Adds `Observable` and `Interruptible`. Like a key press, an interrupt ends whichever turn is running."""

    async def report_state(self):
        agent = self._agent
        for turn in agent.turns if agent.running is None else ():
            turn.idle_seen_by = self._process
        await self._process.executor.handle(AgentSeen(agent.party.gid, str(agent.state), observed=True))

    async def reserve(self, when):
        self._process.step()
        agent = self._agent
        if agent.running and (when != "now" or agent.style == COMMAND):
            return NotReady(agent.state, "it is working")
        return await super().reserve(when)

    async def deliver(self, reserved, text):
        """A command starts its turn at the beginning of the delivery, and any other agent at the end."""
        agent, process, world, body = self._agent, self._process, self._world, unframe(text.framed)
        process.step()
        if world.rng.random() < 0.1:
            return Delivery.nothing("the pane was in copy mode")
        await self._after_poll()
        world.history.record_injection(body, agent.party, process.host.store_number)
        row = world.history.arrivals[text.ids[0], agent.party.gid].row  # a stop may have ended the injection
        if agent.style == COMMAND:
            self._submit(body, row, reserved)
        await world.pass_time(world.rng.uniform(0.05, 0.5))
        process.step()
        if agent.style != COMMAND:
            self._submit(body, row, reserved)
        await world.pass_time(world.rng.uniform(0.01, 0.3))
        process.step()
        return Delivery(DeliveryOutcome.SUBMITTED, saw_work=True)

    def _submit(self, body, row, reserved):
        agent = self._agent
        self._process.host.checker.on_written(self._process, agent)
        if agent.running is None and (row.when != "now" or agent.style != HOOKS):
            agent.record_end_known(self._process, agent.turns)
        agent.receive(body, row.msg_id, leads=reserved.state is AgentState.IDLE)

    async def output(self, lines):
        return f"#0 OUTPUT of {self._agent.party.address} {SECRET}"

    async def interrupt(self, is_running):
        agent, process, world, job = self._agent, self._process, self._world, self._process.job
        await world.pass_time(world.rng.choice((0.01, 0.1, 1.5)))
        process.step()
        if agent.running is None or not is_running():
            raise SteeringError("turn-over", "the turn has already ended")
        if world.rng.random() < 0.1:
            raise SteeringError("not-interrupted", "the key had no effect")
        process.host.checker.on_interrupted(job, agent)
        agent.end(EventType.INTERRUPTED)
        await world.pass_time(world.rng.choice((0.01, 0.5)))
        process.step()
