"""Handle send, reply, retry and cancel requests from local clients.

`Recipients` validates a request and resolves its addresses. `Sender` builds the messages and passes them to
`core.outbound.router`. The client's call resolves once every message has a publish result, and returns the outbox rows.

A request may carry an idempotency key (`core.outbound.idempotency`), which is recorded together with its rows.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from fleettrio._util.answers import MIN_BODY_BYTES
from fleettrio.core.control.claims import arbiter_hint, no_such_arbiter, split_key
from fleettrio.core.fleet.links import NOT_LIVE, NOT_LIVE_HINT, Links, send_failure
from fleettrio.core.fleet.roster import Roster, Target, UnknownRecipient
from fleettrio.core.fleet.ssh import SshRoutes
from fleettrio.core.inbound.inbox import Inbox
from fleettrio.core.inbound.loop_guard import LoopGuard
from fleettrio.core.model import envelopes
from fleettrio.core.model.actions import Action, Fail, Publish, RecordKey, Resolve
from fleettrio.core.model.calls import AWAITING_CONFIRM, Accepted, CallRegistry, SendCall, not_attached
from fleettrio.core.model.depth import Depths, HopContext
from fleettrio.core.model.drift import WorktreeSnapshot
from fleettrio.core.model.envelopes import GatewayIdentity, message, sent_row
from fleettrio.core.model.kinds import LIVE_KINDS
from fleettrio.core.model.requests import CancelRequested, ReplyRequested, RetryRequested, SendRequested
from fleettrio.core.model.rows import NOT_FRESH, UNSENT_STATES, Entity, InboxRow, Key, SentRow, SentState, Source
from fleettrio.core.outbound.backlog import MAX_BYTES, MAX_MESSAGES, Backlog
from fleettrio.core.outbound.idempotency import IdempotencyKeys
from fleettrio.core.outbound.router import Router
from fleettrio.core.receipts.reconcile import Reconciler
from fleettrio.core.state.outbox import Outbox, may_have_copy
from fleettrio.core.state.outcomes import REFUSED, Receipt
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, UNKNOWN, USAGE
from fleettrio.ids import Gid, HostId, MsgId, Now
from fleettrio.wire.envelope import (
    FRESH,
    Envelope,
    Kind,
    decode_envelope,
    default_lifetime_ms,
    encode_envelope,
    longest_lifetime_ms,
)
from fleettrio.wire.kinds import format_duration_ms

_IN_PROGRESS = AWAITING_CONFIRM | UNSENT_STATES | {SentState.CONFIRMED, SentState.HELD, SentState.INJECTED}


def _recipient_gone(call: int, text: str) -> Fail:
    hint = "run `fleettrio list` to see the available agents"
    return Fail(call, FAILED, "recipient-gone", text, hint, tool_hint="call fleet_list to see the available agents")


def not_resent(call: int, reason: str, text: str) -> Fail:
    """Return the error for a retry that cannot be sent, of a message that may be delivered all the same."""
    text = f"not resent: {text}; an earlier attempt may have arrived"
    hint = "run `fleettrio show ID` to see its status before you send a new message"
    return Fail(call, UNKNOWN, reason, text, hint, tool_hint="call fleet_trace to see its status")


class Recipients:
    """Validates send requests and resolves their addresses."""

    def __init__(self, host: HostId, roster: Roster, links: Links, ssh: SshRoutes, body_limit: int) -> None:
        self._host = host
        self._ssh = ssh
        self._roster = roster
        self._links = links
        self._body_limit = body_limit

    def resolve(self, event: SendRequested) -> list[Target] | Fail:
        """Return the targets of a send, or the error that rejects it.

        Only checks that can be made in advance are included, so this also validates scheduled sends.
        """
        if error := self._check_sender_and_body(event) or self._check_arbiter(event):
            return error
        targets: list[Target] = []
        for address in event.to:
            target = self._roster.resolve(address)
            if isinstance(target, UnknownRecipient):
                hint, tool_hint = target.hint, target.tool_hint
                if len(self._roster.matching(address)) > 1:
                    pool = ", or send with {} for the first that is free"
                    hint, tool_hint = hint + pool.format("--any"), hint + pool.format("any=true")
                return Fail(event.call, FAILED, "no-such-recipient", target.message, hint, tool_hint)
            if event.fresh and (error := self.check_fresh(event.call, target)):
                return error
            targets.append(target)
        return self._check_lifetime(event, targets[0].name) or targets

    def check_releases(self, call: int, targets: list[Target], now: Now) -> Fail | None:
        """Return the error for a new message if the release of a target's host is too old."""
        for target in targets:
            if error := self._roster.check_release(call, target.host, now.wall):
                return error
        return None

    def check_request(self, event: SendRequested) -> Fail | None:
        """Return the error that rejects a pool task whatever its addresses are."""
        return self._check_sender_and_body(event) or self._check_lifetime(event, "a pool")

    def check_online(self, call: int, targets: list[Target], now: Now) -> Fail | None:
        """Return the error for a `--live` send if a target's host is unresponsive.

        The check is skipped early in a broker session, when presence is not yet known.
        """
        if bridged := next((target.host for target in targets if target.host in self._roster.bridged), None):
            text = f"{bridged} is bridged, so it is never known to be online"
            return Fail(call, NO_BROKER, NOT_LIVE, text, "omit --live to queue the message for the bridge")
        targets = [target for target in targets if not self._links.barrier(target.host, Kind.SEND)]  # these fail
        for target in targets:
            if down := self._ssh.failure(call, target.host, now):
                return msgspec.structs.replace(down, hint=f"{down.hint}; without --live, the message is queued")
        if self._links.broker.is_settling(now):
            return None
        host = next((target.host for target in targets if self._roster.is_offline(target.host, now.wall)), None)
        if host is None:
            return None
        text = f"host {host} is not responding, and a live send requires it to be online"
        return Fail(call, NO_BROKER, "host-silent", text, "omit --live to queue the message until the host is back")

    def check_claim(self, event: SendRequested, targets: list[Target]) -> Fail | None:
        """Return an error if a bridged recipient would need the courier to acquire the claim, and none is connected."""
        arbiter, _ = split_key(event.claim)
        for target in targets:
            problem = self._links.link_for(target.host, Kind.RPC).send_error()
            if problem and problem[0] == NOT_LIVE and target.host != arbiter:
                return Fail(event.call, NO_BROKER, *problem, NOT_LIVE_HINT)
        return None

    def check_fresh(self, call: int, target: Target) -> Fail | None:
        """Return an error unless `target` has announced that it can start a new conversation."""
        entity = self._roster.find(target.gid)
        if entity and entity.renewal:
            return None
        text = f"{target.name}@{target.host} cannot start a new conversation; nothing was sent"
        hint = "that needs a client with hooks in a terminal, an ACP agent, or a command that resumes no session"
        return Fail(call, FAILED, NOT_FRESH, text, hint)

    def check_body(self, call: int, body: bytes, *, may_attach: bool = False) -> Fail | None:
        """Return an error if `body` cannot be sent, for example because it is empty or too large."""
        return envelopes.check_body(call, body, self._body_limit, may_attach=may_attach)

    def _check_sender_and_body(self, event: SendRequested) -> Fail | None:
        if event.sender not in self._roster.entities:
            return not_attached(event.call)
        return self.check_body(event.call, event.body, may_attach=True)

    def _check_arbiter(self, event: SendRequested) -> Fail | None:
        arbiter = split_key(event.claim)[0] if event.claim else None
        if arbiter is None or self._roster.is_fleet_host(arbiter):
            return None
        hint = arbiter_hint(event.claim, self._host)
        return Fail(event.call, USAGE, "no-such-host", no_such_arbiter(arbiter), hint)

    def _check_lifetime(self, event: SendRequested, recipient: str) -> Fail | None:
        if event.expires_in_ms is None:
            return None
        max_ms = longest_lifetime_ms(event.kind, event.when)
        if 0 < event.expires_in_ms <= max_ms:
            return None
        limit = format_duration_ms(max_ms)
        text = f"the maximum lifetime of a {event.kind} with when={event.when} to {recipient} is {limit}"
        return Fail(event.call, USAGE, "lifetime", text, "use a shorter --expires", tool_hint="use a shorter expires_s")


