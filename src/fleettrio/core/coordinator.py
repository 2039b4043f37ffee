"""Exchange COORD messages with the leads of other fleets.

A lead is the agent that represents a fleet. Text for users calls it the fleet's contact. Leads share a coordinator: a
broker vhost with its own fleet file. The gateway therefore takes part in two trust domains, or realms: its own fleet's
and the coordinator's.

Invariants:
1. COORD messages belong to the coordinator's realm, and all other messages to the fleet's. Each realm has its own link,
   identity, trust, receipts and refusals, and never refers to the other's rows. The same host name may denote a
   different machine in each.
2. The coordinator's vhost may deliver only COORD messages for the lead, and receipts for COORD messages sent from here.
   Any other kind gets an ordinary refusal in that realm: leads share findings but cannot control each other.
3. The coordinator's fleet file pairs each coordId with a host. A COORD from an unpaired host is refused. A receipt
   counts only if it comes from the recipient's host, or if it is a FAILED from a host with the `report` grant in that
   file (`core.receipts.dead_letters`).
4. A COORD is delivered like any other message (`core.inbound.inbox`): when the lead's state allows, and at most once.
   Both sides store the remote lead under the gid of its gateway, because a host has only one lead and agent gids do not
   cross fleets.
"""

import difflib
from collections.abc import Sequence

import msgspec

from fleettrio.core.fleet.encryption import check_can_decrypt
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.deduplication import is_duplicate
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.trust import revoked_hosts
from fleettrio.core.model.actions import Ack, Action, AppendJournal, AtCoordinator, Fail, OpenInbox, PauseInbox, Reject
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.envelopes import gateway_of, message, sent_row
from fleettrio.core.model.events import (
    Arrived,
    DuplicateArrived,
    FromCoordinator,
    InboxBound,
    InboxFailed,
    Leaving,
    LinkActive,
    LinkBlocked,
    LinkUnblocked,
    PublishNotWritten,
    PublishSettled,
    PublishWritten,
    RefusedArrival,
    SessionClosed,
    SessionOpened,
    TrustChanged,
)
from fleettrio.core.model.handlers import Handlers, Refused, TimerHandlers
from fleettrio.core.model.requests import CancelRequested, CoordRequested, ReplyRequested
from fleettrio.core.model.rows import Entity, InboxRow, SentRow
from fleettrio.core.model.settings import Settings
from fleettrio.core.model.topology import ControlQueue, LeadQueue, lead_key
from fleettrio.core.outbound.send import Sender
from fleettrio.core.receipts.confirms import ConfirmHandler
from fleettrio.core.receipts.dead_letters import DeadLetterReporter
from fleettrio.core.receipts.incoming import REPORT, decode_receipts, receipt_source
from fleettrio.core.receipts.refusals import Refusals
from fleettrio.core.state.ledger import Ledger
from fleettrio.core.state.loader import RowLoader
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.receipt_queue import ReceiptQueue
from fleettrio.errors import FAILED, USAGE, MalformedEnvelope
from fleettrio.ids import Gid, HostId, Now, Tag
from fleettrio.wire.envelope import Kind, default_lifetime_ms, encode_envelope, longest_lifetime_ms
from fleettrio.wire.fleet import Fleet
from fleettrio.wire.gids import derive_gid
from fleettrio.wire.signing import Refusal, VerifiedEnvelope

_INACTIVE_STATES = ("starting", "stopping", "gone")
"""States of the lead in which its mailbox is not consumed."""

_RECEIPT_KINDS = (Kind.INJECTED, Kind.FAILED, Kind.OUTCOME)


