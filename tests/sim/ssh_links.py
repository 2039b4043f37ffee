"""The first host runs the broker and opens an ssh link to each of the others. Links are cut, and that host sleeps.

Invariants:
1. A send across a link does not fail because the link is down, although its sender did not ask to queue it.
   `tests.sim.checker` checks its outcome, as for any queued message.
2. After the links have returned, no host still reports an outage.
"""

import msgspec

from fleettrio.core.model.events import SshLink, SshLinksChanged
from tests.sim.feature import Feature
from tests.sim.host import Host
from tests.sim.messages import Messages
from tests.sim.pools import Pools
from tests.sim.process import BROKER_TIMEOUT_S
from tests.sim.run import HEALING_S, run_features
from tests.sim.sender import LIFETIMES_S
from tests.sim.world import World

DOWN_STATES = ("retrying", "retrying", "needs-login", "off")


def run_ssh_links(seed):
    return run_features(World(seed), (Pools, SshLinks, Messages))


class LinkedHost(Host):
    def __init__(self, *arguments, opens_links, **options):
        super().__init__(*arguments, **options)
        self.opens_links = opens_links

    def settings(self):
        settings, state = super().settings()
        return msgspec.structs.replace(settings, is_owner=self.opens_links, is_behind_link=not self.opens_links), state


class SshLinks(Feature):
    name, is_route = "ssh links", True
    conflicts = ("relays",)  # all links lead to one broker
    excluded_faults = frozenset({"cloned-state"})  # both copies of a store would send its queued messages

    def __init__(self, stage):
        super().__init__(stage)
        self._sent, self._states, self._told = [], {}, None
        self.world.faults.enabled.add("ssh-cut")

    def host_part(self, name):
        return LinkedHost, {"opens_links": name == self.stage.names[0]}

    def prepare(self):
        self._laptop, *self._boxes = self.world.hosts
        self.world.after(0.0, self._report_links)

    async def _report_links(self):
        """Tell each process of the laptop what its links' keepers would."""
        self.world.after(1.0, self._report_links)
        links = tuple(
            SshLink(box.name, box.name, self._states.get(box.name, "retrying") if box.is_partitioned else "up")
            for box in self._boxes
        )
        if (process := self._laptop.process) and (process, links) != self._told:
            self._told = process, links
            await process.enter(lambda: process.executor.handle(SshLinksChanged(links)))

    def schedule(self):
        rng = self.world.rng
        self.stage.at_random(self._inject, self._cut, rng.choice(self._boxes), rng.uniform(5.0, 35.0))
        self.stage.at_random(self._inject, self._sleep, rng.uniform(5.0, 35.0))
        for _ in range(rng.randint(8, 14)):
            sender, to = (rng.choice(host.parties[1:]) for host in rng.sample(self.world.hosts, 2))
            self.stage.at_random(self.send, sender, to, rng.choice(LIFETIMES_S))

    async def _inject(self, fault, *arguments):
        if self.world.faults.fires_scheduled("ssh-cut"):
            await fault(*arguments)

    async def _cut(self, box, seconds):
        async def restore():
            box.is_partitioned = False

        box.is_partitioned, self._states[box.name] = True, self.world.rng.choice(DOWN_STATES)
        if box.process:
            box.process.links[0].lose("closed", *(self.world.rng.uniform(0.001, BROKER_TIMEOUT_S) for _ in range(2)))
        self.world.after(seconds, restore)

    async def _sleep(self, seconds):
        if process := self._laptop.process:
            process.freeze(seconds)
        for box in self._boxes:
            await self._cut(box, seconds + 1.0)

    async def send(self, sender, to, lifetime_s):
        process = self.stage.hosts[sender.host].process
        is_known = process is not None and process.executor.gateway.ssh.crosses(to.host)
        message = await self.stage.sender.send_with(sender, to, lifetime_s, "queue", to=(to.gid,))
        if message and is_known:
            self._sent.append(message)

    async def recover(self):
        await self.world.run_until(self.world.history.healed_at + 2 * HEALING_S)

    async def check_settled(self):
        hosts = [host for host in self.world.hosts if host.process and host.process.executor.gateway.link.is_open]
        return [
            f"link: {host.name} still reports that {outage.text}"
            for host in hosts
            for other in hosts
            if other.name not in {name for name, _ in host.fleet.revoked}
            and (outage := host.process.executor.gateway.ssh.outage(other.name, host.clock.now().wall))
        ]

    def check_expired(self):
        self.world.faults.fault_counts["waited-for-a-link"] += sum(map(self.touches, self._sent))
        return [
            f"link: {message.name} did not wait ({message.send_reason})"
            for message in self._sent
            if message.send_state in ("failed", "refused")
            and message.send_reason in ("broker-unreachable", "host-silent")
        ]

    def touches(self, message):
        return message.send_state == "queued" and any(message is one for one in self._sent)
