"""Hosts in separate fleets whose leads share only a coordinator's vhost and fleet file."""

from collections.abc import Iterable

import msgspec

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.envelopes import GatewayIdentity, gateway_of, human_of, message
from fleettrio.core.model.rows import Entity
from fleettrio.core.model.settings import CoordinatorSettings
from fleettrio.core.model.topology import ControlQueue, LeadQueue, QueueOwner, lead_key
from fleettrio.ids import FleetId, Gid, HostId, MsgId, Tag, WallMs
from fleettrio.wire.envelope import Envelope, Kind, encode_envelope
from fleettrio.wire.fleet import DEFAULT_GRANTS, Fleet, FleetHost, HostKey
from fleettrio.wire.gids import GATEWAY_SALT, derive_gid
from fleettrio.wire.headers import RawHeaders
from fleettrio.wire.signing import Duplicate, Parsed, Refusal, Signer, Verifier, parse_delivery
from tests.support.core.builders import TRACE, Clock, Host, agent, fleet_of, salt_of, seed_of

LEADS = FleetId("leads")


def leads_fleet(
    coord_ids: dict[str, str], *, revoked: Iterable[str] = (), rev: int = 1, reporters: Iterable[str] | None = None
) -> Fleet:
    """Build the coordinator's fleet from a mapping of host to coordId. A host without a lead has an empty id.

    Every host has every grant, except that `reporters`, if given, lists the only hosts with `report`.
    """
    hosts = {
        HostId(name): FleetHost(
            HostId(name),
            (HostKey(HostId(name), 1, Signer(LEADS, HostId(name), 1, seed_of(name)).public_key),),
            DEFAULT_GRANTS
            | {"stop", "pause", "spawn:any"}
            | ({"report"} if reporters is None or name in reporters else frozenset()),
            coord_id=coord_id,
        )
        for name, coord_id in coord_ids.items()
    }
    return Fleet(LEADS, rev, WallMs(0), hosts, frozenset((HostId(name), 1) for name in revoked), bytes(32))


