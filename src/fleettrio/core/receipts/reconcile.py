"""Reconcile delivery outcomes between hosts.

QUERY asks a host for the status of messages, RECALL asks it to cancel them, and OUTCOME answers both. A QUERY
can also ask for the replies to delivered requests (`core.receipts.follow`). Each is then resent instead of being
reported, unless it cannot arrive or none will come.

A RECALL that is unresolved after a minute is repeated with exponential backoff, because the request or its answer may
have hit a full queue and a session can last for weeks. A QUERY about an open question or answer is repeated too: after
a connection failure, it is the only way for the waiting caller to learn that the message was lost. So is a QUERY that
was answered `absent`, since the message may only have been waiting in the broker's queue, and one that was not answered
at all, since a host that has lost its store sends no receipt unasked.

A QUERY about a message that the broker has lost names the copy to block. Unlike a RECALL, that leaves room for a retry.

A receipt is sent only once. If this host refuses one, as it can during a key change, it queries that host later.

A RECALL to a bridged host is not repeated on a timer, because its answer may take days.

Both requests use the control lane and can overtake the message. A RECALL then leaves a marker that blocks it. A QUERY
could only be answered `absent`, so it omits messages that still await the broker's confirm.

The clock that dated a restore may have been up to `SKEW_MS` behind. A message from that long afterwards is delivered if
it arrives, but the lack of a record does not prove that it was not delivered before.
"""

import contextlib
from collections.abc import Callable, Sequence

import msgspec

from fleettrio.core.fleet.link import ForControl
from fleettrio.core.fleet.links import Links
from fleettrio.core.fleet.roster import Roster
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.rate_limit import RateLimiter
from fleettrio.core.inbound.tombstones import (
    RECALL_LIMIT,
    RECALL_RATE,
    is_recall_marker,
    is_replaceable,
    leaf_for,
    marker_for_host,
    recall_marker,
)
from fleettrio.core.model.actions import Action, AppendJournal, RecordInbox
from fleettrio.core.model.envelopes import GatewayIdentity, control
from fleettrio.core.model.handlers import TimerHandlers
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.outcome import is_given_up
from fleettrio.core.model.rows import Answer, InboxRow, InboxState, Key, SentRow
from fleettrio.core.model.timers import HostRetries, Timers
from fleettrio.core.receipts.hold_reports import HoldReports
from fleettrio.core.receipts.refusals import Refusals
from fleettrio.core.state.clock_guard import LEDGER_LOST
from fleettrio.core.state.loader import Replies, RowLoader
from fleettrio.core.state.open_requests import MAY_BE_DELIVERED
from fleettrio.core.state.outbox import PARTLY, Outbox
from fleettrio.core.state.outcomes import BLOCKED, NOT_KEPT, RECIPIENT_GONE, REPLY_FAILED
from fleettrio.core.state.receipt_queue import MAX_RECEIPTS_PER_BATCH, outcome_of
from fleettrio.errors import MalformedEnvelope
from fleettrio.ids import Gid, HostId, Leaf, MsgId, Now, Seconds, TraceId, WallMs
from fleettrio.wire.bodies import Outcome, OutcomeEntry, Question, QuestionItem
from fleettrio.wire.envelope import Envelope, Kind, decode_envelope
from fleettrio.wire.gids import msg_id_wall_ms
from fleettrio.wire.signing import SKEW_MS, VerifiedEnvelope

RECALL_FIRST_S, LIVE_FIRST_S, MAX_RETRY_S = 60.0, 5.0, 3_600.0
RECALL_DELAY_S = 1.0
REFUSED_DELAY_S = 30.0
"""Also limits the queries that a forged receipt can cause."""


