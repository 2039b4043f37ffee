"""Simulate an agent whose hook events are late, missing or reordered, against the real core and turn tracker.

The agent records which turn really received each task. The checker compares that with the replies at the sender.
"""

import dataclasses
import heapq
import itertools
import random
from collections import Counter

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.daemon.hooks.turn_tracker import ENDS, TurnTracker
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from tests.support.core.builders import pair

FAULTS = ("late-hook", "missing-hook", "reordered-hook", "late-transport", "restart", "clear", "operator-steers")
FRAME = "[fleettrio 00000000] message"


@dataclasses.dataclass
class Turn:
    """What really happened in one turn of the agent."""

    name: str
    session: str
    task: str | None
    end: EventType
    is_steered: bool = False
    is_provable: bool = True


class Simulation:
    """One seeded run with a sender, a recipient host and its agent."""

    def __init__(self, seed):
        self.rng = random.Random(f"turns {seed}")
        self.world, self.sender, self.host = pair()
        self.gid = self.host.gid("worker")
        self.queues = self.rng.random() < 0.5
        self.session = "s0"
        self.tracker = TurnTracker(self.gid)
        self.fault_counts = Counter()
        self.steps, self.numbers = [], itertools.count(1)
        self.tasks, self.turns, self.running = [], [], None
        self.in_flight, self.newest = 0, 0.0
        self.observe(HookEvent(kind=EventType.TURN_ENDED, name="", session=self.session, turn="t0"), self.now, ())

    @property
    def now(self):
        return self.world.clock.mono

    def after(self, seconds, step, *arguments):
        heapq.heappush(self.steps, (self.now + seconds, next(self.numbers), step, arguments))

    def fires(self, fault, chance):
        fired = self.rng.random() < chance
        self.fault_counts[fault] += fired
        return fired

    def run(self):
        """Run to the end and return the violations."""
        for step, count in ((self.send, 8), (self.begin, 4), (self.restart, 2)):
            for _ in range(count):
                self.after(self.rng.uniform(0, 30), step)
        for second in range(150):
            self.after(second, self.report_state)
        while self.steps:
            at, _, step, arguments = heapq.heappop(self.steps)
            self.host.wait(max(at - self.now, 0.001))
            step(*arguments)
            self.deliver()
            self.world.settle()
        return [f"{task}: {problem}" for task in self.tasks if (problem := self.check(task))]

    def check(self, task):
        (turn,) = [turn for turn in self.turns if turn.task == task]
        replies = [self.sender.bodies[key] for key, row in self.sender.ledger.items() if row.re == task]
        expected = [turn.name.encode()] if turn.end is EventType.TURN_ENDED and not turn.is_steered else []
        if replies != expected and (replies or turn.is_provable):
            return f"got {replies} instead of {expected}"
        return (
            "" if self.sender.sent(task).answer == ("auto" if replies else "ended") else "the sender is still waiting"
        )

    # --- the daemon

    def send(self):
        self.tasks.append(self.sender.send("worker@beta"))

    def report_state(self):
        self.host.run(ev.AgentSeen(self.gid, "working" if self.running else "idle", observed=True))

    def deliver(self):
        while self.host.deliveries:
            request = self.host.deliveries.pop(0)
            task = request.row.msg_id
            if isinstance(request, do.Inject):
                self.begin(task)
                self.transmit(self.fires("late-transport", 0.3), self.host.finish_write, task, "worker")
            elif self.running:
                self.host.run(ev.AgentNotReady(self.gid, task, "it is working", "working"))
            else:
                self.host.ready(task, "worker")

    def restart(self):
        if not self.in_flight:
            self.fault_counts["restart"] += 1
            self.host.start()
            self.host.open()
            self.tracker = TurnTracker(self.gid, self.tracker.session, self.host.gateway.current_turn(self.gid))

    def observe(self, event, at, ids):
        self.fault_counts["reordered-hook"] += at < self.newest
        self.newest = max(at, self.newest)
        step = self.tracker.observe(event, at, ids, queues=self.queues)
        self.host.run(*step.events)
        if end := step.end:
            reply_ids = tuple(self.host.new_id() for _ in self.tasks)
            self.host.run(
                ev.TurnEnded(
                    self.gid, end.final_output and end.final_output.encode(), ENDS[end.kind], reply_ids, step.turn
                )
            )
        if event.kind is EventType.SESSION_ENDED and not step.is_late:
            self.host.run(ev.AgentSeen(self.gid, "away"))

    def transmit(self, is_late, step, *arguments):
        def arrive():
            self.in_flight -= 1
            step(*arguments)

        self.in_flight += 1
        self.after(self.rng.uniform(0.5, 6) if is_late else 0.01, arrive)

    # --- the agent

    def hook(self, turn, kind, ids=(), **fields):
        event = HookEvent(kind=kind, name="", session=turn.session, turn=turn.name, **fields)
        if self.fires("missing-hook", 0.1):
            turn.is_provable &= kind is EventType.TOOL_USE
        else:
            self.transmit(self.fires("late-hook", 0.3), self.observe, event, self.now, ids)

    def begin(self, task=None):
        if self.running:
            return
        if self.fires("clear", 0.15):
            ended = HookEvent(kind=EventType.SESSION_ENDED, name="", session=self.session)
            self.after(self.rng.uniform(0.1, 10), lambda: self.observe(ended, self.now, ()))
            self.session = f"s{next(self.numbers)}"
            self.observe(HookEvent(kind=EventType.SESSION_STARTED, name="", session=self.session), self.now, ())
        end = self.rng.choice([EventType.TURN_ENDED] * 4 + list(ENDS))
        turn = self.running = Turn(f"t{next(self.numbers)}", self.session, task, end)
        self.turns.append(turn)
        self.hook(turn, EventType.PROMPT, (task,) if task else (), prompt=FRAME if task else "mine")
        self.report_state()
        seconds = self.rng.choice((0.2, 0.2, 1, 2, 3, 12))
        self.after(seconds / 3, self.hook, turn, EventType.TOOL_USE)
        if self.fires("operator-steers", 0.15):
            self.after(seconds / 2, self.steer, turn)
        self.after(seconds, self.finish, turn)

    def steer(self, turn):
        """These two events always arrive: nothing else could show that the operator typed."""
        turn.is_steered = True
        for kind in (EventType.PROMPT, EventType.TOOL_USE):
            self.observe(
                HookEvent(kind=kind, name="", session=turn.session, turn=turn.name, prompt="mine"), self.now, ()
            )

    def finish(self, turn):
        self.running = None
        self.hook(turn, turn.end, final_output=turn.name)
        self.after(0.005, self.report_state)
