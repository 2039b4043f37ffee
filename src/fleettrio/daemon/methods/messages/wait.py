"""The long-polling methods, which wait for replies, delivery receipts or new messages.

A call that times out returns an empty result. Its client is expected to call again, and still counts as listening in
between.
"""

from collections.abc import Mapping, Sequence

import msgspec
import trio

from fleettrio import schema
from fleettrio._util.answers import lacks_part
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model import calls
from fleettrio.core.model import requests as ask
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.envelopes import claim_of
from fleettrio.core.model.rows import InboxRow, InboxState, Key, SentRow
from fleettrio.daemon.agents.bodies import load_for_delivery
from fleettrio.daemon.agents.drift import announce_worktree
from fleettrio.daemon.agents.framing import frame_for_display, is_from_foreign_operator
from fleettrio.daemon.methods.messages.long_answers import restore_answers
from fleettrio.daemon.methods.messages.watch import CHECK_S, Watcher
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed, CallGroup
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.results import abandon_on_cancel, mark_returned, result_within
from fleettrio.daemon.socket.service import BatchHandler, BatchItem, Connection, Handler
from fleettrio.daemon.views.addresses import restore_names
from fleettrio.daemon.views.awaited import ORDINARY, Awaited, Status
from fleettrio.daemon.views.broadcast import in_order
from fleettrio.daemon.views.digest import Digests
from fleettrio.daemon.views.files import file_views, hold_notes
from fleettrio.daemon.views.holds import hold_of
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid, MsgId, short_id
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema.messages import Ack, Outcome, Watch, Watched
from fleettrio.transports.tools import SHELL, Interface
from fleettrio.wire.gids import is_gid
from fleettrio.wire.kinds import Kind

_TOOLS = Interface(tools=True)
_REPLIES = (Kind.REPLY, Kind.ANSWER)


