"""Simulate agents that delegate, review or never stop, against the real core of two hosts that restart at random.

Each scenario returns its violations: useful work was held, or an endless exchange was not.
"""

import random

from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from tests.support.core.builders import World, agent
from tests.support.core.loops import attach, collect

NAMES = ("one", "two", "three")
MAX_RESTARTS = 2
MAX_TURNS = 400


class Conversation:
    """One seeded run, with three push agents placed on the hosts at random."""

    def __init__(self, seed):
        self.rng = random.Random(f"conversations {seed}")
        self.world = World("alpha", "beta")
        self.hosts = {name: self.rng.choice(self.world.hosts) for name in NAMES}
        for name, host in self.hosts.items():
            attach(host, agent(name, host.name))
        self.world.open()
        self.restarts = 0
        self.held_replies = 0

    def delegate(self):
        """Make more identical calls than any limit allows, as fast as possible, in one trace."""
        self.deliver(self.send("three", "one"), "one")
        for number in range(60):
            self.maybe_restart()
            task = self.send("one", "two", body=b"status?", is_call=self.rng.random() < 0.5)
            wait = self.hosts["one"].await_answer(task, "one")
            if not self.deliver(task, "two"):
                return [f"call {number} was held or delayed"]
            self.answer(task, "two", "one", wait)
        return ["a first reply was held"] * self.held_replies

    def lead(self):
        """Give more distinct tasks than the budget allows, and receive each reply in either way."""
        for number in range(35):
            self.pause()
            task = self.send("one", "two")
            wait = self.hosts["one"].await_answer(task, "one") if self.rng.random() < 0.1 else None
            if not self.deliver(task, "two"):
                return [f"task {number} was held"]
            self.answer(task, "two", "one", wait)
        return ["a first reply was held"] * self.held_replies

    def review(self):
        """Exchange new messages and replies until the operator's budget is used up."""
        budget = self.rng.choice((7, 40, 70))
        self.deliver(self.send("human", "one", host=self.hosts["two"], budget=budget), "one")
        name, other, last = "one", "two", None
        for turn in range(MAX_TURNS):
            self.pause()
            by_reply = last and self.rng.random() < 0.5
            last = self.hosts[name].reply(last, name, b"%d" % turn) if by_reply else self.send(name, other)
            if not self.deliver(last, other):
                is_expected = budget <= turn <= (budget + 1) * (self.restarts + 1)
                return [] if is_expected else [f"held at turn {turn} with a budget of {budget}"]
            name, other = other, name
        return ["the review was never held"]

    def never_stop(self):
        """Let each agent that is woken wake another, in any of the ways that it can."""
        rng = self.rng
        names, name = NAMES[: rng.choice((2, 3))], "one"
        call_chance, wait_chance, reply_chance = (rng.choice((0, 0.5, 1)) for _ in range(3))
        for _ in range(MAX_TURNS):
            self.pause()
            other = rng.choice([other for other in names if other != name])
            task = self.send(name, other, is_call=rng.random() < call_chance)
            wait = self.hosts[name].await_answer(task, name) if rng.random() < wait_chance else None
            if not self.deliver(task, other):
                return ["a first reply was held"] * self.held_replies
            is_answered = wait or rng.random() < reply_chance
            if is_answered:
                self.answer(task, other, name, wait)
            if wait or not is_answered or rng.random() < reply_chance / 2:
                name = other
        return ["the loop was never held"]

    def send(self, name, to, host=None, **fields):
        msg_id = (host or self.hosts[name]).send(f"{to}@{self.hosts[to].name}", sender=name, **fields)
        self.world.settle()
        return msg_id

    def answer(self, task, name, to, wait):
        reply = self.hosts[name].reply(task, name)
        self.held_replies += not (collect(self.world, self.hosts[to], wait) if wait else self.deliver(reply, to))

    def deliver(self, msg_id, name):
        """Inject a message if the gateway offers it to the transport, and let the agent work on it."""
        host = self.hosts[name]
        self.world.settle()
        if not any(isinstance(action, do.Reserve) and action.row.msg_id == msg_id for action in host.deliveries):
            return False
        assert host.row(msg_id, name).held != LOOP
        host.inject(msg_id, name)
        host.deliveries.clear()
        host.run(ev.AgentSeen(host.gid(name), "working"), ev.AgentSeen(host.gid(name), "idle"))
        self.world.settle()
        return True

    def pause(self):
        self.world.clock.advance(4)  # stay below the rate limit
        self.maybe_restart()

    def maybe_restart(self):
        if self.restarts < MAX_RESTARTS and self.rng.random() < 0.03:
            self.restarts += 1
            host = self.rng.choice(self.world.hosts)
            host.start()
            host.open()
            self.world.settle()