class Sender:
    """Builds and sends messages on behalf of local entities."""

    def __init__(
        self,
        me: GatewayIdentity,
        roster: Roster,
        links: Links,
        ssh: SshRoutes,
        inbox: Inbox,
        outbox: Outbox,
        reconciler: Reconciler,
        calls: CallRegistry,
        depths: Depths,
        loop_guard: LoopGuard,
        backlog: Backlog,
        body_limit: int,
        *,
        on_reply: Callable[[InboxRow, Now], list[Action]],
    ) -> None:
        self._me = me
        self._calls = calls
        self._roster = roster
        self._links = links
        self._inbox = inbox
        self._outbox = outbox
        self._reconciler = reconciler
        self._depths = depths
        self._backlog = backlog
        self.ssh = ssh
        self.recipients = Recipients(me.host, roster, links, ssh, body_limit)
        self._on_reply = on_reply
        self.keys = IdempotencyKeys(roster, outbox, calls)
        self.router = Router(me, roster, links, inbox, outbox, calls, loop_guard, self.keys, backlog)

    # --- client requests

    def send(self, event: SendRequested, now: Now, scheduled: Sequence[SentRow] = ()) -> list[Action]:
        """Send one message to each recipient of the request. If it was scheduled, they have these rows already."""
        if (event.key or event.known) and (replayed := self.keys.replay(event, event.to)) is not None:
            return replayed
        targets = self.recipients.resolve(event)
        if isinstance(targets, Fail):
            return [targets]
        if not scheduled and (error := self.recipients.check_releases(event.call, targets, now)):
            return [error]
        sender = self._roster.entities[event.sender]
        if event.live and (error := self.recipients.check_online(event.call, targets, now)):
            return [error]
        if event.claim and (error := self.recipients.check_claim(event, targets)):
            return [error]
        if self.ssh.members:
            event = self.ssh.with_defaults(event, (target.host for target in targets))
        is_durable = event.queue is True
        if is_durable and not self._backlog.has_room(len(targets), len(event.body)):
            text = f"this host has queued its limit of {MAX_MESSAGES} messages or {MAX_BYTES >> 20} MiB for the broker"
            return [Fail(event.call, FAILED, "too-many", text, "run `fleettrio status` to check the broker")]
        keyed = RecordKey(event.key, event.sender, event.msg_ids) if event.key else None
        step = event.step or self.next_hop(sender)
        messages = [
            (target, self.envelope(event, msg_id, target, step, now))
            for target, msg_id in zip(targets, event.msg_ids, strict=True)
        ]
        if not scheduled:
            return self.router.dispatch(event.call, messages, event.body, keyed, now, is_durable=is_durable)
        return [
            action
            for row, (target, envelope) in zip(scheduled, messages, strict=True)
            for action in self.router.release(row, target, envelope, event.body, now, is_durable=is_durable)
        ]

    def unassigned_row(self, event: SendRequested, msg_id: MsgId, step: HopContext, now: Now, **fields: Any) -> SentRow:
        """Build the row of a message whose recipient is chosen later. Its header serves only to recognise its text."""
        gateway = Target(self._me.gid, self._me.host, "", "push")
        envelope = self.envelope(event, msg_id, gateway, step, now)
        row = sent_row(envelope, encode_envelope(envelope), event.body, gateway.gid, gateway.host)
        return msgspec.structs.replace(row, is_unassigned=True, **fields)

    def envelope(self, event: SendRequested, msg_id: MsgId, target: Target, step: HopContext, now: Now) -> Envelope:
        """Build the envelope of the request's message to `target`."""
        sender = self._roster.entities[event.sender]
        lifetime_ms = event.expires_in_ms or default_lifetime_ms(event.kind, event.when, target.takes)
        trace_id = step.trace_id or event.trace_id
        envelope = msgspec.structs.replace(  # faster than passing these through the `fields` of `message`
            message(
                self._me,
                event.kind,
                sender,
                target.gid,
                msg_id=msg_id,
                trace_id=trace_id,
                expires_in_ms=lifetime_ms,
                now=now,
            ),
            depth=step.depth,
            when=FRESH if event.fresh else event.when,
            intent=event.intent,
            priority=event.priority,
            wants_reply=event.wants_reply,
            supersedes=event.supersedes,
            claim=event.claim or None,
            call=event.is_call or None,
            budget=event.budget,
            files=event.files,
        )
        return self._with_snapshot(envelope, event.worktree, event) if event.worktree else envelope

    def _with_snapshot(self, envelope: Envelope, snapshot: WorktreeSnapshot, event: SendRequested) -> Envelope:
        """Attach the data for drift detection, including the commit that the recipient last announced."""
        to = Gid(envelope.to)
        repo, head = snapshot.announced.get(to) or self._roster.repo_and_head(to)
        causal = snapshot.causal_for(repo, head, is_shared=to in event.shared)
        if causal is None:
            return envelope
        return msgspec.structs.replace(envelope, causal=causal.to_bytes(), on_stale=event.on_stale)

    def reply(self, event: ReplyRequested, now: Now) -> list[Action]:
        """Send a reply, which also confirms that the original message was delivered."""
        original = event.original
        if (replayed := self.keys.replay(event, (original.sender,), original.msg_id)) is not None:
            return replayed
        sender = self._roster.entities.get(event.sender)
        if sender is None:
            return [not_attached(event.call)]
        target = Target(original.sender, original.from_host, "", "pull")
        if original.from_host == self._me.host and original.sender not in self._roster.entities:
            text = "the sender of the original message is no longer on this host"
            return [_recipient_gone(event.call, text)]
        if failed := self.recipients.check_body(event.call, event.body, may_attach=True):
            return [failed]
        limit = self._roster.body_limit_of(target.host) if len(event.body) > MIN_BODY_BYTES else None
        if limit and len(event.body) > limit:
            text = f"the reply is {len(event.body)} bytes long, but the limit of {target.host} is {limit}"
            return [
                Fail(
                    event.call, USAGE, "oversize", text, "attach it instead: --attach FILE", "save it and use `attach`"
                )
            ]
        is_remote = target.host != self._me.host
        if event.is_stored_first and is_remote and (barrier := self._links.barrier(target.host, Kind.REPLY)):
            return [send_failure(event.call, barrier, "")]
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
            depth=self._depths.answer_depth(sender.gid, original),
            files=event.files,
        )
        keyed = RecordKey(event.key, event.sender, (event.msg_id,)) if event.key else None
        actions = self.router.dispatch(
            event.call, [(target, envelope)], event.body, keyed, now, is_durable=True, stores=event.is_stored_first
        )
        is_accepted = self._outbox.get((event.msg_id, original.sender)) is not None
        answered = self._on_reply(original, now) if is_accepted else []
        if actions and type(actions[0]) is Publish:  # if the original's record fails, it is only offered again
            actions[0] = msgspec.structs.replace(actions[0], shares_commit=True)
        # These come last, because a local reply changes the same rows.
        return [*actions, *answered, *self._inbox.confirm_by_reply(original, now)]

    def retry(self, event: RetryRequested, now: Now) -> list[Action]:
        """Resend an unexpired message with its original header and body.

        The caller has already checked the body against the stored leaf hash.
        """
        if event.row.pool:
            text = "a pool task cannot be retried: this host hands it out again whenever that is safe"
            hint = "if it has failed, send a new task, or repeat the command with its keys and --rerun-failed"
            return [Fail(event.call, USAGE, "not-retryable", text, hint)]
        if event.row.is_unassigned:
            text = "a scheduled message that has not been sent cannot be retried"
            return [Fail(event.call, USAGE, "not-retryable", text, "send a new message")]
        return self.resend(event, now)

    def resend(self, event: RetryRequested, now: Now) -> list[Action]:
        """Like `retry`, but for any message."""
        envelope = decode_envelope(event.row.header)
        key = event.row.key
        row = self._outbox.get(key) or event.row
        if row.expires_at <= now.wall and may_have_copy(row) and row.said_by is not Source.PEER:
            return [not_resent(event.call, "expired", "the message has expired")]
        if row.expires_at <= now.wall and not may_have_copy(row):
            return [Fail(event.call, EXPIRED, "expired", "the message has expired", "send a new message")]
        if row.kind in LIVE_KINDS:
            text = "questions and answers cannot be retried"
            hint = "repeat your `fleettrio ask` or `fleettrio answer` command"
            tool_hint = "call fleet_ask or fleet_answer again"
            return [Fail(event.call, USAGE, "not-retryable", text, hint, tool_hint=tool_hint)]
        is_settled = row.said_by is Source.PEER and not row.reason.startswith(REFUSED)
        if is_settled or (row.state in _IN_PROGRESS and not self._outbox.is_absent(row)):
            text = f"the message is {row.state}; it can be retried only if it failed, is absent or has no known outcome"
            hint = "run `fleettrio show ID` to see its status"
            tool_hint = "call fleet_trace to see its status"
            return [Fail(event.call, USAGE, "not-retryable", text, hint, tool_hint=tool_hint)]
        if row.to_host == self._me.host:
            if may_have_copy(row):  # only after a restore, so nothing here would recognise the duplicate
                return [not_resent(event.call, "not-retryable", "the store was restored")]
            if row.gid not in self._roster.entities:
                return [_recipient_gone(event.call, "the recipient is no longer on this host")]
            latest, actions = self.router.deliver_locally(
                self._outbox.reopen(row, now), envelope, row.header, event.body, now
            )
            self._calls.add_send(SendCall(event.call, {key: self._outbox.get(key) or latest}))
            return actions
        link = self._links.link_for(row.to_host, row.kind)
        if problem := link.send_error():
            if may_have_copy(row):
                return [not_resent(event.call, *problem)]
            return [send_failure(event.call, problem, "run `fleettrio status` to check the broker")]
        reopened = self._outbox.reopen(row, now)
        self._outbox.accept(reopened, now)
        publish = link.publish_sent((reopened,), envelope, event.body)
        self._calls.add_send(SendCall(event.call, {key: reopened}))
        return [publish]

    def cancel(self, event: CancelRequested, now: Now) -> list[Action]:
        """Recall a message. A local recall is decided immediately, a remote one by the recipient's host once online."""
        return [*self.recall([event.row], now), Resolve(event.call, Accepted((self._outbox.latest(event.row),)))]

    def recall(self, rows: Iterable[SentRow], now: Now) -> list[Action]:
        """Recall several messages, with one request to each host."""
        actions, hosts = list[Action](), dict[HostId, None]()
        for row in filter(self._outbox.can_recall, map(self._outbox.latest, rows)):
            if row.state in UNSENT_STATES:
                actions += self._outbox.end_queued(row, SentState.RECALLED, now)
            elif row.to_host != self._me.host:
                actions += self._outbox.recall(row, now)
                hosts[row.to_host] = None
            elif received := self._inbox.rows.get(row.key):
                recalled, more = self._inbox.recall(received, now)
                actions += more
                if not recalled.state.is_open:
                    receipt = Receipt(*row.key, row.leaf, str(recalled.state), recalled.reason, "", "", now.wall)
                    actions += self._outbox.apply_receipt(row, receipt, Source.PEER, now)
        return [*actions, *(action for host in hosts for action in self._reconciler.recall(host, now))]

    def not_recorded(self, keys: Iterable[Key], reason: str) -> list[Action]:
        """Forget messages that the publisher could not record and therefore never sent, and fail their calls."""
        calls: set[int] = set()
        for key in keys:
            self._outbox.not_recorded(key)
            self.keys.forget(key)
            calls.update(self._calls.end_sends_of(key))
        text = f"this host cannot record messages: {reason}"
        hint = "free some disk space, then run `fleettrio doctor`"
        return [Fail(call, FAILED, "store", text, hint) for call in sorted(calls)]

    def next_hop(self, sender: Entity) -> HopContext:
        """Return the hop depth and trace for a message that `sender` sends now."""
        return self._depths.next_hop(sender.gid)