class WaitMethods:
    """Handlers for `wait`, `watch`, `pull`, `confirm` and `ack`."""

    def __init__(self, executor: Executor, lookup: Lookup, viewer: Viewer) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._store = executor.store
        self._lookup = lookup
        self._viewer = viewer
        self._digests = Digests(executor)
        self._watchers: dict[str, Watcher] = {}
        self._told: dict[str, dict[Key, Status]] = {}
        """For each session, the statuses in its last `wait` result that were not ordinary."""

    def methods(self) -> dict[str, Handler]:
        return {"wait": self.wait, "watch": self.watch, "pull": self.pull, "confirm": self.confirm, "ack": self.ack}

    def batch_handlers(self) -> dict[str, BatchHandler]:
        return {"ack": BatchHandler(lambda _: True, self._ack_batch)}

    async def wait(self, params: schema.Wait, caller: Caller, connection: Connection) -> schema.Waited:
        gid = identity_of(caller)
        rows = await self._awaited_rows(params, gid)
        waited_for = tuple(row for row in rows if not row.is_head)
        group = self._executor.calls.group()
        call = self._executor.calls.new(group)
        await self._executor.handle(
            ask.WaitRequested(
                call, connection.session, gid, waited_for, params.until, params.questions, params.max_answers
            )
        )
        result = await self._result_unless_stalled(group, call, waited_for, params, connection)
        is_framed = params.framed and not caller.is_operator
        is_done = isinstance(result, calls.WaitResult) and not result.questions
        if result is None:
            if params.questions:
                await self._executor.handle(ask.CallAgain(connection.session, gid))
            rows = [await self._lookup.refresh(row) for row in rows]
            await mark_returned(rows, self._executor)
            result = calls.WaitResult(tuple(row for row in rows if not row.is_head), (), 0)
        assert isinstance(result, calls.WaitResult)
        async with abandon_on_cancel(self._executor, (call,), connection):
            rows = in_order([*(row for row in rows if row.is_head), *result.rows])
            if params.changes and params.limit_s:  # otherwise the client only reads the status, and has yet to wait
                self._told[connection.session] = self._awaited().statuses(rows)
            earlier = await self._earlier_replies(rows, result.answers) if params.until == "answer" else []
            is_last = is_done and not result.answers  # otherwise the next call offers the replies that are queued
            queued = {reply.msg_id for reply in earlier if reply.state is InboxState.WAITING and not is_last}
            return schema.Waited(
                is_done,
                await self._views(rows, caller),
                await self.load_messages(result.answers, caller, is_framed=is_framed),
                result.cursor,
                await self.load_messages(result.questions, caller, is_framed=is_framed),
                await self._load_again([reply for reply in earlier if reply.msg_id not in queued], caller, is_framed),
                [
                    position
                    for position, row in enumerate(rows)
                    if not calls.is_awaited(row, params.until) and row.answered_by not in queued
                ],
            )

    async def watch(self, params: Watch, caller: Caller, connection: Connection) -> Watched:
        gid, is_framed = identity_of(caller), params.framed and not caller.is_operator
        rows = [row for row in await self._awaited_rows(params, gid) if not row.is_head]
        if (watcher := self._watchers.get(connection.session)) is None:
            watcher = self._watchers[connection.session] = Watcher(self._executor, connection.session)
        await watcher.add(gid, rows, params.until, questions=params.questions)
        finished, changed, questions = await watcher.progress(min(params.limit_s, MAX_POLL_S))
        offered = [key for result in finished for key in result.answers]
        rows = [row for result in finished for row in result.rows]
        loaded = await self.load_messages(offered, caller, is_framed=is_framed)
        loaded += await self._load_again(await self._earlier_replies(rows, offered), caller, is_framed)
        replies = {reply.msg_id: reply for reply in loaded}
        views, changes = await self._views(rows, caller), await self._views(changed, caller)
        if not all(self._gateway.roster.knows(row.gid) for row in rows):
            await restore_names(self._executor, views)
            for view in views:
                if (reply := replies.get(view.answered_by or "")) and reply.sender.startswith(f"{view.gid[:8]}@"):
                    reply.sender = view.recipient
        return Watched(
            [Outcome(view, replies.get(view.answered_by or "")) for view in views],
            [view for view in changes if view.state == "held" and view.reason and view.reason == view.wait_reason],
            await self.load_messages(questions, caller, is_framed=is_framed),
            changes,
        )

    async def pull(self, params: schema.Pull, caller: Caller, connection: Connection) -> schema.Pulled:
        while (pulled := await self._pull(params, caller, connection)) is None:
            pass
        return pulled

    async def _pull(self, params: schema.Pull, caller: Caller, connection: Connection) -> schema.Pulled | None:
        """Fetch one batch. Return None if all of its messages were damaged: others may be queued behind them."""
        gid = identity_of(caller)
        sender = self._sender_gid(params.sender) if params.sender else None
        limit = max(1, min(params.limit, 200))
        interface = _TOOLS if caller.uses_tools else SHELL
        msg_id = None if isinstance(params.id, msgspec.UnsetType) else MsgId(params.id)
        if msg_id is not None and sender is not None:
            raise CallError(USAGE, "usage", "`id` cannot be combined with `sender`", "omit one of them")
        if msg_id is not None and (entity := self._gateway.roster.entities.get(gid)) and entity.takes == "push":
            raise CallError(USAGE, "usage", "a push agent cannot fetch a message by id", "omit `id`")
        await announce_worktree(gid, self._executor)
        call = self._executor.calls.new()
        has_failures = await self._digests.has_failures(gid)  # they are reported without waiting
        wait = params.wait_s > 0 and msg_id is None and not has_failures
        await self._executor.handle(
            ask.PullRequested(call, connection.session, gid, limit, wait, sender, msg_id, params.listen)
        )
        limit_s = min(params.wait_s, MAX_POLL_S) if wait else MAX_POLL_S
        if (result := await result_within(self._executor, call, connection, trio.move_on_after(limit_s))) is not None:
            assert isinstance(result, calls.Offered)
            async with abandon_on_cancel(self._executor, (call,), connection):
                messages = await self.load_messages(result.keys, caller)
                if msg_id is not None:
                    return schema.Pulled(messages, result.cursor)
                if messages or not result.keys:
                    notes = hold_notes(self._gateway, gid, sender) if len(result.keys) < limit else []
                    failed = await self._digests.take_failures(gid, interface)
                    return schema.Pulled(messages, result.cursor, failed, notes)
            return None
        if wait and not params.listen:
            await self._executor.handle(ask.CallAgain(connection.session, gid))
        failed = await self._digests.take_failures(gid, interface)
        return schema.Pulled([], 0, failed, hold_notes(self._gateway, gid, sender))

    async def confirm(self, params: schema.Confirm, caller: Caller, connection: Connection) -> schema.Done:
        identity_of(caller)
        await self._executor.request(
            ask.Confirmed(NEW_CALL, connection.session, params.cursor), session=connection.session
        )
        return schema.Done()

    async def ack(self, params: Ack, caller: Caller, connection: Connection) -> schema.Done:
        event = ask.Acknowledged(NEW_CALL, identity_of(caller), tuple(map(MsgId, params.ids)), not params.background)
        await self._executor.request(event, session=connection.session)
        return schema.Done()

    async def _ack_batch(self, items: Sequence[BatchItem], caller: Caller, connection: Connection) -> None:
        ids = [msg_id for item in items for msg_id in item.params.ids]
        done = await self.ack(Ack(ids, all(item.params.background for item in items)), caller, connection)
        for item in items:
            item.answer(done)

    async def on_disconnect(self, connection: Connection, *, hung_up: bool = True) -> None:
        """Requeue the messages that a disconnected client was offered but did not acknowledge."""
        if watcher := self._watchers.pop(connection.session, None):
            watcher.close()
        self._told.pop(connection.session, None)
        await self._executor.handle(ask.CallEnded(None, connection.session, gone=True, hung_up=hung_up))

    # --- helpers

    async def _awaited_rows(self, params: schema.Wait | Watch, gid: Gid) -> list[SentRow]:
        if params.until not in ("answer", "delivered"):
            raise CallError(USAGE, "usage", f"cannot wait until {params.until!r}", "use answer or delivered")
        return await self._lookup.many_sent(params.ids, gid)

    async def _result_unless_stalled(
        self, group: CallGroup, call: int, rows: Sequence[SentRow], params: schema.Wait, connection: Connection
    ) -> object:
        """Wait like `result_within`, but time out early if the client should hear of one of `rows` first."""
        executor, results = self._executor, list[tuple[int, object]]()
        deadline, told = trio.current_time() + min(params.limit_s, MAX_POLL_S), self._told.get(connection.session, {})
        try:
            async with abandon_on_cancel(executor, (call,), connection):
                while not results:
                    with trio.move_on_at(min(deadline, trio.current_time() + CHECK_S)):
                        results = await group.next_results()
                    if not results and (trio.current_time() >= deadline or self._has_news(rows, params, told)):
                        await executor.handle(ask.CallTimedOut(call, connection.session))
                        results = await group.next_results()
        finally:
            group.drop(call)
        if isinstance(result := results[0][1], Fail):
            raise CallFailed(result)
        return result

    def _has_news(self, rows: Sequence[SentRow], params: schema.Wait, told: Mapping[Key, Status]) -> bool:
        """Return whether a message is held, has a new status, or has won a claim and so outdates its copies."""
        gateway, now, awaited = self._gateway, self._executor.clock.now(), self._awaited()
        return any(
            (claim_of(row) if row.answered_by else hold_of(row, gateway, now))
            or (
                params.changes
                and calls.is_awaited(row, params.until)
                and awaited.status(row) != told.get(row.key, ORDINARY)
            )
            for row in map(gateway.outbox.latest, rows)
        )

    def _awaited(self) -> Awaited:
        return Awaited(self._gateway, self._executor.clock.now())

    async def _views(self, rows: Sequence[SentRow], caller: Caller) -> list[schema.MessageView]:
        """Build the views of awaited messages, which say what each waits for."""
        rows = [self._with_reply_recorded(row) for row in rows]
        views, awaited = await self._viewer.sent(rows, tools=caller.uses_tools), self._awaited()
        for position, row in enumerate(in_order(rows)):
            view = views[position] = awaited.view(views[position], row, tools=caller.uses_tools)
            if view.exit_code and may_rerun(row):
                view.rerunnable = True
        return views

    def _with_reply_recorded(self, row: SentRow) -> SentRow:
        """Update a row that the core returned with its reply, just before it recorded the message as answered."""
        latest = self._gateway.outbox.latest(row)
        return latest if row.answered_by and latest.answered_by == row.answered_by else row

    async def _earlier_replies(self, rows: Sequence[SentRow], offered: Sequence[Key]) -> list[InboxRow]:
        """Return the replies to `rows` that were not offered to this call. A failed one must not be used."""
        keys = [key for row in rows if row.answered_by and (key := (row.answered_by, row.sender)) not in offered]
        stored = await self._store.lookup_inbox(keys) if keys else []
        if not all(stored):  # the core knows of a reply before its commit, which a read does not wait for
            await self._store.wait_for_commits()
            stored = await self._store.lookup_inbox(keys)
        return [row for row in stored if row is not None and row.state is not InboxState.FAILED]

    async def _load_again(self, rows: Sequence[InboxRow], caller: Caller, is_framed: bool) -> list[schema.InboxMessage]:
        messages = await self.load_messages([row.key for row in rows], caller, is_framed=is_framed) if rows else []
        return [msgspec.structs.replace(message, repeat=True) for message in messages]

    async def load_messages(
        self, keys: Sequence[Key], caller: Caller, *, is_framed: bool = False
    ) -> list[schema.InboxMessage]:
        """Load messages and their bodies for a client. With `is_framed`, add the framed text that an agent reads.

        A long answer is restored from its attachment, except in what a model reads.
        """
        cached = [self._gateway.ledger.get(key) for key in keys]
        rows = cached if all(cached) else await self._store.lookup_inbox(keys)
        stored = await load_for_delivery(keys, self._executor)
        messages = [
            schema.InboxMessage(
                msg_id=row.msg_id,
                short=short_id(row.msg_id),
                kind=row.kind,
                sender=self._gateway.leads.correspondent(row),
                gid=row.gid,
                trace_id=row.trace_id,
                ts=row.ts,
                expires_at=row.expires_at,
                re=row.re,
                intent=row.intent,
                auto=row.auto,
                repeat=row.repeat,
                wants_reply=row.wants_reply,
                stale=row.stale,
                body=message.body,
                framed=frame_for_display(row, message.body, self._executor).framed if is_framed else "",
                sender_gid=row.sender,
                depth=row.depth,
                files=file_views(row.files) if row.files else [],
                foreign_operator=is_from_foreign_operator(row, self._gateway),
                incomplete=row.kind in _REPLIES and lacks_part(message.body, is_auto=row.auto),
            )
            for row, message in zip(rows, stored, strict=True)
            if row is not None and message is not None
        ]
        if hosts := {row.msg_id: row.from_host for row in rows if row and row.files}:
            with_files = ((each, hosts[MsgId(each.msg_id)]) for each in messages if each.files)
            await restore_answers(with_files, self._executor, keeps_body=caller.uses_tools)
        return messages

    def _sender_gid(self, address: str) -> Gid:
        if is_gid(address):
            return Gid(address)
        target = self._gateway.roster.resolve(address)
        if isinstance(target, Target):
            return target.gid
        raise CallError(FAILED, "no-such-sender", target.message, target.hint, target.tool_hint)