class LeadDirectory:
    """The local lead, and the remote leads listed in the coordinator's fleet file."""

    def __init__(self, settings: Settings, roster: Roster) -> None:
        config = settings.coordinator
        self.is_configured = config is not None
        self.me = config.me if config else settings.me
        self.fleet = config.fleet if config else settings.fleet
        self.coord_id = config.coord_id if config else ""
        self.lead_name = config.lead if config else ""
        self.unavailable_reason = settings.coordinator_error or "this host's configuration has no [coordinator] section"
        self._roster = roster

    def set_fleet(self, fleet: Fleet) -> list[HostId]:
        """Replace the coordinator's fleet file and return the hosts that are no longer trusted."""
        before, self.fleet = self.fleet, fleet
        return revoked_hosts(before, fleet)

    def lead(self) -> Entity | None:
        """Return the local lead, or None if it is missing, starting, stopping or gone."""
        entity = self._roster.by_name(self.lead_name) if self.is_configured else None
        return None if entity is None or entity.status in _INACTIVE_STATES else entity

    def local_gid(self, gid: Gid) -> Gid:
        """Map a recipient gid in the coordinator's realm to the gid under which its messages are stored locally.

        Remote leads address this gateway's gid, but the rows belong to the local lead.
        """
        lead = self.lead()
        return lead.gid if lead is not None and gid == self.me.gid else gid

    def correspondent(self, row: InboxRow | SentRow) -> str:
        """Return the display address of a message's other party, which is an agent of this fleet or a remote lead."""
        if isinstance(row, SentRow) and row.is_unassigned:
            target = self._roster.scheduled_for(row)
            return f"{target.name}@{target.host}" if target else row.pool or row.to
        host, gid = (row.from_host, row.sender) if isinstance(row, InboxRow) else (row.to_host, row.gid)
        return self.address(host) if row.kind == Kind.COORD else self._roster.address(gid, host)

    def address(self, host: HostId) -> str:
        """Return the display address of the lead on a host in the coordinator's realm."""
        coord_id = self.fleet.coord_id(host) if self.is_configured else ""
        return lead_key(coord_id) if coord_id else f"a contact at {host}"

    @property
    def problem(self) -> tuple[str, str] | None:
        """A configuration problem and the hint for fixing it, or None. Connectivity is not checked."""
        paired = self.fleet.coord_id(self.me.host)
        if not self.is_configured:
            return None
        if paired != self.coord_id:
            contact = f"contact on {self.me.host}"
            pairing = f"calls the {contact} {paired!r}" if paired else f"has no {contact}"
            text = f"the coordinator's fleet file {pairing}, but the local coordId is {self.coord_id!r}"
            return text, f"ask the owner of that fleet file to run: fleettrio host add LINE --coord-id {self.coord_id}"
        if self.lead() is None:
            text = f"no local agent is named {self.lead_name!r}, so messages from other contacts wait at the broker"
            return text, f"fleettrio attach --name {self.lead_name}, or correct coordinator.lead in fleettrio.toml"
        return None

    def other_leads(self) -> list[str]:
        """Return the coordIds of the remote leads."""
        trusted = (h for h in self.fleet.hosts.values() if self.fleet.trusts(h.host))
        return sorted(h.coord_id for h in trusted if h.coord_id and h.coord_id != self.coord_id)

    def reporters(self) -> list[str]:
        """Return the coordIds of the leads, including the local one, whose hosts may report dead letters."""
        hosts = self.fleet.hosts.values()
        return sorted(h.coord_id for h in hosts if h.coord_id and REPORT in self.fleet.grants(h.host))

    def _other_leads_hint(self) -> str:
        return f"the other contacts are: {', '.join(self.other_leads()) or 'none yet'}"

    def unknown_lead(self, event: CoordRequested) -> Fail:
        suggestions = difflib.get_close_matches(event.coord_id, self.other_leads(), n=3)
        text = f"the coordinator's fleet file has no contact {event.coord_id!r}"
        hint = f"did you mean {' or '.join(suggestions)}?" if suggestions else self._other_leads_hint()
        return Fail(event.call, FAILED, "no-such-recipient", text, hint)