class Reconciler:
    """Sends QUERY and RECALL for open outbox rows, and answers those of other hosts from the ledger."""

    def __init__(
        self,
        me: GatewayIdentity,
        links: Links,
        roster: Roster,
        inbox: Inbox,
        outbox: Outbox,
        loader: RowLoader,
        timers: Timers,
        retries: HostRetries,
        hold_reports: HoldReports,
        *,
        is_restored: bool,
        is_withdrawal: Callable[[SentRow], bool],
        may_be_lost: Callable[[Key], bool],
        refusals: Refusals,
        resend: Callable[[SentRow, bytes | None, WallMs, int, Now], list[Action] | str],
    ) -> None:
        self._is_restored = is_restored
        self._resend = resend
        self._may_be_lost = may_be_lost
        """Whether a question or an answer fails if it is absent (`core.asks.asker`)."""
        self._refusals = refusals
        self._timers = timers
        self._retries = retries
        self._spooled_recalls: dict[HostId, set[Key]] = {}
        self._me = me
        self._links = links
        self._roster = roster
        self._inbox = inbox
        self._outbox = outbox
        self._loader = loader
        self._recall_limiter = RateLimiter(RECALL_RATE)
        self._hold_reports = hold_reports
        self._is_withdrawal = is_withdrawal
        """Whether a recall serves to give a pool task to another member, which only an unseen one allows."""
        retries.on_return(self.peer_online)
        self.timer_handlers: TimerHandlers = {
            "bound": self._on_deadline,
            "look": self._scan_outbox,
            "partly": self._query_member,
            "live": lambda name, now: self._query_again(HostId(name[0]), now),
            "query-due": lambda name, now: self.query(HostId(name[0]), now),
            "recall-due": lambda name, now: self.recall(HostId(name[0]), now),
            "recall": lambda name, now: self._recall(HostId(name[0]), now),
        }

    # --- sending requests

    def peer_online(self, host: HostId, now: Now) -> list[Action]:
        """Send the outstanding queries and recalls to a host that has become reachable."""
        return [*self.query(host, now), *self.recall_again(host, now)]

    def query(self, host: HostId, now: Now) -> list[Action]:
        """Send a QUERY for the open messages addressed to `host`."""
        self._retries.reset(("live", host))
        rows = self._outbox.to_query(host)
        if host not in self._roster.bridged:
            self._outbox.note_queried(host, rows)
        return self._query(host, rows, now)

    def query_replies(self, host: HostId, rows: list[SentRow], now: Now) -> list[Action]:
        """Send a QUERY for the replies to these delivered requests."""
        return self._send_request(Kind.QUERY, host, rows, now)

    def receipt_refused(self, host: HostId, now: Now) -> None:
        """Query the host that a refused receipt claims to be from. A broker login must not fill a bridge's spool."""
        if self._roster.is_fleet_host(host) and host not in self._roster.bridged:
            self._timers.set_if_unset(("query-due", host), Seconds(now.mono + REFUSED_DELAY_S))

    def fleet_changed(self, now: Now) -> None:
        """Query the hosts that owe a receipt, since a relay drops one whose key was retired on its way."""
        for host in dict.fromkeys(row.to_host for row in self._outbox.rows.values()):
            self.receipt_refused(host, now)

    def _query_again(self, host: HostId, now: Now) -> list[Action]:
        outbox, rows = self._outbox, self._outbox.to_query(host)
        outbox.note_queried(host, [*filter(outbox.is_query_unanswered, rows)])
        return self._query(host, [*filter(self._needs_another_query, rows)], now)

    def _needs_another_query(self, row: SentRow) -> bool:
        is_absent = self._outbox.progress_note(row.key) == "absent"  # even a held message, if a restore has lost it
        return is_absent or row.kind in LIVE_KINDS or self._outbox.is_query_unanswered(row)

    def _query(self, host: HostId, rows: list[SentRow], now: Now) -> list[Action]:
        in_transit = self._links.broker.unconfirmed_keys() if rows else set()
        rows = [row for row in rows if row.key not in in_transit]
        actions = self._send_request(Kind.QUERY, host, rows, now)
        if actions:
            self._retries.back_off(("live", host), LIVE_FIRST_S, MAX_RETRY_S, now)
        return actions

    def recall(self, host: HostId, now: Now) -> list[Action]:
        """Send a RECALL for the messages to `host` that are marked for recall."""
        if host in self._roster.bridged:
            rows, spooled = self._outbox.to_recall(host), self._spooled_recalls.get(host, set())
            self._spooled_recalls[host] = {row.key for row in rows}
            return self._send_request(Kind.RECALL, host, [row for row in rows if row.key not in spooled], now)
        self._retries.reset(("recall", host))
        return self._recall(host, now)

    def recall_again(self, host: HostId, now: Now) -> list[Action]:
        """Send every outstanding recall to `host`, including those that have been spooled before."""
        self._spooled_recalls.pop(host, None)
        return self.recall(host, now)

    def _recall(self, host: HostId, now: Now) -> list[Action]:
        actions = self._send_request(Kind.RECALL, host, self._outbox.to_recall(host), now)
        if actions:
            self._retries.back_off(("recall", host), RECALL_FIRST_S, MAX_RETRY_S, now)
        return actions

    def _on_deadline(self, name: tuple[str, ...], now: Now) -> list[Action]:
        row, actions = self._outbox.deadline_passed((MsgId(name[0]), Gid(name[1])), now)
        if row:  # thousands can expire together, so recall them in batches
            self._timers.set_if_unset(("recall-due", row.to_host), Seconds(now.mono + RECALL_DELAY_S))
        return actions

    def _scan_outbox(self, _: tuple[str, ...], now: Now) -> list[Action]:
        overdue, actions = self._outbox.scan(now)
        for host in dict.fromkeys(row.to_host for row in overdue):
            actions += self._send_request(Kind.QUERY, host, [row for row in overdue if row.to_host == host], now)
        return actions

    def _query_member(self, name: tuple[str, ...], now: Now) -> list[Action]:
        """Ask a member's host whether it received a broadcast that the broker partly refused."""
        row = self._outbox.rows.get((MsgId(name[0]), Gid(name[1])))
        return self._send_request(Kind.QUERY, row.to_host, [row], now) if row and row.reason == PARTLY else []

    def _send_request(self, kind: Kind, host: HostId, rows: list[SentRow], now: Now) -> list[Action]:
        if host == self._me.host or not self._links.link_for(host, kind).is_open:
            return []
        actions: list[Action] = []
        for start in range(0, len(rows), MAX_RECEIPTS_PER_BATCH):
            batch = rows[start : start + MAX_RECEIPTS_PER_BATCH]
            items = tuple(self._item(kind, row) for row in batch)
            envelope = control(self._me, kind, host, trace_id=batch[0].trace_id, now=now)
            body = Question(items=items, trust_rev=self._roster.trust_rev if items[0].trace_id else 0)
            actions.append(self._links.publish(ForControl(), envelope, body.to_bytes()))
        return actions

    def _item(self, kind: Kind, row: SentRow) -> QuestionItem:
        if_unseen = kind == Kind.RECALL and self._is_withdrawal(row)
        is_lost = kind == Kind.QUERY and (is_given_up(row) or self._may_be_lost(row.key))
        trace_id = row.trace_id if row.state in MAY_BE_DELIVERED else ""
        envelope = None
        with contextlib.suppress(MalformedEnvelope):  # a damaged row must not stop the request for the others
            envelope = decode_envelope(row.header)
        replaces = envelope.replaces if envelope and kind == Kind.RECALL else None
        return QuestionItem(
            msg_id=row.msg_id,
            gid=row.gid,
            leaf=row.leaf,
            expires_at=row.expires_at,
            if_unseen=if_unseen,
            trace_id=trace_id,
            replaces=Leaf(replaces) if replaces else None,
            ts=WallMs(envelope.ts if envelope else 0),
            block=Leaf(row.wire_leaf or row.leaf) if is_lost else None,
        )

    # --- answering requests

    def on_query(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Answer a QUERY with the current status of each message.

        An absent one may have been refused. That report goes first, so that the sender keeps `absent` if the message
        has other copies. It fails if its recipient no longer exists: an inbox queue that outlived its agent, because
        this host was disconnected then, is never read again.
        """
        question = Question.from_bytes(message.body)
        items, host, trace_id = question.items, message.envelope.host, message.envelope.trace_id
        if any(item.trace_id for item in items):
            return self._on_query_for_replies(message.envelope, question)

        def then(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            outcomes = [self._status(item, row, host, now) for item, row in zip(items, rows, strict=True)]
            absent = [(outcome.msg_id, outcome.gid) for outcome in outcomes if outcome.state == "absent"]
            actions = self._refusals.report_again(host, absent, now)
            for index, (item, row) in enumerate(zip(items, rows, strict=True)):
                is_unseen = row is None and outcomes[index].state == "absent" and not self._may_predate_restore(item)
                if is_unseen and (blocked := self._refusals.block(host, item, now)):
                    outcomes[index] = msgspec.structs.replace(outcomes[index], leaf=item.block, reason=BLOCKED)
                    actions += blocked
            return [*actions, *self._answer(host, trace_id, outcomes, now)]

        return self._loader.look_up([(MsgId(item.msg_id), Gid(item.gid)) for item in items], (), then, now)

    def _on_query_for_replies(self, query: Envelope, question: Question) -> list[Action]:
        items, host = {(item.msg_id, item.gid): item for item in question.items}, query.host

        def then(rows: Sequence[InboxRow | None], replies: Replies, now: Now) -> list[Action]:
            actions: list[Action] = []
            outcomes = []
            for (key, item), row in zip(items.items(), rows, strict=True):
                own = [each for each in replies.get(key, {}).values() if each[0].to_host == host]
                results = [self._resend(reply, body, query.ts, question.trust_rev, now) for reply, body in own]
                problems = [result for result in results if isinstance(result, str)]
                actions += [action for result in results if not isinstance(result, str) for action in result]
                if len(problems) == len(results):
                    outcomes.append(self._request_status(item, row, host, problems[-1] if problems else "", now))
            return [*actions, *self._answer(host, query.trace_id, outcomes, now)]

        traces = {TraceId(item.trace_id): None for item in items.values() if item.trace_id}
        return self._loader.look_up_replies([*items], [*traces], then)

    def _request_status(
        self, item: QuestionItem, row: InboxRow | None, host: HostId, reply_problem: str, now: Now
    ) -> OutcomeEntry:
        """Return the status of a request of which no reply is on its way, with the reason if none will come."""
        status, row = self._status(item, row, host, now), self._visible_row(item, row, host)
        if row is None or not item.trace_id or status.state not in MAY_BE_DELIVERED:
            return status
        if reply_problem or row.answer in (Answer.REPLIED, Answer.AUTO):
            return msgspec.structs.replace(status, no_reply=True, reason=REPLY_FAILED, detail=reply_problem or NOT_KEPT)
        reason = self._inbox.intake.why_no_reply(row.gid, row.at)
        return msgspec.structs.replace(status, no_reply=True, reason=reason, detail="") if reason else status

    def _status(self, item: QuestionItem, row: InboxRow | None, host: HostId, now: Now) -> OutcomeEntry:
        gid = Gid(item.gid)
        exists = gid == self._me.gid or gid in self._roster.entities or gid in self._roster.starting
        may_arrive = row is None and exists and _is_recent(item, now)
        outcome = self._outcome(item, self._visible_row(item, row, host), host, now, may_arrive=may_arrive)
        if row is None and outcome.state == "absent" and not exists:
            return msgspec.structs.replace(outcome, state=str(InboxState.FAILED), reason=RECIPIENT_GONE)
        return outcome

    def on_recall(self, message: VerifiedEnvelope, now: Now) -> list[Action]:
        """Cancel the named messages where possible, and answer with their resulting status."""
        items = Question.from_bytes(message.body).items
        host, trace_id = message.envelope.host, message.envelope.trace_id

        def then(rows: Sequence[InboxRow | None], _: Sequence[SentRow | None], now: Now) -> list[Action]:
            actions: list[Action] = []
            outcomes = []
            for item, loaded in zip(items, rows, strict=True):
                found = self._inbox.ledger.get((MsgId(item.msg_id), Gid(item.gid))) or loaded  # a list may repeat an id
                row = self._visible_row(item, found, host)
                can_mark = found is None or (row is None and _may_be_marked(found, item, host))
                is_in_doubt = self._may_predate_restore(item) or self._predates_store(item, host)
                must_stay = item.if_unseen and is_in_doubt  # no other member may get it
                if can_mark and not must_stay:
                    if not self._recall_limiter.try_consume(host, now.wall):
                        outcomes.append(self._outcome(item, None, host, now, RECALL_LIMIT))
                        continue
                    key, leaf = (MsgId(item.msg_id), Gid(item.gid)), Leaf(item.leaf)
                    row = recall_marker(found, *key, leaf, host, WallMs(item.expires_at), trace_id, now)
                    self._inbox.ledger.recent.put(key, row)
                    actions.append(RecordInbox(row))
                    row = marker_for_host(row, host)
                elif row is not None and item.if_unseen and row.may_be_seen:
                    self._inbox.pull_delivery.recall_if_returned(row)
                elif row is not None:
                    row, more = self._inbox.recall(row, now)
                    actions += more
                may_arrive = row is None and must_stay and _is_recent(item, now)
                outcomes.append(self._outcome(item, row, host, now, may_arrive=may_arrive))
            if excess := sum(outcome.reason == RECALL_LIMIT for outcome in outcomes):
                text = f"the host exceeded its recall limit; {excess} of its recalled messages may still be delivered"
                actions.append(AppendJournal("recall", None, None, trace_id, host, RECALL_LIMIT, text, alarm=True))
            return [*actions, *self._answer(host, trace_id, outcomes, now)]

        return self._loader.look_up([(MsgId(item.msg_id), Gid(item.gid)) for item in items], (), then, now)

    def _visible_row(self, item: QuestionItem, row: InboxRow | None, host: HostId) -> InboxRow | None:
        """Return `row` only if `host` signed the message and named its exact leaf hash."""
        if row is None or leaf_for(row, host) != item.leaf:
            return None
        if is_recall_marker(row):
            return marker_for_host(row, host)
        return row if row.from_host == host else None

    def _predates_store(self, item: QuestionItem, host: HostId) -> bool:
        return self._inbox.intake.predates_store(_sent_at(item), host)

    def _may_predate_restore(self, item: QuestionItem) -> bool:
        earliest = WallMs(_sent_at(item) - SKEW_MS)
        return self._is_restored and self._inbox.intake.predates_restore(earliest)

    def _outcome(
        self,
        item: QuestionItem,
        row: InboxRow | None,
        host: HostId,
        now: Now,
        absent_reason: str = "",
        *,
        may_arrive: bool = False,
    ) -> OutcomeEntry:
        lost = self._predates_store(item, host) or (not may_arrive and self._may_predate_restore(item))
        if row is not None and not (lost and is_recall_marker(row)):
            return outcome_of(self._hold_reports.explained(row, now), mode=self._roster.delivery_mode(row.gid))
        return OutcomeEntry(
            msg_id=item.msg_id,
            gid=item.gid,
            leaf=item.leaf,
            state=str(InboxState.UNCONFIRMED) if lost else "absent",
            reason=LEDGER_LOST if lost else absent_reason,
            detail="",
            via="",
            at=now.wall,
        )

    def _answer(self, host: HostId, trace_id: TraceId, outcomes: list[OutcomeEntry], now: Now) -> list[Action]:
        if not outcomes:
            return []
        envelope = control(self._me, Kind.OUTCOME, host, trace_id=trace_id, now=now, re=MsgId(outcomes[0].msg_id))
        return [self._links.publish(ForControl(), envelope, Outcome(fates=tuple(outcomes)).to_bytes())]


def _sent_at(item: QuestionItem) -> WallMs:
    """Return the time by which the message is judged if it arrives. The question need not state it."""
    return WallMs(item.ts or msg_id_wall_ms(MsgId(item.msg_id)))


def _is_recent(item: QuestionItem, now: Now) -> bool:
    return now.wall < _sent_at(item) + SKEW_MS


def _may_be_marked(row: InboxRow, item: QuestionItem, host: HostId) -> bool:
    """Return whether a recall marker may replace `row`: it is a marker already, or a tombstone of the same host.

    The record of a pool task gives way only to that of its next copy, or a delayed recall could unblock a later one.
    """
    if (item.if_unseen or item.replaces) and (known := leaf_for(row, host)):
        return item.replaces == known and is_replaceable(row, host)
    return is_recall_marker(row) or (not row.leaf and row.from_host == host)
