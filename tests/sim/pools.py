"""Messages that wait at their sender: pool tasks, queued sends and scheduled sends.

A task counts as a message to the member that its last status names (`tests.sim.history`). The checker therefore reports
a delivery to any other member, as it does a wrong outcome.
"""

from tests.sim.feature import Feature
from tests.sim.run import HEALING_S, run_features
from tests.sim.sender import LIFETIMES_S
from tests.sim.world import World


def run_pool_seed(seed):
    return run_features(World(seed), (Pools, QueuedSends), starts_under_faults=True)


FINISHED_JOBS = (
    "SELECT id FROM due WHERE what = 'task'"
    " AND id NOT IN (SELECT msg_id FROM outbox WHERE recalling AND state = 'unknown')"
)


class _Waiting(Feature):
    is_route = True
    excluded_faults = frozenset({"cloned-state"})  # both copies of a store would send what waits in it
    leftovers = ()
    """Descriptions of the rows that no store may have in the end, each with a query."""

    def _senders(self):
        """Choose the operator or an agent on each of two hosts."""
        rng = self.world.rng
        return [rng.choice((host.parties[0], rng.choice(host.parties[1:]))) for host in rng.sample(self.world.hosts, 2)]

    def _remote_agent(self, sender):
        return self.world.rng.choice([party for party in self.stage.agents if party.host != sender.host])

    def _repeat(self, send, sender, to):
        rng = self.world.rng
        for _ in range(rng.randint(4, 8)):
            self.stage.at_random(send, sender, to, rng.choice(LIFETIMES_S))

    async def recover(self):
        await self.world.run_until(self.world.history.healed_at + 2 * HEALING_S)

    def check_expired(self):
        return [
            f"{host.name} keeps {what}"
            for host in self.world.hosts
            for what, query in self.leftovers
            if host.disk.execute(query).fetchone()
        ]


class Pools(_Waiting):
    name = "pools"
    leftovers = (
        ("several rows for one task", "SELECT msg_id FROM outbox WHERE pool <> '' GROUP BY msg_id HAVING count(*) > 1"),
        ("the job of a finished task", FINISHED_JOBS),
    )

    def schedule(self):
        rng = self.world.rng
        for sender in self._senders():
            self._repeat(self._send, sender, rng.sample(self.stage.agents, rng.randint(2, 5)))

    async def send(self, sender, to, lifetime_s):
        await self._send(sender, list(dict.fromkeys((to, self._remote_agent(sender)))), lifetime_s)

    async def _send(self, sender, members, lifetime_s):
        is_scheduled = ScheduledSends.name in self.stage.features and self.world.rng.random() < 0.25
        await self.stage.sender.send_task(sender, members, lifetime_s, is_scheduled=is_scheduled)

    def _members(self):
        return self.stage.agents

    def check_expired(self):
        history, counts = self.world.history, self.world.faults.fault_counts
        members = {party.gid for party in self._members()}
        for task in history.tasks.values():
            statuses = [status for status in history.statuses if status.msg_id == task.msg_id]
            counts["task-moved"] += len(members & {status.gid for status in statuses}) > 1
            counts["task-answered"] += any(status.is_answered for status in statuses)
            counts["task-of-an-agent"] += task.sender.name != "human" and self.touches(task)
        return super().check_expired()

    def touches(self, message):
        return message.route == "any" and self.world.history.was_delivered(message)


class QueuedSends(_Waiting):
    name = "queued sends"
    leftovers = (("a finished message to resend", "SELECT msg_id FROM outbox WHERE owes = 'words'"),)

    def schedule(self):
        for sender in self._senders():
            self._repeat(self.send, sender, self._remote_agent(sender))

    async def send(self, sender, to, lifetime_s):
        await self.stage.sender.send_queued(sender, to, lifetime_s)

    def check_expired(self):
        self.world.faults.fault_counts["sent-offline"] += sum(map(self.touches, self.world.history.messages.values()))
        return super().check_expired()

    def touches(self, message):
        return message.route == "queue" and message.send_state == "queued"


class ScheduledSends(_Waiting):
    name = "scheduled sends"
    leftovers = (("a scheduled send", "SELECT id FROM due WHERE what = 'send'"),)

    def schedule(self):
        for sender in self._senders():
            self._repeat(self.send, sender, self._remote_agent(sender))

    async def send(self, sender, to, lifetime_s):
        await self.stage.sender.send_scheduled(sender, to, lifetime_s)

    def touches(self, message):
        return message.is_scheduled and self.world.history.was_delivered(message)
