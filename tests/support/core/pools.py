"""A pool of models on two hosts, driven by hand."""

from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import outcome_of
from fleettrio.core.outbound.handoffs import attempts_of
from tests.support.core.builders import World
from tests.support.core.models import Model


class ModelPool:
    """The role `pool`, whose tasks the pull client `lead` on alpha sends. Each member is an attribute."""

    def __init__(self, *addresses, **options):
        self.world = World("alpha", "beta", **options)
        self.alpha, self.beta = self.world.hosts
        self.members = {}
        self.world.open()
        for address in addresses:
            self.join(address)
        self.wait(10)

    def join(self, address, **changes):
        name, _, host = address.partition("@")
        self.members[name] = Model(self.world, getattr(self, host), name, role="pool", **changes)
        setattr(self, name, self.members[name])
        return self.members[name]

    def wait(self, seconds, step=1):
        for _ in range(0, seconds, step):
            next(iter(self.members.values())).wait(step)

    def send(self, **fields):
        task = self.alpha.send("role:pool", sender="lead", any=True, **fields)
        self.world.settle()
        return task

    def restart(self, host):
        host.start()
        host.open()
        self.world.settle()
        self.wait(2)

    def run_on_beta(self, version):
        self.beta.gateway.components.presence._version = version
        self.wait(1)

    def holder(self, task):
        """Return the member that the sender's only row for the task names, or else its state."""
        (row,) = [row for row in self.alpha.outbox.values() if row.msg_id == task]
        return next((name for name, member in self.members.items() if member.gid == row.gid), str(row.state))

    def outcome(self, task):
        row = self.alpha.sent(task)
        return f"{outcome_of(row)}({row.reason})" if row.reason else str(outcome_of(row))

    def attempts(self, task):
        return [(attempt.member, attempt.reason) for attempt in attempts_of(self.alpha.sent(task))]

    def results(self):
        """Fetch the texts that have reached the sender."""
        rows = [row for row in self.alpha.ledger.values() if row.gid == self.alpha.gid("lead")]
        self.alpha.drain("lead")
        return [self.alpha.bodies[row.key] for row in rows if self.alpha.ledger[row.key].state == "drained"]


def run(member, output=b"done"):
    member.take()
    member.end(output)


def crash(member):
    member.take()
    member.end(None, "error")


def kill(member):
    member.run(ev.AgentSeen(member.gid, "away"))
