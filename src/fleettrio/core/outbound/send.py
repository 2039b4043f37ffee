"""What local clients ask to be sent: from the call to the verdict that ends it.

Which way a message goes is said by `fork`. A call ends when every recipient has a verdict; the rows say which.

A request may carry an idempotency key (`keys`). Key and rows are recorded together.

Whom a send is for; or why it cannot be sent, as the end of its call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from fleettrio.core.control.claims import no_such_arbiter, split_key
from fleettrio.core.fleet.link import BrokerLink
from fleettrio.core.fleet.roster import Roster, Target, UnknownRecipient
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.model import envelopes
from fleettrio.core.model.actions import Action, Fail, RecordKey, Resolve
from fleettrio.core.model.calls import NO_VERDICT_YET, NOBODY, Accepted, CallRegistry, SendCall
from fleettrio.core.model.depth import Depths, Step
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.envelopes import GatewayIdentity, message, sent_row
from fleettrio.core.model.requests import CancelRequested, ReplyRequested, RetryRequested, SendRequested
from fleettrio.core.model.rows import PROMISED, Entity, InboxRow, Key, SentRow, SentState
from fleettrio.core.outbound.idempotency import IdempotencyKeys
from fleettrio.core.outbound.router import Router
from fleettrio.core.receipts.reconcile import Reconciler
from fleettrio.core.state.outbox import Outbox
from fleettrio.core.state.outcomes import REFUSED, Receipt
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, USAGE
from fleettrio.ids import Gid, MsgId, Now, TraceId, WallMs
from fleettrio.wire.envelope import (
    Envelope,
    Kind,
    decode_envelope,
    default_lifetime_ms,
    encode_envelope,
    longest_lifetime_ms,
)
from fleettrio.wire.kinds import span_text

__all__ = ("Recipients", "Sender", "nobody")

_UNDER_WAY = NO_VERDICT_YET | {SentState.CONFIRMED, SentState.HELD, SentState.INJECTED}


def nobody(call: int) -> Fail:
    """The end of a call of someone who is gone."""
    return Fail(call, FAILED, "no-identity", "you are not attached any more", "fleettrio attach")


class Recipients:
    def __init__(self, roster: Roster, link: BrokerLink, body_limit: int) -> None:
        self._roster = roster
        self._link = link
        self._body_limit = body_limit

    def of(self, event: SendRequested) -> list[Target] | Fail:
        """As far as that can be known before its time."""
        if event.sender not in self._roster.entities:
            return nobody(event.call)
        if unfit := self.unfit(event.call, event.body) or self._no_arbiter(event):
            return unfit
        targets: list[Target] = []
        for address in event.to:
            target = self._roster.resolve(address)
            if isinstance(target, UnknownRecipient):
                return Fail(event.call, FAILED, "no-such-recipient", target.message, target.hint)
            if text := self._roster.why_not_spoken(target.host, event.kind):
                return Fail(event.call, FAILED, "unknown-kind", text, f"update fleettrio on {target.host}")
            targets.append(target)
        return self._lives_too_long(event, targets) or targets

    def silent(self, call: int, targets: list[Target], now: Now) -> Fail | None:
        """For what is to be sent only to hosts that are heard; nothing is known while a session settles."""
        if self._link.is_settling(now):
            return None
        host = next((target.host for target in targets if self._roster.is_silent(target.host, now.wall)), None)
        if host is None:
            return None
        text = f"{host} is not heard, and this send is live only"
        return Fail(call, NO_BROKER, "host-silent", text, "without --live it waits for the host")

    def unfit(self, call: int, body: bytes) -> Fail | None:
        return envelopes.unfit(call, body, self._body_limit)

    def _no_arbiter(self, event: SendRequested) -> Fail | None:
        arbiter = split_key(event.claim)[0] if event.claim else None
        if arbiter is None or self._roster.is_of_fleet(arbiter):
            return None
        hint = "name a host of `fleettrio host list`, or leave the colon away: then this host decides"
        return Fail(event.call, USAGE, "no-such-host", no_such_arbiter(arbiter), hint)

    def _lives_too_long(self, event: SendRequested, targets: list[Target]) -> Fail | None:
        if event.expires_in_ms is None:
            return None
        most = longest_lifetime_ms(event.kind, event.when)
        if 0 < event.expires_in_ms <= most:
            return None
        text = f"a {event.kind} with when={event.when} to {targets[0].name} may live at most {span_text(most)}"
        return Fail(event.call, USAGE, "lifetime", text, "give a shorter --expires")


class Sender:
    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        link: BrokerLink,
        inbox: Inbox,
        outbox: Outbox,
        reconciler: Reconciler,
        calls: CallRegistry,
        depths: Depths,
        loop_guard: LoopGuard,
        body_limit: int,
        *,
        coordinator_link: BrokerLink,
        on_reply: Callable[[InboxRow, Now], list[Action]],
    ) -> None:
        self._me = me
        self._calls = calls
        self._roster = roster
        self._link = link
        self._inbox = inbox
        self._outbox = outbox
        self._reconciler = reconciler
        self._depths = depths
        self.recipients = Recipients(roster, link, body_limit)
        self._on_reply = on_reply
        self.keys = IdempotencyKeys(roster, outbox, calls)
        self.router = Router(
            me, roster, link, inbox, outbox, calls, loop_guard, self.keys, coordinator_link=coordinator_link
        )

    # --- what clients ask

    def send(self, event: SendRequested, now: Now) -> list[Action]:
        if (event.key or event.known) and (again := self.keys.again(event, event.to)) is not None:
            return again
        targets = self.recipients.of(event)
        if isinstance(targets, Fail):
            return [targets]
        sender = self._roster.entities[event.sender]
        if event.live and (silent := self.recipients.silent(event.call, targets, now)):
            return [silent]
        keyed = RecordKey(event.key, event.sender, event.msg_ids) if event.key else None
        step = event.step or self.step(sender)
        out = [
            (target, self._envelope(event, msg_id, sender, target, step, now))
            for target, msg_id in zip(targets, event.msg_ids, strict=True)
        ]
        return self.router.go_out(event.call, out, event.body, keyed, now)

    def _envelope(
        self, event: SendRequested, msg_id: MsgId, sender: Entity, target: Target, step: Step, now: Now
    ) -> Envelope:
        lifetime_ms = event.expires_in_ms or default_lifetime_ms(event.kind, event.when, target.takes)
        envelope = Envelope(
            kind=event.kind,
            msg_id=msg_id,
            trace_id=step.trace_id or event.trace_id,
            sender=sender.gid,
            sender_salt=sender.salt,
            to=target.gid,
            host=self._me.host,
            key_gen=self._me.key_gen,
            ts=now.wall,
            expires_at=WallMs(now.wall + lifetime_ms),
            depth=step.depth,
            when=event.when,
            intent=event.intent,
            priority=event.priority,
            wants_reply=event.wants_reply,
            supersedes=event.supersedes,
            claim=event.claim or None,
        )
        return self._believing(envelope, event.belief, event) if event.belief else envelope

    def _believing(self, envelope: Envelope, belief: WorktreeSnapshot, event: SendRequested) -> Envelope:
        """What the message says of its recipient's work tree: the commit that tree was last announced to be at."""
        to = Gid(envelope.to)
        causal = belief.about(*self._roster.place(to), is_shared=to in event.shared)
        if causal is None:
            return envelope
        return msgspec.structs.replace(envelope, causal=causal.to_bytes(), on_stale=event.on_stale)

    def reply(self, event: ReplyRequested, now: Now) -> list[Action]:
        original = event.original
        if (again := self.keys.again(event, (original.sender,), original.msg_id)) is not None:
            return again
        sender = self._roster.entities.get(event.sender)
        if sender is None:
            return [nobody(event.call)]
        target = Target(original.sender, original.from_host, "", "pull")
        if original.from_host == self._me.host and original.sender not in self._roster.entities:
            text = "the one who sent it is not on this host any more"
            return [Fail(event.call, FAILED, "recipient-gone", text, "`fleettrio list` shows who is there")]
        if failed := self.recipients.unfit(event.call, event.body):
            return [failed]
        envelope = message(
            self._me,
            Kind.REPLY,
            sender,
            original.sender,
            msg_id=event.msg_id,
            trace_id=original.trace_id,
            expires_in_ms=default_lifetime_ms(Kind.REPLY),
            now=now,
            re=original.msg_id,
            depth=self._depths.answering(sender.gid, original),
        )
        keyed = RecordKey(event.key, event.sender, (event.msg_id,)) if event.key else None
        out = self.router.go_out(event.call, [(target, envelope)], event.body, keyed, now)
        is_out = self._outbox.get((event.msg_id, original.sender)) is not None
        answered = self._on_reply(original, now) if is_out else []
        return [*answered, *self._inbox.seen_answered(original, now), *out]

    def retry(self, event: RetryRequested, now: Now) -> list[Action]:
        """The same header and body once more, before it expires; the leaf was checked by the shell."""
        envelope = decode_envelope(event.row.header)
        key = event.row.key
        row = self._outbox.get(key) or event.row
        if row.expires_at <= now.wall:
            return [Fail(event.call, EXPIRED, "expired", "it expired; a new send is a new message", "send it again")]
        if row.kind in (Kind.ASK, Kind.ANSWER):
            return [Fail(event.call, USAGE, "not-retryable", "what is live is not retried", "ask, or answer, anew")]
        is_settled = row.said_by == "peer" and not row.reason.startswith(REFUSED)
        if is_settled or row.state in _UNDER_WAY:
            text = f"it is {row.state}: a retry is for what failed or is unknown"
            return [Fail(event.call, USAGE, "not-retryable", text, "`fleettrio show` tells where it is")]
        again = msgspec.structs.replace(row, state=SentState.ACCEPTED, reason="", detail="", said_by="", at=now.wall)
        if row.to_host == self._me.host:
            if row.gid not in self._roster.entities:
                return [Fail(event.call, FAILED, "recipient-gone", "its recipient is gone", "`fleettrio list`")]
            latest, actions = self.router.to_neighbour(again, envelope, row.header, event.body, now)
            self._calls.add_send(SendCall(event.call, {key: self._outbox.get(key) or latest}))
            return actions
        link = self.router.link_of(row.kind)
        if why := link.why_not():
            return [Fail(event.call, NO_BROKER, why[0], why[1], "`fleettrio status` shows the broker")]
        self._outbox.accept(again, now)
        publish = link.publish_sent((again,), envelope, event.body)
        self._calls.add_send(SendCall(event.call, {key: again}))
        return [publish]

    def cancel(self, event: CancelRequested, now: Now) -> list[Action]:
        """Call a message back. On this host that is decided at once; elsewhere by its host, when it is heard."""
        key = event.row.key
        row = self._outbox.get(key) or event.row
        if not self._outbox.wants_recall(row):
            return [Resolve(event.call, Accepted((row,)))]
        if row.is_promised:
            word = Receipt(*key, row.leaf, SentState.RECALLED, "", "", "", now.wall)
            actions = self._outbox.word(row, word, "own", now)
            return [*actions, Resolve(event.call, Accepted((self._outbox.get(key) or row,)))]
        if row.to_host == self._me.host:
            here = self._inbox.rows.get(key)
            if here is None:
                return [Resolve(event.call, Accepted((row,)))]
            recalled, actions = self._inbox.recall(here, now)
            if not recalled.state.is_open:
                word = Receipt(*key, row.leaf, str(recalled.state), recalled.reason, "", "", now.wall)
                actions += self._outbox.word(row, word, "peer", now)
            return [*actions, Resolve(event.call, Accepted((self._outbox.get(key) or row,)))]
        actions = self._outbox.recall(row, now)
        latest = self._outbox.get(key) or row
        return [*actions, *self._reconciler.recall(row.to_host, now), Resolve(event.call, Accepted((latest,)))]

    def not_recorded(self, keys: Iterable[Key], reason: str) -> list[Action]:
        """The publisher could not record it, so not a byte of it left: there is no such message."""
        calls: set[int] = set()
        for key in keys:
            self._outbox.forget(key)
            self.keys.forget(key)
            calls.update(self._calls.end_sends_of(key))
        text = f"this host cannot record messages: {reason}"
        hint = "free some disk space; `fleettrio doctor`"
        return [Fail(call, FAILED, "store", text, hint) for call in sorted(calls)]

    def step(self, sender: Entity) -> Step:
        """How deep what `sender` says now is, and the trace that it goes on in."""
        return self._depths.of(sender.gid)

    def promise(
        self, target: Target, sender: Entity, body: bytes, msg_id: MsgId, trace_id: TraceId, now: Now
    ) -> SentRow:
        """A message to an agent that is known by its gid alone as yet; it goes out later (`keep_promise`), or fails."""
        envelope = message(
            self._me,
            Kind.SEND,
            sender,
            target.gid,
            msg_id=msg_id,
            trace_id=trace_id,
            expires_in_ms=default_lifetime_ms(Kind.SEND),
            now=now,
            depth=self.step(sender).depth,
        )
        row = sent_row(envelope, encode_envelope(envelope), body, target.gid, target.host)
        row = msgspec.structs.replace(row, reason=PROMISED)
        self._outbox.accept(row, now)
        return row

    def keep_promise(self, target: Target, row: SentRow, body: bytes, now: Now) -> list[Action]:
        """Its recipient is there. What was called back meanwhile, or is over, does not go out."""
        key = row.key
        row = self._outbox.get(key) or row
        if not row.is_promised:
            return []
        if target.host != self._me.host and (why := self._link.why_not()):
            return self._outbox.fail(key, why[0], why[1], now)
        return self.router.go_out(NOBODY, [(target, decode_envelope(row.header))], body, None, now)