class Lead(Host):
    """A host whose agent `lead` exchanges messages with other leads."""

    def __init__(
        self, name: str, clock: Clock, leads: Fleet, entities: Iterable[Entity] = (), **options: object
    ) -> None:
        self._leads_fleet = leads
        self.leads_signer = Signer(LEADS, HostId(name), 1, seed_of(name))
        self.leads_verifier = Verifier(leads)
        super().__init__(name, clock, fleet_of((name,)), tuple(entities), **options)  # type: ignore[arg-type]

    def start(self) -> list[do.Action]:
        host = self.name
        me = GatewayIdentity(host, LEADS, gateway_of(LEADS, host), human_of(LEADS, host), 1)
        coord_id = self._leads_fleet.coord_id(host) or "nobody"
        self.coordinator = CoordinatorSettings(me=me, coord_id=coord_id, lead="lead", fleet=self._leads_fleet)
        self.coordinator_out: list[do.Publish] = []
        return super().start()

    @property
    def coord_id(self) -> str:
        return self.gateway.leads.coord_id

    @property
    def mailbox(self) -> LeadQueue:
        return LeadQueue(self.gid("lead"), coord_id=self.coord_id)

    def run_at_coordinator(self, event: ev.Event) -> list[do.Action]:
        """Process an event from the coordinator's broker session."""
        return self.run(ev.FromCoordinator(event))

    def open_coordinator(self) -> list[do.Action]:
        return self.run_at_coordinator(ev.SessionOpened(1))

    def coord(self, coord_id: str, body: bytes = b"we take src/ui", sender: str = "lead", **fields: object) -> MsgId:
        request = ask.CoordRequested(
            call=self.call(),
            sender=self.gid(sender),
            coord_id=coord_id,
            body=body,
            msg_id=self.new_id(),
            trace_id=TRACE,
        )
        self.last = self.run(msgspec.structs.replace(request, **fields))
        return request.msg_id

    def pop_coordinator_publishes(self) -> list[do.Publish]:
        out, self.coordinator_out = self.coordinator_out, []
        return out

    def publish_to_coordinator(self, publish: do.Publish, verdict: str = "confirmed") -> Parsed:
        """Write a publish to the coordinator's broker, report its result and return it signed."""
        for row in publish.sent:
            self._record(do.RecordSent(row))
        if publish.key_record:
            self._record(publish.key_record)
        self.run_at_coordinator(ev.PublishWritten((publish.id,)))
        if verdict:
            self.run_at_coordinator(ev.PublishSettled(publish.id, verdict, ""))
        envelope = publish.envelope
        if not envelope.msg_id:
            envelope = msgspec.structs.replace(envelope, msg_id=self.new_id())
        return self.sign_for_coordinator(envelope, publish.body, publish.sent[0].header if publish.sent else None)

    def sign_for_coordinator(self, envelope: Envelope, body: bytes, header: bytes | None = None) -> Parsed:
        header = header or encode_envelope(envelope)
        ((sig, proof),) = self.leads_signer.sign([(header, body)])
        parsed = parse_delivery(RawHeaders(fleet=header, sig=sig, proof=proof or None), body, body_limit=2**18)
        assert isinstance(parsed, Parsed)
        return parsed

    def receive_from_coordinator(self, parsed: Parsed, owner: QueueOwner | None = None) -> list[do.Action]:
        """Process one delivery from this host's queue in the coordinator's vhost."""
        owner = owner or (ControlQueue(self.name) if parsed.envelope.to == self.name else self.mailbox)
        known = None
        if isinstance(owner, LeadQueue):
            known = self.ledger.get((parsed.envelope.msg_id, owner.gid))
        tag = Tag(1, 1, next(self._tags))
        leaf = known.leaf if known else None
        (verified,) = self.leads_verifier.judge([parsed], [owner], [leaf], self.clock.now.wall)
        if isinstance(verified, Duplicate):
            return self.run_at_coordinator(ev.DuplicateArrived(tag))
        if isinstance(verified, Refusal):
            return self.run_at_coordinator(ev.RefusedArrival(tag, owner, verified))
        return self.run_at_coordinator(ev.Arrived(tag, owner, verified, known))

    def trust_leads(self, leads: Fleet) -> list[do.Action]:
        self.leads_verifier.set_fleet(leads)
        return self.run_at_coordinator(ev.TrustChanged(leads))

    def signed_message(self, kind: Kind, to: str, body: bytes = b"by hand", **fields: object) -> Parsed:
        """Build an arbitrary message from this host, signed for the coordinator's fleet."""
        lead = Entity(gid=derive_gid(LEADS, self.name, salt_of("lead")), name="lead", salt=salt_of("lead"))
        if kind not in (Kind.COORD, Kind.SEND, Kind.ASK, Kind.BROADCAST):
            lead = Entity(gid=gateway_of(LEADS, self.name), name="_gateway", salt=GATEWAY_SALT)
        me = GatewayIdentity(self.name, LEADS, gateway_of(LEADS, self.name), human_of(LEADS, self.name), 1)
        fields.setdefault("depth", 0)
        envelope = message(
            me,
            kind,
            lead,
            to,
            msg_id=self.new_id(),
            trace_id=TRACE,
            expires_in_ms=300_000,
            now=self.clock.now,
            **fields,
        )
        return self.sign_for_coordinator(envelope, body)


def mailbox_gid(host: str) -> Gid:
    """Return the gid under which other hosts store the lead of `host`."""
    return gateway_of(LEADS, HostId(host))


def route_between(sender: Lead, recipient: Lead) -> list[do.Action]:
    """Confirm and deliver the sender's pending coordinator publishes, and return the recipient's actions."""
    actions: list[do.Action] = []
    for publish in sender.pop_coordinator_publishes():
        parsed = sender.publish_to_coordinator(publish)
        assert parsed.envelope.to in (recipient.name, lead_key(recipient.coord_id))
        actions += recipient.receive_from_coordinator(parsed)
    return actions


def two_leads(*, takes: str = "pull", third: str = "") -> tuple[Lead, Lead, Lead]:
    """Return alpha (lead-a, pull), beta (lead-b, with the given delivery mode) and gamma (coordId `third`, if any)."""
    clock = Clock()
    fleet = leads_fleet({"alpha": "lead-a", "beta": "lead-b", "gamma": third})
    puller = {"takes": "pull", "transport": "pull"}
    beta = puller if takes == "pull" else {}
    hosts = (
        Lead("alpha", clock, fleet, [agent("lead", "alpha", **puller), agent("worker", "alpha")]),
        Lead(
            "beta",
            clock,
            fleet,
            [agent("lead", "beta", **beta), agent("worker", "beta")],
        ),
        Lead("gamma", clock, fleet, [agent("lead", "gamma", **puller)]),
    )
    for host in hosts:
        host.open_coordinator()
    return hosts
