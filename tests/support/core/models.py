"""A model's client, driven by hand: it takes messages, names its turns and reports background work."""

import itertools

from fleettrio.core.fleet.presence import ECHO_TIMEOUT_S
from fleettrio.core.model import events as ev
from fleettrio.core.model.outage import Outage
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import CALL, InboxState
from fleettrio.core.model.work_kinds import SUBAGENT
from tests.support.core.builders import agent


class Model:
    """An agent on `host`. With `has_hooks` false, its turns have no names, like those of a stream agent."""

    def __init__(self, world, host, name, *, has_hooks=True, **changes):
        self.world, self.host, self.name, self.gid = world, host, name, host.gid(name)
        self.has_hooks, self.turn = has_hooks, ""
        self._turns = (f"turn-{number}" for number in itertools.count(1))
        transport = {"session": name} if has_hooks else {"transport": "stream"}
        host.run(AttachRequested(host.call(), agent(name, host.name, **{"harness": "claude", **transport, **changes})))
        self.wait(2)

    def run(self, *events):
        self.host.run(*events)
        self.world.settle()

    def wait(self, seconds):
        """Let time pass on every host, which keep hearing from each other."""
        while seconds > 0:
            self.world.clock.advance(step := min(seconds, ECHO_TIMEOUT_S))
            seconds -= step
            for host in self.world.hosts:
                host.run(ev.LinkActive(host.clock.now.mono), ev.HeartbeatDue())
                host.expire()
            self.world.settle()

    def queued(self):
        """Return the messages that wait for the agent."""
        rows = [row for row in self.host.ledger.values() if row.gid == self.gid and row.state is InboxState.WAITING]
        return sorted((row for row in rows if row.when != CALL), key=lambda row: row.seq)

    def take(self, row=None):
        """Start a turn with a message, by default the next, and return its row."""
        self.world.settle()
        row = row or self.queued()[0]
        self.host.run(ev.AgentReserved(self.gid, row.msg_id))
        self.host.run(ev.AgentSeen(self.gid, "working", True), ev.Injected(self.gid, row.msg_id, "submitted", "tmux"))
        self._begin()
        self.run(*([ev.HookDeliveryObserved(self.gid, (row.msg_id,), self.turn)] if self.has_hooks else []))
        return row

    def _begin(self):
        if self.has_hooks:
            self.turn = next(self._turns)
            self.host.run(ev.TurnSeen(self.gid, self.turn))

    def start(self, work, kind=SUBAGENT):
        self.run(ev.WorkStarted(self.gid, work, kind, self.turn))

    def notified(self, work):
        """Start a turn by itself, because `work` has ended."""
        self.host.run(ev.AgentSeen(self.gid, "working", True))
        self._begin()
        self.run(ev.WorkEnded(self.gid, work, self.turn))

    def resumed(self):
        """Start a turn by itself, because a usage limit has been reset."""
        self.host.run(ev.AgentSeen(self.gid, "working", True))
        self._begin()
        self.run(ev.TurnResumed(self.gid, self.turn))

    def fail(self, reason, reset_in_s=0, **fields):
        """End the turn in an outage."""
        until = reset_in_s and self.host.clock.now.wall + 1000 * reset_in_s
        self.end(None, "error", Outage(reason, f"the provider says {reason}", until, **fields))

    @property
    def entity(self):
        return self.host.gateway.roster.entities[self.gid]

    def send(self, to, **fields):
        msg_id = self.host.send(to, sender=self.name, **fields)
        self.world.settle()
        return msg_id

    def end(self, output, how="done", outage=None):
        ids = tuple(self.host.new_id() for _ in range(self.host.gateway.open_task_count(self.gid)))
        self.run(ev.TurnEnded(self.gid, output, how, ids, self.turn, "", outage), ev.AgentSeen(self.gid, "idle", True))
