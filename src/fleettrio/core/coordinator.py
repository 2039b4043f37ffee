"""Lead to lead: the second realm of this gateway, at a coordinator's broker and with a fleet file of its own.

Rules:
1. What has the kind COORD belongs to the coordinator's realm, everything else to the own fleet's. Each has its own
   link, identity, trust, notices and refusals; no row of one is spoken of in the other. Hosts of both may have the
   same name and be different machines.
2. From the coordinator's vhost come COORD, for the lead alone, and the words about COORD of our own. Any other kind is
   refused, and told there like any refusal: leads share findings, nobody orders anybody about.
3. Who a lead is, the coordinator's fleet file says: it pairs each coordId with a host. A COORD of a host that is paired
   with none is refused; a word counts only from the host that the COORD went to, and a FAILED from one that is granted
   `report` there (`deadletters`).
4. A COORD is delivered like any message (`inbox`): gated by the lead's state, at most once. In the rows of either side
   the other lead has the gid of its host's gateway: it has one lead, and gids of agents do not cross between fleets.

Who the leads are: the one here, the others by the coordinator's fleet file, and what all of them are called.

The mailbox of this host's lead, at the coordinator's broker: whether it is consumed.

Rules:
1. It is consumed while the lead is here and takes more; else what comes waits there.
2. A session begins without it, and ends it.
"""

from __future__ import annotations

import difflib
from collections.abc import Sequence

import msgspec