class Mailbox:
    """The consumer of the lead's queue at the coordinator's broker.

    The queue is consumed while the lead is present and its inbox is not full; otherwise messages stay at the broker.
    Each broker session starts without a consumer, and the consumer ends with the session.
    """

    def __init__(self, leads: LeadDirectory, link: BrokerLink, ledger: Ledger, roster: Roster) -> None:
        self.state = ""
        """`open` or an error code, for the current session. Empty if the queue is not being consumed."""
        self._leads = leads
        self._link = link
        self._ledger = ledger
        self._roster = roster
        self._consumed: Gid | None = None
        self._synced_rev = -1

    def session_opened(self) -> None:
        self.state, self._consumed, self._synced_rev = "", None, -1

    def session_closed(self) -> None:
        self.state, self._consumed = "", None

    def bound(self, _: InboxBound, now: Now) -> list[Action]:
        """Record that the broker has accepted the consumer."""
        self.state = "open"
        return []

    def failed(self, event: InboxFailed, now: Now) -> list[Action]:
        self.state = event.error
        return []

    def sync(self) -> list[Action]:
        """Start or stop consuming the mailbox to match the lead's current state."""
        if not self._link.is_open or self._synced_rev == self._roster.rev:
            return []
        self._synced_rev = self._roster.rev
        lead = self._leads.lead()
        wanted = lead.gid if lead is not None and not self._ledger.is_paused(lead.gid) else None
        if wanted == self._consumed:
            return []
        before, self._consumed, self.state = self._consumed, wanted, ""
        actions: list[Action] = [AtCoordinator(PauseInbox(before))] if before else []
        if wanted:
            actions.append(AtCoordinator(OpenInbox(LeadQueue(wanted, coord_id=self._leads.coord_id))))
        return actions


