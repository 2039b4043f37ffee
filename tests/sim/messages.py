"""The features of the main preset: plain messages with questions and claims, leads, and a forger."""

from fleettrio.core.model.envelopes import GatewayIdentity, human_of
from fleettrio.core.model.settings import CoordinatorSettings
from fleettrio.core.model.topology import lead_key
from fleettrio.ids import HostId
from tests.sim.claimant import Claimant
from tests.sim.feature import Feature
from tests.sim.forger import ROGUE_HOST, Forger, Inbox
from tests.sim.host import Host
from tests.support.core.builders import FLEET, seed_of
from tests.support.core.leads import LEADS, leads_fleet, mailbox_gid

REQUIRED_SHARE = 0.25
"""The fraction of hosts that require encryption."""


class Messages(Feature):
    """Sends, broadcasts, questions and claims."""

    name = "messages"

    def schedule(self):
        stage, rng = self.stage, self.world.rng
        for _ in range(rng.randint(12, 30)):
            stage.at_random(stage.sender.send_random)
        for _ in range(rng.randint(1, 6)):
            stage.at_random(self.world.ask_question)
        self.claimant = Claimant(self.world, self.world.hosts)
        self.claimant.schedule(stage.busy_s)

    async def check_settled(self):
        return self.claimant.violations()

    def check_expired(self):
        return self.claimant.unlapsed()


class Leads(Feature):
    """Each host has a lead, either a pull or a push agent, that reaches the others through the coordinator's broker."""

    name, is_route = "leads", True
    conflicts = ("key changes",)  # nothing signs revisions of the coordinator's fleet file

    def __init__(self, stage):
        super().__init__(stage)
        self._fleet = leads_fleet({ROGUE_HOST: "", **{name: f"lead-{name}" for name in stage.names}}, reporters=())

    def host_part(self, name):
        me = GatewayIdentity(HostId(name), LEADS, mailbox_gid(name), human_of(LEADS, HostId(name)), key_gen=1)
        lead = self.world.leads_rng.choice(("lead", "w1"))
        return Host, {"coordinator": CoordinatorSettings(me=me, coord_id=f"lead-{name}", lead=lead, fleet=self._fleet)}

    def schedule(self):
        rng = self.world.leads_rng
        for _ in range(rng.randint(2, 8)):
            self.world.after(rng.uniform(0.0, self.stage.busy_s), self.stage.sender.coordinate)

    def touches(self, message):
        return message.kind == "COORD" and self.world.history.was_delivered(message)


class Forgery(Feature):
    """A member of the fleet with write access to the brokers forges and misroutes messages (`tests.sim.forger`)."""

    name = "forgery"
    conflicts = ("key changes", "relays")  # the forger knows one broker, and each host's first key

    def __init__(self, stage):
        super().__init__(stage)
        stage.grants[ROGUE_HOST] = set()
        self.world.wiretap.learn(seed_of(ROGUE_HOST))

    def prepare(self):
        world = self.world
        for host in world.hosts:
            host.requires_encryption = world.tampering_rng.random() < REQUIRED_SHARE
        inboxes = [Inbox(one.gid, one.gid, one.host, one.is_push) for host in world.hosts for one in host.parties]
        world.broker.forger = Forger(world, world.broker, FLEET, inboxes)
        leads = [host.coordinator for host in world.hosts if host.coordinator]
        mailboxes = [Inbox(lead_key(lead.coord_id), lead.me.gid, lead.me.host) for lead in leads]
        world.leads.forger = Forger(world, world.leads, LEADS, mailboxes)

    def touches(self, message):
        return any(message.msg_id in broker.forger.targets for broker in (self.world.broker, self.world.leads))