from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.deduplication import is_duplicate
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.trust import lost_trust
from fleettrio.core.model.actions import Ack, Action, AppendJournal, AtCoordinator, Fail, OpenInbox, PauseInbox, Reject
from fleettrio.core.model.calls import CallRegistry, SendCall
from fleettrio.core.model.envelopes import gateway_of, message, sent_row
from fleettrio.core.model.events import (
    Arrived,
    DuplicateArrived,
    FromCoordinator,
    InboxBound,
    InboxFailed,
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
from fleettrio.core.receipts.incoming import REPORT, party, words_of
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

__all__ = ("Coordination", "CoordinatorReceiptQueue", "LeadDirectory", "Mailbox")

_NOT_HERE = ("starting", "stopping", "gone")
"""States of the lead in which its mailbox is left alone."""

_WORDS = (Kind.INJECTED, Kind.FAILED, Kind.OUTCOME)


class LeadDirectory:
    def __init__(self, settings: Settings, roster: Roster) -> None:
        given = settings.coordinator
        self.is_there = given is not None
        self.me = given.me if given else settings.me
        self.fleet = given.fleet if given else settings.fleet
        self.coord_id = given.coord_id if given else ""
        self.lead_name = given.lead if given else ""
        self.why_not = settings.no_coordinator or "this host's configuration has no [coordinator]"
        self._roster = roster

    def set_fleet(self, fleet: Fleet) -> list[HostId]:
        """Replace the coordinator's fleet file and return the hosts that are no longer trusted."""
        before, self.fleet = self.fleet, fleet
        return lost_trust(before, fleet)

    def lead(self) -> Entity | None:
        """The agent here that is the lead, whatever it does."""
        entity = self._roster.by_name(self.lead_name) if self.is_there else None
        return None if entity is None or entity.status in _NOT_HERE else entity

    def kept_as(self, gid: Gid) -> Gid:
        """By which gid the rows of what was sent to `gid` there are kept here: the mailbox is the lead's."""
        lead = self.lead()
        return lead.gid if lead is not None and gid == self.me.gid else gid

    def correspondent(self, row: InboxRow | SentRow) -> str:
        """Who is at the other end of any message, for showing: an agent of the fleet, or another lead."""
        host, gid = (row.from_host, row.sender) if isinstance(row, InboxRow) else (row.to_host, row.gid)
        return self.address(host) if row.kind == Kind.COORD else self._roster.address(gid, host)

    def address(self, host: HostId) -> str:
        """The lead on a host of the coordinator's fleet, for showing."""
        coord_id = self.fleet.coord_id(host) if self.is_there else ""
        return lead_key(coord_id) if coord_id else f"a lead at {host}"

    @property
    def problem(self) -> tuple[str, str] | None:
        """What a person must mend, and how. Links are not looked at."""
        paired = self.fleet.coord_id(self.me.host)
        if not self.is_there:
            return None
        if paired != self.coord_id:
            says = f"calls the lead on {self.me.host} {paired!r}" if paired else f"has no lead on {self.me.host}"
            text = f"the coordinator's fleet file {says}; here it is {self.coord_id!r}"
            return text, f"its owner pairs them: fleettrio host add LINE --coord-id {self.coord_id}"
        if self.lead() is None:
            text = f"no agent here is called {self.lead_name!r}, so what other leads send waits at their broker"
            return text, f"fleettrio attach --name {self.lead_name}, or correct coordinator.lead in fleettrio.toml"
        return None

    def others(self) -> list[str]:
        """The coordIds of the other leads."""
        return sorted(h.coord_id for h in self.fleet.hosts.values() if h.coord_id and h.coord_id != self.coord_id)

    def reporters(self) -> list[str]:
        """The coordIds of the leads, the one here among them, whose hosts may tell what died in a mailbox."""
        hosts = self.fleet.hosts.values()
        return sorted(h.coord_id for h in hosts if h.coord_id and REPORT in self.fleet.grants(h.host))

    def others_in_words(self) -> str:
        return f"the other leads are: {', '.join(self.others()) or 'none yet'}"

    def unknown_lead(self, event: CoordRequested) -> Fail:
        near = difflib.get_close_matches(event.coord_id, self.others(), n=3)
        text = f"the coordinator's fleet file knows no lead {event.coord_id!r}"
        hint = f"did you mean {' or '.join(near)}?" if near else self.others_in_words()
        return Fail(event.call, FAILED, "no-such-recipient", text, hint)


class Mailbox:
    def __init__(self, leads: LeadDirectory, link: BrokerLink, ledger: Ledger, roster: Roster) -> None:
        self.state = ""
        """How it is in this session: `open`, or its trouble; empty: not consumed."""
        self._leads = leads
        self._link = link
        self._ledger = ledger
        self._roster = roster
        self._consumed: Gid | None = None
        self._followed = -1

    def session_opened(self) -> None:
        self.state, self._consumed, self._followed = "", None, -1

    def session_closed(self) -> None:
        self.state, self._consumed = "", None

    def bound(self, _: InboxBound, now: Now) -> list[Action]:
        """The broker has its consumer."""
        self.state = "open"
        return []

    def troubled(self, event: InboxFailed, now: Now) -> list[Action]:
        self.state = event.trouble
        return []

    def follow(self) -> list[Action]:
        """Consume the mailbox or leave it alone, as the lead is now."""
        if not self._link.is_open or self._followed == self._roster.rev:
            return []
        self._followed = self._roster.rev
        lead = self._leads.lead()
        wanted = lead.gid if lead is not None and not self._ledger.is_full(lead.gid) else None
        if wanted == self._consumed:
            return []
        before, self._consumed, self.state = self._consumed, wanted, ""
        actions: list[Action] = [AtCoordinator(PauseInbox(before))] if before else []
        if wanted:
            actions.append(AtCoordinator(OpenInbox(LeadQueue(wanted, coord_id=self._leads.coord_id))))
        return actions


class Coordination:
    """Always there; without a coordinator its link is standalone, and nothing comes from there."""

    def __init__(
        self,
        leads: LeadDirectory,
        link: BrokerLink,
        receipts: ReceiptQueue,
        confirms: ConfirmHandler,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        loader: RowLoader,
        outbound: Sender,
        calls: CallRegistry,
    ) -> None:
        self._leads = leads
        self.link = link
        self._inbox = inbox
        self._ledger: Ledger = inbox.ledger
        self._outbox = outbox
        self._loader = loader
        self._outbound = outbound
        self._calls = calls
        self.mailbox = Mailbox(leads, self.link, self._ledger, roster)
        self.confirms = confirms
        self.refusals = Refusals(self._leads.me, self.link, None, None)
        self.receipts = receipts
        self.handlers: Handlers = {CoordRequested: self._send, FromCoordinator: self._from_coordinator}
        self.timer_handlers: TimerHandlers = {
            "coordinator-link": lambda _, now: self.confirms.late(now),
            self.receipts.timer: lambda name, now: self.receipts.retry(HostId(name[0]), now),
        }
        self._from_there: Handlers = {
            Arrived: self._arrived,
            DuplicateArrived: lambda event, _: [AtCoordinator(Ack(event.tag))],
            RefusedArrival: lambda event, now: self._refuse(event.tag, event.refusal, now),
            PublishWritten: self.confirms.handed,
            PublishNotWritten: self.confirms.not_handed,
            PublishSettled: self.confirms.verdict,
            SessionOpened: self._opened,
            SessionClosed: self._closed,
            LinkBlocked: self.link.blocked,
            LinkUnblocked: self._unblocked,
            LinkActive: self.link.handlers[LinkActive],
            InboxBound: self.mailbox.bound,
            InboxFailed: self.mailbox.troubled,
            TrustChanged: self._trust_changed,
            **DeadLetterReporter(self._leads.me, self.link).handlers,
        }

    def _from_coordinator(self, event: FromCoordinator, now: Now) -> list[Action]:
        """Something happened in the session at the coordinator's broker. What has no meaning there is passed over."""
        rule = self._from_there.get(type(event.event))
        return rule(event.event, now) if rule else []

    # --- what the lead asks

    def _send(self, event: CoordRequested, now: Now) -> list[Action]:
        to = lead_key(event.coord_id)
        if (again := self._outbound.keys.again_to(event, to)) is not None:
            return again
        lead, host = self._leads.lead(), self._leads.fleet.host_of_lead(event.coord_id)
        if refused := self._not_sent(event, lead):
            return [refused]
        if lead is None or host is None:
            return [self._leads.unknown_lead(event)]
        step = self._outbound.step(lead)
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
        header = encode_envelope(envelope)
        row = sent_row(envelope, header, event.body, gateway_of(self._leads.me.fleet_id, host), host)
        row = msgspec.structs.replace(row, sender=lead.gid)  # on this host it is known by its own gid
        key = row.key
        keyed = self._outbound.keys.keyed(event.key, event.sender, {key: row})
        row, actions = self._outbound.router.to_broker(row, envelope, event.body, keyed, now)
        if keyed and not self._outbox.rows.get(key):
            actions.insert(0, keyed)  # it failed at once: the key stands for it all the same
        self._calls.add_send(SendCall(event.call, {key: self._outbox.get(key) or row}))
        return actions

    def _not_sent(self, event: CoordRequested, lead: Entity | None) -> Fail | None:
        """Why this caller may not say this to any lead."""
        if not self._leads.is_there:
            return Fail(
                event.call, USAGE, "no-coordinator", self._leads.why_not, "`fleettrio config show`: [coordinator]"
            )
        if lead is None or event.sender != lead.gid:
            text = f"only the lead of this host ({self._leads.lead_name!r}) speaks to other leads"
            return Fail(event.call, FAILED, "not-the-lead", text, "coordinator.lead in the configuration names it")
        if event.coord_id == self._leads.coord_id:
            text = f"{event.coord_id!r} is the coordId of this very lead"
            return Fail(event.call, USAGE, "own-coord-id", text, self._leads.others_in_words())
        most = longest_lifetime_ms(Kind.COORD)
        if event.expires_in_ms is not None and not 0 < event.expires_in_ms <= most:
            text = f"coordination may live at most {most // 1000} s"
            return Fail(event.call, USAGE, "lifetime", text, "give a shorter --expires")
        return self._outbound.recipients.unfit(event.call, event.body)

    def no_reply(self, event: ReplyRequested) -> Fail:
        """A COORD has no reply: its sender's turn does not wait for one."""
        name = self._leads.correspondent(event.original).removeprefix(lead_key(""))
        text = "coordination is not replied to: leads send to each other"
        return Fail(event.call, USAGE, "not-repliable", text, f"fleettrio send --coord {name} 'text'")

    def no_cancel(self, event: CancelRequested) -> Fail:
        text = "coordination cannot be called back: nothing but coordination goes by the coordinator's broker"
        return Fail(event.call, USAGE, "not-recallable", text, "send the other lead what holds now")

    # --- what comes from there

    def _arrived(self, event: Arrived, now: Now) -> list[Action]:
        self.link.heard(now.mono)
        envelope = event.message.envelope
        try:
            if isinstance(event.owner, LeadQueue):
                return [*self._into_mailbox(event.owner, event.message, now), AtCoordinator(Ack(event.tag))]
            if envelope.kind in _WORDS:
                return self._words(event.tag, event.message, now)
            raise Refused("unknown-kind", f"{envelope.kind}: from a coordinator only coordination is taken")
        except MalformedEnvelope as error:
            reason, detail = "malformed", str(error)
        except Refused as refused:
            reason, detail = refused.reason, refused.detail
        refusal = Refusal(reason, detail, envelope, event.message.leaf, True, envelope.host, envelope.trace_id)
        return self._refuse(event.tag, refusal, now)

    def _into_mailbox(self, owner: LeadQueue, taken: VerifiedEnvelope, now: Now) -> list[Action]:
        envelope = taken.envelope
        if envelope.kind != Kind.COORD:
            raise Refused("unknown-kind", f"{envelope.kind}: a lead's mailbox takes coordination only")
        if not self._leads.fleet.coord_id(envelope.host):
            raise Refused("not-authorised", f"{envelope.host} has no lead in the coordinator's fleet file")
        if envelope.claim is not None or envelope.causal is not None:
            raise Refused("not-authorised", "coordination carries no claim and says nothing of a work tree")
        lead = self._leads.lead()
        if lead is None or lead.gid != owner.gid:
            raise Refused("recipient-gone", "the lead is not here any more")
        known = self._ledger.get((envelope.msg_id, owner.gid))
        if known is not None and is_duplicate(taken, known.leaf):
            return []
        sender = gateway_of(self._leads.me.fleet_id, envelope.host)
        return self._inbox.intake.arrive(taken, owner.gid, now, sender=sender)

    def _words(self, tag: Tag, notice: VerifiedEnvelope, now: Now) -> list[Action]:
        """What became of coordination of ours. Recorded first, acknowledged then; it counts by rule 3."""
        words, host, grants = words_of(notice), notice.envelope.host, self._leads.fleet.grants(notice.envelope.host)

        def then(_: Sequence[InboxRow | None], rows: Sequence[SentRow | None], now: Now) -> list[Action]:
            actions: list[Action] = []
            is_party = False
            for word, loaded in zip(words, rows, strict=True):
                row = self._outbox.get(word.key) or loaded
                is_ours = row is not None and row.kind == Kind.COORD and row.leaf == word.leaf
                said_by = party(word, row, notice.envelope, grants) if row and is_ours else ""
                if row is None or not said_by:
                    trace_id, state = notice.envelope.trace_id, word.state[:64]
                    actions.append(
                        AppendJournal("not-party", word.msg_id, word.gid, trace_id, host, state, word.reason)
                    )
                    continue
                is_party = True
                actions += self._outbox.word(row, word, said_by, now)
            return [*actions, AtCoordinator(Ack(tag) if is_party else Reject(tag))]

        return self._loader.look_up((), [w.key for w in words], then, now)

    def _refuse(self, tag: Tag, refusal: Refusal, now: Now) -> list[Action]:
        """Told and counted as any refusal; about the mailbox, whose gid is this gateway's there."""
        self.link.heard(now.mono)
        refused = self.refusals.refuse(tag, ControlQueue(self._leads.me.host), refusal, now)
        return [AtCoordinator(action) if isinstance(action, Ack | Reject) else action for action in refused]

    # --- its session

    def _opened(self, _: SessionOpened, now: Now) -> list[Action]:
        self.link.opened(now)
        self.mailbox.session_opened()
        return self.receipts.session_opened(now)

    def _closed(self, event: SessionClosed, now: Now) -> list[Action]:
        self.mailbox.session_closed()
        return self.confirms.session_closed(event, now)

    def _unblocked(self, _: LinkUnblocked, now: Now) -> list[Action]:
        self.link.unblocked()
        return []

    def _trust_changed(self, event: TrustChanged, now: Now) -> list[Action]:
        gone = self._leads.set_fleet(event.fleet)
        return [action for host in gone for action in self._inbox.revoke(host, now, is_coordinator=True)]


class CoordinatorReceiptQueue(ReceiptQueue):
    """What other leads are told of theirs, by the coordinator's vhost. No other lead lives on this host."""

    timer = "coordinator-notice"

    def as_sent(self, row: InboxRow) -> InboxRow:
        return msgspec.structs.replace(row, gid=self._me.gid)