class Coordination:
    """Sends and receives messages in the coordinator's realm.

    This component always exists. If no coordinator is configured, its link is standalone and receives nothing.
    """

    def __init__(
        self,
        leads: LeadDirectory,
        link: BrokerLink,
        links: Links,
        receipts: ReceiptQueue,
        confirms: ConfirmHandler,
        refusals: Refusals,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        loader: RowLoader,
        outbound: Sender,
        calls: CallRegistry,
    ) -> None:
        self._leads = leads
        self.link = link
        self._links = links
        if leads.is_configured:
            links.set_fleet(leads.fleet, leads.me.host, is_coordinator=True)
        self._inbox = inbox
        self._ledger: Ledger = inbox.ledger
        self._outbox = outbox
        self._loader = loader
        self._outbound = outbound
        self._calls = calls
        self.mailbox = Mailbox(leads, self.link, self._ledger, roster)
        self.confirms = confirms
        self.refusals = refusals
        self.receipts = receipts
        self.handlers: Handlers = {CoordRequested: self._send, FromCoordinator: self._from_coordinator}
        self.timer_handlers: TimerHandlers = {
            **refusals.timer_handlers,
            "coordinator-link": lambda _, now: self.confirms.on_timeout(now),
            self.receipts.timer: lambda name, now: self.receipts.retry(HostId(name[0]), now),
        }
        self._session_handlers: Handlers = {
            Arrived: self._arrived,
            DuplicateArrived: lambda event, _: [AtCoordinator(Ack(event.tag))],
            RefusedArrival: lambda event, now: self._refuse(event.tag, event.refusal, now),
            PublishWritten: self.confirms.on_written,
            PublishNotWritten: self.confirms.on_not_written,
            PublishSettled: self.confirms.on_settled,
            SessionOpened: self._opened,
            Leaving: self._leaving,
            SessionClosed: self._closed,
            LinkBlocked: self.link.blocked,
            LinkUnblocked: self._unblocked,
            LinkActive: self.link.on_activity,
            InboxBound: self.mailbox.bound,
            InboxFailed: self.mailbox.failed,
            TrustChanged: self._trust_changed,
            **DeadLetterReporter(self._leads.me, self.link).handlers,
        }

    def _from_coordinator(self, event: FromCoordinator, now: Now) -> list[Action]:
        """Dispatch an event from the coordinator's broker session, ignoring events that do not apply to this realm."""
        handler = self._session_handlers.get(type(event.event))
        return handler(event.event, now) if handler else []

    # --- requests from the lead

    def _send(self, event: CoordRequested, now: Now) -> list[Action]:
        to = lead_key(event.coord_id)
        if (replayed := self._outbound.keys.replay_by_address(event, to)) is not None:
            return replayed
        lead, host = self._leads.lead(), self._leads.fleet.host_of_lead(event.coord_id)
        if refused := self._validate(event, lead):
            return [refused]
        if lead is None or host is None:
            return [self._leads.unknown_lead(event)]
        step = self._outbound.next_hop(lead)
        envelope = message(
            self._leads.me,
            Kind.COORD,
            msgspec.structs.replace(lead, gid=derive_gid(self._leads.me.fleet_id, self._leads.me.host, lead.salt)),
            to,
            msg_id=event.msg_id,
            trace_id=step.trace_id or event.trace_id,
            expires_in_ms=event.expires_in_ms or default_lifetime_ms(Kind.COORD),
            now=now,
            depth=step.depth,
        )
        mailbox = gateway_of(self._leads.me.fleet_id, host)
        envelope = self._inbox.loop_guard.stamp(envelope, host, event.body, now, (lead.gid, mailbox))
        row = sent_row(envelope, encode_envelope(envelope), event.body, mailbox, host)
        row = msgspec.structs.replace(row, sender=lead.gid)  # local rows use the lead's local gid
        key = row.key
        keyed = self._outbound.keys.register(event.key, event.sender, {key: row})
        row, actions = self._outbound.router.publish(row, envelope, event.body, keyed, now)
        if keyed and not self._outbox.rows.get(key):
            actions.insert(0, keyed)  # the send failed immediately, but the idempotency key still refers to it
        self._calls.add_send(SendCall(event.call, {key: self._outbox.latest(row)}))
        return actions

    def _validate(self, event: CoordRequested, lead: Entity | None) -> Fail | None:
        """Return an error if the request is invalid or the caller may not send to other leads."""
        if not self._leads.is_configured:
            hint = "check the [coordinator] section with `fleettrio config show`"
            return Fail(event.call, USAGE, "no-coordinator", self._leads.unavailable_reason, hint)
        if lead is None or event.sender != lead.gid:
            text = f"only the contact of this host ({self._leads.lead_name!r}) can send to other contacts"
            return Fail(
                event.call, FAILED, "not-the-lead", text, "the contact is set by coordinator.lead in fleettrio.toml"
            )
        if event.coord_id == self._leads.coord_id:
            text = f"cannot send to {event.coord_id!r}: it is this contact's own coordId"
            return Fail(event.call, USAGE, "own-coord-id", text, self._leads._other_leads_hint())
        max_ms = longest_lifetime_ms(Kind.COORD)
        if event.expires_in_ms is not None and not 0 < event.expires_in_ms <= max_ms:
            text = f"a message to another contact must expire within {max_ms // 1000} s"
            return Fail(
                event.call, USAGE, "lifetime", text, "use a shorter --expires", tool_hint="use a shorter expires_s"
            )
        return self._outbound.recipients.check_body(event.call, event.body)

    def reject_reply(self, event: ReplyRequested) -> Fail:
        """Reject a reply to a COORD, whose sender never waits for one."""
        name = self._leads.correspondent(event.original).removeprefix(lead_key(""))
        text = "cannot reply to a message from another contact; send a new message instead"
        hint, tool_hint = f"fleettrio send --coord {name} 'text'", f"fleet_send with coord {name}"
        return Fail(event.call, USAGE, "not-repliable", text, hint, tool_hint=tool_hint)

    def reject_cancel(self, event: CancelRequested) -> Fail:
        text = "cannot recall a message to another contact: the coordinator's broker does not carry recall requests"
        return Fail(event.call, USAGE, "not-recallable", text, "send the other contact a correction")

    # --- incoming messages

    def _arrived(self, event: Arrived, now: Now) -> list[Action]:
        self.link.record_activity(now.mono)
        try:
            check_can_decrypt(event)
            return self._route(event, now)
        except MalformedEnvelope as error:
            reason, detail = "malformed", str(error)
        except Refused as refused:
            reason, detail = refused.reason, refused.detail
        return self._refuse(event.tag, event.message.refusal(reason, detail), now)

    def _route(self, event: Arrived, now: Now) -> list[Action]:
        if isinstance(event.owner, LeadQueue):
            return [*self._accept(event.owner, event.message, now), AtCoordinator(Ack(event.tag))]
        if (kind := event.message.envelope.kind) not in _RECEIPT_KINDS:
            raise Refused("unknown-kind", f"{kind} is not accepted through the coordinator's broker")
        return self._on_receipts(event.tag, event.message, now)

    def _accept(self, owner: LeadQueue, verified: VerifiedEnvelope, now: Now) -> list[Action]:
        envelope = verified.envelope
        if envelope.kind != Kind.COORD:
            raise Refused("unknown-kind", f"a contact's mailbox accepts only COORD, not {envelope.kind}")
        if not self._leads.fleet.coord_id(envelope.host):
            raise Refused("not-authorised", f"{envelope.host} has no contact in the coordinator's fleet file")
        if envelope.claim is not None or envelope.causal is not None:
            raise Refused("not-authorised", "a COORD message must not carry a claim or a worktree snapshot")
        lead = self._leads.lead()
        if lead is None or lead.gid != owner.gid:
            raise Refused("recipient-gone", "the contact is no longer attached")
        known = self._ledger.get((envelope.msg_id, owner.gid))
        if known is not None and is_duplicate(verified, known.leaf):
            return []
        sender = gateway_of(self._leads.me.fleet_id, envelope.host)
        return self._inbox.intake.receive(verified, owner.gid, now, sender=sender)

    def _on_receipts(self, tag: Tag, verified: VerifiedEnvelope, now: Now) -> list[Action]:
        """Record receipts for COORD messages sent from here, then acknowledge them. Invariant 3 decides which count."""
        receipts, host, grants = (
            decode_receipts(verified),
            verified.envelope.host,
            self._leads.fleet.grants(verified.envelope.host),
        )

        def on_loaded(_: Sequence[InboxRow | None], rows: Sequence[SentRow | None], now: Now) -> list[Action]:
            actions: list[Action] = []
            is_party = False
            for receipt, loaded in zip(receipts, rows, strict=True):
                row = self._outbox.get(receipt.key) or loaded
                is_ours = row is not None and row.kind == Kind.COORD and row.has_leaf(receipt.leaf)
                source = receipt_source(receipt, row, verified.envelope, grants) if row and is_ours else None
                if row is None or not source:
                    trace_id, state = verified.envelope.trace_id, receipt.state[:64]
                    actions.append(
                        AppendJournal("not-party", receipt.msg_id, receipt.gid, trace_id, host, state, receipt.reason)
                    )
                    continue
                is_party = True
                actions += self._outbox.apply_receipt(row, receipt, source, now)
            return [*actions, AtCoordinator(Ack(tag) if is_party else Reject(tag))]

        return self._loader.look_up((), [w.key for w in receipts], on_loaded, now)

    def _refuse(self, tag: Tag, refusal: Refusal, now: Now) -> list[Action]:
        """Report and count a refusal under the gateway's gid, which identifies the mailbox in this realm."""
        self.link.record_activity(now.mono)
        refused = self.refusals.refuse(tag, ControlQueue(self._leads.me.host), refusal, now)
        return [AtCoordinator(action) if isinstance(action, Ack | Reject) else action for action in refused]

    # --- broker session

    def _opened(self, _: SessionOpened, now: Now) -> list[Action]:
        self.link.opened(now)
        self.mailbox.session_opened()
        return [*self.receipts.session_opened(now), *self.confirms.interrupted.session_opened(now)]

    def _leaving(self, _: Leaving, now: Now) -> list[Action]:
        self.confirms.interrupted.leaving()
        return []

    def _closed(self, event: SessionClosed, now: Now) -> list[Action]:
        self.mailbox.session_closed()
        return self.confirms.session_closed(event, now)

    def _unblocked(self, _: LinkUnblocked, now: Now) -> list[Action]:
        self.link.unblocked()
        return []

    def start(self, now: Now) -> list[Action]:
        """Apply the revocations that were installed while the daemon was stopped or its store failed."""
        return self._revoke(sorted(self._leads.fleet.revoked_hosts()), now) if self._leads.is_configured else []

    def _trust_changed(self, event: TrustChanged, now: Now) -> list[Action]:
        gone = self._leads.set_fleet(event.fleet)
        self._links.set_fleet(event.fleet, self._leads.me.host, is_coordinator=True)
        return self._revoke(gone, now)

    def _revoke(self, hosts: list[HostId], now: Now) -> list[Action]:
        return [action for host in hosts for action in self._inbox.revoke(host, now, is_coordinator=True)]


class CoordinatorReceiptQueue(ReceiptQueue):
    """Sends receipts to other leads through the coordinator's vhost. Their senders are never local."""

    timer = "coordinator-notice"

    def as_sent(self, row: InboxRow) -> InboxRow:
        return msgspec.structs.replace(row, gid=self._me.gid)
