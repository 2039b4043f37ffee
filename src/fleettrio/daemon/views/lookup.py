"""Resolve message references: a full id, a unique prefix or suffix of at least 4 characters, or `@last`."""

import itertools
from collections.abc import Sequence

from fleettrio.core.asks.responder import MAX_OPEN_QUESTIONS
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model.rows import ERASED, InboxRow, SentRow, SentState
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.store.queries import MIN_ID_CHARS
from fleettrio.daemon.views.broadcast import in_order
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, MsgId, TraceId, short_id
from fleettrio.wire.gids import is_trace_id
from fleettrio.wire.kinds import MESSAGE_KINDS, Kind

_NEWEST = 32

# Pairs of a `CallError` hint and its tool hint.
FIND_ID = (
    "find the id with `fleettrio inbox --all` or `fleettrio inbox --sent`",
    "use an id from a message or a fleet_send result",
)
FIND_RECEIVED_ID = ("fleettrio inbox --all", "use the id of a message you received")
FIND_SENT_ID = ("fleettrio inbox --sent", "use an id from a fleet_send result")


class Lookup:
    """Finds messages by reference. An agent can access its own messages; the operator can access all local ones."""

    def __init__(self, executor: Executor) -> None:
        self._gateway = executor.gateway
        self._store = executor.store
        self._human = executor.gateway.settings.me.human

    async def both(self, message_id: str, gid: Gid, *, or_older: bool = False) -> tuple[list[InboxRow], list[SentRow]]:
        """Return the inbox and outbox rows of a message. `or_older` is passed to the store's `find`."""
        if message_id == "@last":
            received, sent = await self._store.last_delivered(gid), await self._store.last_sent(gid)
            newest = max((row for row in (received, sent) if row is not None), key=lambda r: r.at, default=None)
            if newest is None:
                raise CallError(FAILED, "no-such-message", "you have not sent or received a message", *FIND_RECEIVED_ID)
            message_id = newest.msg_id
        if len(message_id) < MIN_ID_CHARS:
            text = f"{message_id!r} is too short for a message id, which needs at least its last {MIN_ID_CHARS} digits"
            raise CallError(USAGE, "usage", text, *FIND_ID)
        inbox, sent_rows = await self._store.find(message_id, allow_stale=or_older)
        if not or_older and any(self._gateway.outbox.latest(row).state != row.state for row in sent_rows):
            await self._store.wait_for_commits()  # another call may have reported the change already
            inbox, sent_rows = await self._store.find(message_id)
        if not inbox and not sent_rows:  # the message may be accepted but not yet committed
            sent_rows = [row for row in self._gateway.outbox.rows.values() if row.msg_id.endswith(message_id)]
        ids = {row.msg_id for row in inbox} | {row.msg_id for row in sent_rows}
        if not ids:
            text = f"no message id starts or ends with {message_id!r}"
            raise CallError(FAILED, "no-such-message", text, *FIND_ID)
        if len(ids) > 1:
            candidates = ", ".join(sorted(short_id(i) for i in ids)[:6])
            text = f"{message_id!r} matches several messages: {candidates}"
            raise CallError(USAGE, "ambiguous", text, "use one of these ids")
        return inbox, sent_rows

    async def trace_id(self, given: str, gid: Gid) -> TraceId:
        """Resolve a full or partial trace or message id. A full trace id need not be known locally."""
        if is_trace_id(given.lower()):
            return TraceId(given.lower())
        inbox, sent = await self._store.by_trace(given) if given != "@last" else ([], [])
        if not inbox and not sent:
            inbox, sent = await self.both(given, gid)
        traces = {row.trace_id for row in inbox} | {row.trace_id for row in sent}
        if len(traces) > 1:
            candidates = ", ".join(sorted(trace[-8:] for trace in traces)[:6])
            text = f"{given!r} matches several traces: {candidates}"
            raise CallError(USAGE, "ambiguous", text, "use one of these ids")
        return traces.pop()

    async def to_answer(self, message_id: str, gid: Gid) -> InboxRow:
        """Return the message to answer. `@last` is the one that `gid` got last, even if it is too late for it."""
        if message_id == "@last":
            return await self._last(await self._store.answer_target(gid, MAX_OPEN_QUESTIONS), gid)
        return await self.to_read(message_id, gid)

    async def readable(self, message_id: str, gid: Gid) -> InboxRow | SentRow:
        """Return a message whose body `gid` may read: the recipient's row if it may access that, or the sender's."""
        inbox, sent = await self.both(message_id, gid)
        if received := [row for row in inbox if gid in (row.gid, self._human)]:
            return next((row for row in received if row.gid == gid), received[0])
        if own := [row for row in sent if gid in (row.sender, self._human)]:
            return in_order(own)[0]
        raise CallError(FAILED, "not-yours", f"you did not send or receive {message_id}", *FIND_RECEIVED_ID)

    async def with_content(self, message_id: str, gid: Gid) -> InboxRow | SentRow:
        """Like `readable`, but refuse an erased message."""
        self.check_not_erased(row := await self.readable(message_id, gid))
        return row

    def check_not_erased(self, row: InboxRow | SentRow) -> None:
        if self._gateway.erasures.of(row):
            short = short_id(row.msg_id)
            raise CallError(FAILED, ERASED, f"{short} was erased", "if it is still needed, it must be sent anew")

    async def kept_body(self, row: SentRow) -> bytes | None:
        return self._gateway.scheduler.body(row) or await self._store.sent_body(row)

    async def sent_body(self, row: SentRow) -> bytes:
        """Return the body of a sent message. Raises `CallError` if it is not stored."""
        body = await self.kept_body(row)
        if body is not None:
            return body
        text = f"the body of the sent message {short_id(row.msg_id)} is not stored"
        if row.kind not in MESSAGE_KINDS:
            raise CallError(FAILED, "not-kept", f"{text}, because it is a {row.kind} request", *FIND_SENT_ID)
        hint = "it is older than `[store] retention_days`, or was sent while sent text was not kept"
        if not self._store.keep_sent:
            hint = "set `[store] keep_sent = true` and restart the daemon to keep the text of future messages"
        raise CallError(FAILED, "not-kept", text, hint)

    async def to_read(self, message_id: str, gid: Gid) -> InboxRow:
        """Return a received message whose body is to be read.

        As in `both`, `@last` may refer to a sent message. That raises `CallError`.
        """
        row = await self.readable(message_id, gid)
        if isinstance(row, InboxRow):
            return row
        if row.sender != gid:
            raise CallError(FAILED, "not-yours", f"message {message_id} was not sent to you", *FIND_RECEIVED_ID)
        text = f"{short_id(row.msg_id)} is a message that you sent, not one that you received"
        hint, tool_hint = FIND_RECEIVED_ID
        if last := await self._store.last_delivered(gid):
            short = short_id(last.msg_id)
            text += f"; the last message you received is {short}"
            hint, tool_hint = f"fleettrio show {short} --framed", f"fleet_read with id {short}"
        raise CallError(FAILED, "not-kept", text, hint, tool_hint)

    async def to_reply(self, message_id: str, gid: Gid) -> InboxRow:
        """Return the message to reply to.

        `@last` is the newest that accepts replies, never the answer to a question.
        """
        if message_id == "@last":
            return await self._last(await self._store.reply_target(gid), gid)
        return self._in_memory(message_id, gid) or await self.to_read(message_id, gid)

    def _in_memory(self, message_id: str, gid: Gid) -> InboxRow | None:
        """Find a message without querying the store.

        This covers most replies: those that give a full id, or the short id of the message delivered last.
        """
        latest = self._gateway.last_injected(gid)
        if latest is not None and message_id == short_id(latest.msg_id):
            return latest
        return self._gateway.ledger.get((MsgId(message_id), gid))

    async def _last(self, row: InboxRow | None, gid: Gid) -> InboxRow:
        if row is not None:
            return row
        if waiting := self._gateway.ledger.queue(gid).count:
            text = f"you have not fetched a message yet ({waiting} queued)"
            raise CallError(FAILED, "not-taken", text, "fleettrio inbox --take", tool_hint="call fleet_poll first")
        raise CallError(FAILED, "no-such-message", "you have not received a matching message", *FIND_RECEIVED_ID)

    async def sent(self, message_id: str, gid: Gid) -> SentRow:
        """Return a message that `gid` sent. For a broadcast, return the parent row."""
        return (await self.all_sent(message_id, gid))[0]

    async def all_sent(self, message_id: str, gid: Gid) -> list[SentRow]:
        """Return all rows of a message that `gid` sent. A broadcast's parent precedes its members."""
        if message_id == "@last":
            row = await self._store.last_sent(gid)
            if row is None:
                raise CallError(FAILED, "no-such-message", "you have not sent a message", *FIND_SENT_ID)
            message_id = row.msg_id
        sent = self._just_sent(message_id) or (await self.both(message_id, gid, or_older=True))[1]
        accessible = [row for row in sent if gid in (row.sender, self._human)]
        if not accessible:
            raise CallError(FAILED, "not-yours", f"{message_id} was not sent by you", *FIND_SENT_ID)
        return [await self.refresh(row) for row in in_order(accessible)]

    async def many_sent(self, message_ids: Sequence[str], gid: Gid) -> list[SentRow]:
        """Return `all_sent` of each message, with a single read for all the full ids."""
        if len(message_ids) == 1:
            return await self.all_sent(message_ids[0], gid)
        found = {message_id: self._just_sent(message_id) for message_id in message_ids}
        if missing := [message_id for message_id, rows in found.items() if not rows]:
            for row in await self._store.sent_by_ids(missing):
                found[row.msg_id].append(row)
        rows: list[SentRow] = []
        for message_id in message_ids:
            own = [self._gateway.outbox.latest(row) for row in found[message_id] if gid in (row.sender, self._human)]
            rows += in_order(own) or await self.all_sent(message_id, gid)
        return rows

    def _just_sent(self, message_id: str) -> list[SentRow]:
        """Find a direct message among the newest open ones by its full id, as a `wait` after a `send` does."""
        if task := self._gateway.outbox.tasks.get(MsgId(message_id)):
            return [task]
        newest = itertools.islice(reversed(self._gateway.outbox.rows.values()), _NEWEST)
        return [row for row in newest if row.msg_id == message_id and row.kind in (Kind.SEND, Kind.REPLY)]

    async def members(self, head: SentRow) -> list[SentRow]:
        """Return the per-recipient rows of a broadcast."""
        _, rows = await self._store.find(head.msg_id)
        return [await self.refresh(row) for row in rows if not row.is_head]

    async def replaced(self, message_id: str, sender: Gid, to: Sequence[str]) -> MsgId:
        """Return the id of the message to supersede, after checking that it went to one of the addresses in `to`."""
        older = await self.sent(message_id, sender)
        if older.state is SentState.SCHEDULED:
            short = short_id(older.msg_id)
            raise CallError(
                USAGE, "usage", f"{short} has not been sent yet", f"cancel {short}, then send its replacement"
            )
        _, rows = await self._store.find(older.msg_id)
        resolved = [self._gateway.roster.resolve(address) for address in to]
        gids = {target.gid for target in resolved if isinstance(target, Target)}
        # The send itself reports unknown addresses.
        if len(gids) == len(to) and not gids & {row.gid for row in rows}:
            short, reached = short_id(older.msg_id), [row for row in rows if not row.is_head]
            recipients = [self._gateway.roster.address(row.gid, row.to_host) for row in reached]
            how = "was broadcast to" if older.is_head else "was sent to"
            text = f"{short} {how} {', '.join(recipients) or 'no agents'}; its replacement must go to the same agent"
            if not recipients:
                raise CallError(USAGE, "usage", text)
            hint = f"fleettrio send {recipients[0]} --supersedes {short} 'text'"
            raise CallError(
                USAGE, "usage", text, hint, tool_hint=f"fleet_send to {recipients[0]} with supersedes {short}"
            )
        return older.msg_id

    async def refresh(self, row: SentRow) -> SentRow:
        """Return the current version of `row`, from memory if possible and otherwise from the store."""
        if row.pool or row.is_unassigned:  # its key may have changed
            stored = [] if row.msg_id in self._gateway.outbox.tasks else (await self._store.find(row.msg_id))[1]
            return self._gateway.outbox.latest(next(iter(stored), row))
        latest = self._gateway.outbox.get(row.key)
        return latest or await self._store.sent(row.msg_id, row.gid) or row
