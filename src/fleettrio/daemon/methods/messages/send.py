"""The methods that send messages: validate the request, pass it to the core and format the result.

The messages of one `send_many` call, or of several `send` requests read at once, reach the core as a single batch. Each
is answered as soon as its own publish results are known.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter
from typing import Any

import msgspec

from fleettrio import schema
from fleettrio._accel import leaf_of
from fleettrio._util.durations import format_duration
from fleettrio.client.earlier_runs import unknown_key
from fleettrio.core.control.claims import split_key
from fleettrio.core.fleet.roster import Target
from fleettrio.core.model import calls
from fleettrio.core.model import requests as ask
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.depth import HopContext
from fleettrio.core.model.rows import InboxRow, SentRow, SentState
from fleettrio.daemon.methods.agents.claims import check_key
from fleettrio.daemon.methods.messages.attachments import Attachments, body_for
from fleettrio.daemon.methods.messages.causal import WorktreeSnapshots
from fleettrio.daemon.methods.messages.heads import Heads
from fleettrio.daemon.methods.messages.long_answers import fit_reply
from fleettrio.daemon.methods.messages.projects import ProjectRules
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError, failure
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.results import abandon_on_cancel, mark_returned
from fleettrio.daemon.socket.service import BatchHandler, BatchItem, Connection, Handler
from fleettrio.daemon.views.lookup import Lookup
from fleettrio.daemon.views.messages import Viewer, sent_status, sent_view
from fleettrio.daemon.views.queued import link_warnings
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.errors import FAILED, USAGE, FleetTrioError
from fleettrio.ids import Gid, TraceId, WallMs, short_id
from fleettrio.send_options import SEND_OPTIONS
from fleettrio.transports.text.sanitise import error_line
from fleettrio.wire.envelope import decode_envelope, encode_envelope
from fleettrio.wire.kinds import Kind, format_duration_ms, longest_lifetime_ms
from fleettrio.wire.selectors import parse_selector

_EXPIRES_EXAMPLE = ("--expires 10m", "expires_s=600")
_LIFETIMES = {
    Kind.SEND: ("a message with when={when}", _EXPIRES_EXAMPLE),
    Kind.BROADCAST: ("a broadcast", _EXPIRES_EXAMPLE),
    Kind.COORD: ("a message to another fleet", _EXPIRES_EXAMPLE),
    Kind.ASK: ("a question", ("--timeout 2m", "timeout_s=120")),
}
"""For error messages: the subject of each duration, and a valid example as a flag and as a tool argument."""
_DELAYS = {
    "--after": ("a scheduled send", ("--after 30m", "after_s=1800")),
    "--remind": ("a reminder", ("--remind 30m", "remind_s=1800")),
}
_MAX_DELAY_MS = 365 * 86_400_000
_RETRY_MS = 600_000
"""For this long, a repeated key is taken for a retry. Later, its result could be mistaken for a new one."""
_FORMATTED_RANGE_MS = (1000, 10**12)

_EXCLUSIVE = {name: option for name, option in SEND_OPTIONS.items() if option.excludes}
_exclusive_values = attrgetter(*_EXCLUSIVE)

_NO_ROWS: tuple[SentRow, ...] = ()
_NO_GIDS = frozenset[Gid]()
_Event = ask.SendRequested | ask.ScheduleRequested
_Formatter = Callable[[object, WallMs], schema.SendResult | schema.Sent]


def lifetime_ms(seconds: float, kind: Kind, when: str = "idle") -> int:
    """Convert a message lifetime to milliseconds. Raises `CallError` if it is out of range for `kind`."""
    subject, example = _LIFETIMES[kind]
    return _validate_duration(seconds, subject.format(when=when), longest_lifetime_ms(kind, when), example)


def delay_ms(seconds: float, option: str) -> int:
    """Convert the delay given for `option` to milliseconds; 0 means unset. Raises `CallError` if out of range."""
    if not seconds:
        return 0
    subject, example = _DELAYS[option]
    return _validate_duration(seconds, subject, _MAX_DELAY_MS, example)


def failure_text(cause: bytes) -> str:
    """Return the cause of a worker's failure as one sanitised line."""
    return error_line(cause, len(cause) + 1) or "no cause was given"


def _validate_duration(seconds: float, subject: str, max_ms: int, example: tuple[str, str]) -> int:
    ms = seconds * 1000
    if 1 <= ms <= max_ms:
        return int(ms)
    low, high = _FORMATTED_RANGE_MS
    duration = format_duration_ms(int(ms)) if low <= ms < high else f"{seconds:g} s"
    wrong = "too short" if ms < 1 else "too long" if ms > max_ms else "not a valid duration"  # the last is NaN
    text = f"{duration} is {wrong} for {subject}: the range is 1 ms to {format_duration_ms(max_ms)}"
    flag, argument = example
    raise CallError(USAGE, "lifetime", text, f"for example {flag}", tool_hint=f"for example {argument}")


class SendMethods:
    """Handlers for sends, broadcasts, replies and retries."""

    def __init__(self, executor: Executor, lookup: Lookup, viewer: Viewer, heads: Heads | None = None) -> None:
        self._executor = executor
        self._gateway = executor.gateway
        self._lookup = lookup
        self._viewer = viewer
        self._attachments = Attachments(executor)
        self._snapshots = WorktreeSnapshots(executor)
        self._projects = ProjectRules(executor.gateway, heads)

    def methods(self) -> dict[str, Handler]:
        return {
            "send": self.send,
            "send_many": self.send_many,
            "broadcast": self.broadcast,
            "coord": self.coord,
            "reply": self.reply,
            "retry": self.retry,
        }

    def batch_handlers(self) -> dict[str, BatchHandler]:
        """Return the batch handlers. Only sends that need no look-up are batched."""
        return {"send": BatchHandler(_is_plain, self._send_batch)}

    # --- direct messages

    async def send(self, params: schema.Send, caller: Caller, connection: Connection) -> schema.SendResult:
        if params.rerun_failed and params.key and not await self.rows_for_key(params.key, identity_of(caller)):
            problem = unknown_key()
            raise CallError(problem.exit_code, problem.reason, str(problem), problem.hint)
        found: list[schema.SendResult | FleetTrioError] = []
        await self._send_batch([BatchItem(params, found.append)], caller, connection)
        (result,) = found
        if isinstance(result, FleetTrioError):
            raise result
        if params.files:
            result.warnings += await self._attachments.pushed(view.msg_id for view in result.messages)
        return result

    async def send_many(self, params: schema.SendMany, caller: Caller, connection: Connection) -> schema.SentMany:
        """Send several messages. Each succeeds or fails independently."""
        sent = [schema.Sent() for _ in params.messages]

        def keep(number: int, result: schema.Sent | FleetTrioError) -> None:
            sent[number] = not_sent(result, caller) if isinstance(result, FleetTrioError) else result

        items = [BatchItem(each, partial(keep, number)) for number, each in enumerate(params.messages)]
        await self._submit_batch(items, caller, connection, self._compact_result)
        with_files = [result for result, each in zip(sent, params.messages, strict=True) if each.files]
        if with_files:
            await self._attachments.pushed(status.msg_id for result in with_files for status in result.messages)
        for result in with_files:
            result.warnings += self._attachments.warnings(status.msg_id for status in result.messages)
        if self._gateway.ssh.links and caller.is_operator:
            self._warn_of_sleep(params.messages, sent, identity_of(caller))
        return schema.SentMany(sent)

    def _warn_of_sleep(self, requests: Sequence[schema.Send], results: Sequence[schema.Sent], sender: Gid) -> None:
        """Add a warning to the last open task of a pool that this host reaches through its ssh link."""
        last = {
            tuple(request.to): result
            for request, result in zip(requests, results, strict=True)
            if request.any and any(not each.exit_code and each.state != "answered" for each in result.messages)
        }
        for pool, result in last.items():
            hosts = sorted({member.host for member in self._gateway.pools.members.of(pool, sender)})
            if host := next(filter(self._gateway.ssh.crosses, hosts), None):
                result.warnings.append(
                    "this machine must stay awake, because it hands out the pool's tasks; "
                    f"to leave work overnight, use `fleettrio run FILE --on {host}`"
                )

    async def _send_batch(self, items: Sequence[BatchItem], caller: Caller, connection: Connection) -> None:
        await self._submit_batch(items, caller, connection, partial(self._full_result, caller))

    async def _submit_batch(
        self, items: Sequence[BatchItem], caller: Caller, connection: Connection, to_result: _Formatter
    ) -> None:
        """Submit the sends to the core as one batch, and answer each as its result arrives."""
        sender, wall = identity_of(caller), self._now()
        known = await self._rows_by_key([item.params.key for item in items], sender)
        group, answers = self._executor.calls.group(), dict[int, Callable[[Any], None]]()
        events: dict[int, _Event] = {}
        warnings: dict[int, list[str]] = {}
        for item in items:
            call = self._executor.calls.new(group)
            try:
                rows = known.get(item.params.key, _NO_ROWS)
                events[call] = await self._build_request(item.params, caller, sender, call, rows, wall, warnings)
            except FleetTrioError as problem:
                group.drop(call)
                item.answer(problem)
            else:
                answers[call] = item.answer
        async with abandon_on_cancel(self._executor, group.open, connection):
            checks = self._executor.readiness_events(self._local_push_recipients(events.values()))
            await self._executor.handle(*checks, *events.values())
            while results := await group.next_results():
                now = self._now()
                for call, result in results:
                    answer = CallFailed(result) if type(result) is Fail else to_result(result, now)
                    if call in warnings and not isinstance(answer, CallFailed):
                        answer.warnings = warnings[call] + answer.warnings
                    answers[call](answer)
                returned = (row for _, result in results if type(result) is not Fail for row in self._rows(result))
                await mark_returned(returned, self._executor)

    def _local_push_recipients(self, events: Iterable[_Event]) -> Iterator[Gid]:
        """Yield the local recipients that use push delivery."""
        if not self._executor.workers:
            return
        for event in events:
            for address in event.to if isinstance(event, ask.SendRequested) else ():
                target = self._gateway.roster.resolve(address)
                if isinstance(target, Target) and target.gid in self._executor.workers:
                    yield target.gid

    async def _build_request(
        self,
        params: schema.Send,
        caller: Caller,
        sender: Gid,
        call: int,
        known: tuple[SentRow, ...],
        wall: WallMs,
        warnings: dict[int, list[str]],
    ) -> _Event:
        """Validate a send and build its core request, adding to `warnings[call]`. Raises `CallError` if invalid."""
        if not params.to:
            hint, tool_hint = "fleettrio send NAME 'text'", "call fleet_send with `to`"
            raise CallError(USAGE, "usage", "no recipient was given", hint, tool_hint)
        if any(_exclusive_values(params)):
            _check_conflicts(params)
        if params.attempts or params.fresh:
            _check_task_options(params)
        if params.budget and not caller.is_operator:
            raise CallError(FAILED, "not-a-person", "only the operator can set a budget", "omit --budget")
        expires_s, after_ms = params.expires_s, delay_ms(params.after_s, "--after")
        expires_in_ms = None if expires_s is None else lifetime_ms(expires_s, Kind.SEND, params.when)
        if params.claim:
            check_key(params.claim)
        snapshot, shared = (
            (None, _NO_GIDS)
            if _is_plain(params)
            else await self._snapshots.for_send(params, caller, warnings.setdefault(call, []))
        )
        addresses: Sequence[str] = params.to
        if snapshot or params.any or params.same_project or params.directory or self._gateway.settings.same_project:
            addresses = await self._projects.recipients(params, caller, snapshot, known, warnings.setdefault(call, []))
        to = self._unique_recipients(self._expand_roles(addresses) if params.claim else addresses)
        if params.on_stale == "drop":
            warnings.setdefault(call, []).extend(self._snapshots.unchecked(to))
        supersedes = await self._lookup.replaced(params.supersedes, sender, to) if params.supersedes else None
        files = await self._attachments.field(params.files, snapshot) if params.files else None
        request = ask.SendRequested(
            call=call,
            sender=sender,
            to=to,
            body=params.body if files is None else body_for(params.body),
            files=files,
            msg_ids=self._executor.new_msg_ids(1 if params.any else len(to), wall),
            trace_id=self._executor.new_trace_id(),
            when=params.when,
            intent=params.intent,
            priority=params.priority,
            expires_in_ms=expires_in_ms,
            wants_reply=params.wants_reply,
            live=params.live,
            any=params.any is True,
            attempts=params.attempts or 1,
            fresh=params.fresh is True,
            queue=None if params.queue is msgspec.UNSET else params.queue,
            supersedes=supersedes,
            on_stale="drop" if params.on_stale == "drop" else None,
            worktree=snapshot,
            shared=shared,
            claim=params.claim,
            remind_ms=delay_ms(params.remind_s, "--remind") or None,
            is_call=params.call is True and not after_ms,
            budget=params.budget or None,
            step=self.declared_hop(sender, params.depth),
            key=params.key,
            known=known,
            replaces=self._failed_rows(params.key, known) if params.rerun_failed else None,
        )
        if known and not request.replaces and (age_ms := wall - known[0].ts) > _RETRY_MS:
            text = (
                f"this was sent {format_duration(age_ms // 60_000 * 60)} ago with the same key, and is not sent again"
            )
            warnings.setdefault(call, []).append(text)
        return ask.ScheduleRequested(call, request, after_ms) if after_ms else request

    def _failed_rows(self, key: str, known: Sequence[SentRow]) -> tuple[SentRow, ...]:
        """Return the rows that a rerun replaces. A message to several recipients must have failed for all of them."""
        if not key:
            text = "a rerun needs the key with which the message was first sent"
            raise CallError(USAGE, "usage", text, "add --key", "add key")
        rows = tuple(map(self._gateway.outbox.latest, known))
        return rows if all(map(may_rerun, rows)) else _NO_ROWS

    # --- other message kinds

    async def broadcast(self, params: schema.Broadcast, caller: Caller, connection: Connection) -> schema.SendResult:
        sender = identity_of(caller)
        expires_in_ms = None if params.expires_s is None else lifetime_ms(params.expires_s, Kind.BROADCAST)
        known = await self.rows_for_key(params.key, sender)
        request = ask.BroadcastRequested(
            call=NEW_CALL,
            sender=sender,
            group=params.group,
            body=params.body,
            msg_id=self._executor.new_msg_id(),
            trace_id=self._executor.new_trace_id(),
            when=params.when,
            intent=params.intent,
            priority=params.priority,
            expires_in_ms=expires_in_ms,
            wants_reply=params.wants_reply,
            key=params.key,
            known=known,
        )
        return await self.submit(request, caller, connection)

    async def coord(self, params: schema.Coord, caller: Caller, connection: Connection) -> schema.SendResult:
        sender = identity_of(caller)
        expires_in_ms = None if params.expires_s is None else lifetime_ms(params.expires_s, Kind.COORD)
        known = await self.rows_for_key(params.key, sender)
        request = ask.CoordRequested(
            call=NEW_CALL,
            sender=sender,
            coord_id=params.coord_id,
            body=params.body,
            msg_id=self._executor.new_msg_id(),
            trace_id=self._executor.new_trace_id(),
            expires_in_ms=expires_in_ms,
            key=params.key,
            known=known,
        )
        return await self.submit(request, caller, connection)

    async def reply(self, params: schema.Reply, caller: Caller, connection: Connection) -> schema.SendResult:
        sender = identity_of(caller)
        if params.failed:
            return await self._report_failure(params, sender)
        known = await self.rows_for_key(params.key, sender)
        original = await self._lookup.to_reply(params.re, sender)
        params = await fit_reply(params, original.from_host, self._executor)
        files = await self._attachments.field(params.files) if params.files else None
        body = params.body if files is None else body_for(params.body)
        if caller.is_operator and self._is_follow_up(original, sender, known):
            task = ask.SendRequested(
                call=NEW_CALL,
                sender=sender,
                to=(original.sender,),
                body=body,
                files=files,
                msg_ids=(self._executor.new_msg_id(),),
                trace_id=original.trace_id,
                wants_reply=True,
                queue=True,
                key=params.key,
                known=known,
            )
            result = await self.submit(task, caller, connection)
            await self._executor.request(ask.Acknowledged(NEW_CALL, sender, (original.msg_id,)))
            return result
        request = ask.ReplyRequested(
            call=NEW_CALL,
            sender=sender,
            original=original,
            body=body,
            files=files,
            msg_id=self._executor.new_msg_id(),
            key=params.key,
            known=known,
        )
        return await self.submit(request, caller, connection)

    def _is_follow_up(self, original: InboxRow, operator: Gid, known: Sequence[SentRow]) -> bool:
        """Return whether the operator replies to an agent's answer. That is a new task, since no reply wants one."""
        if original.kind != Kind.REPLY or original.gid != operator:
            return False
        if known:
            return known[0].kind == Kind.SEND
        author = self._gateway.roster.find(original.sender)
        return author is not None and author.name != "human"

    async def _report_failure(self, params: schema.Reply, sender: Gid) -> schema.SendResult:
        if params.files:
            raise CallError(USAGE, "usage", "a failure cannot have attachments", "send them in a separate message")
        original = await self._lookup.to_reply(params.re, sender)
        event = ask.FailureReported(NEW_CALL, original, failure_text(params.body))
        warnings = await self._executor.request(event, tuple)
        return schema.SendResult(original.trace_id, [], list(warnings))

    async def retry(self, params: schema.Retry, caller: Caller, connection: Connection) -> schema.SendResult:
        row, *members = await self._lookup.all_sent(params.id, identity_of(caller))
        self._lookup.check_not_erased(row)
        body = await self._lookup.kept_body(row) if params.body is msgspec.UNSET else params.body
        if body is None:
            text = f"the body of {short_id(row.msg_id)} was not kept"
            raise CallError(USAGE, "no-body", text, "pass the original body, or send a new message")
        if leaf_of(row.header, body) != row.leaf:
            text = f"cannot retry {short_id(row.msg_id)} with a different body"
            raise CallError(USAGE, "other-body", text, "pass the original body, or send a new message")
        row = self._under_current_ids(row, body)
        retry = ask.BroadcastRetryRequested(NEW_CALL, (row, *members), body)
        return await self.submit(retry if row.is_head else ask.RetryRequested(NEW_CALL, row, body), caller, connection)

    # --- helpers

    def _under_current_ids(self, row: SentRow, body: bytes) -> SentRow:
        """Give a failed message from before this host joined its fleet a header with the current gids and host id."""
        envelope, me = decode_envelope(row.header), self._gateway.settings.me
        if row.kind == Kind.COORD or envelope.sender == row.sender:
            return row
        if row.state is not SentState.FAILED or row.kind not in (Kind.SEND, Kind.REPLY):
            text = f"cannot retry {short_id(row.msg_id)}, which was sent before this host joined fleet {me.fleet_id}"
            raise CallError(USAGE, "not-retryable", text, "send a new message")
        arbiter, key = split_key(envelope.claim or "")
        claim = f"{me.host}:{key}" if arbiter == envelope.host else envelope.claim
        current = msgspec.structs.replace(
            envelope, sender=row.sender, to=row.gid, host=me.host, key_gen=me.key_gen, claim=claim
        )
        header = encode_envelope(current)
        return msgspec.structs.replace(row, header=header, leaf=leaf_of(header, body))

    def _expand_roles(self, addresses: Sequence[str]) -> list[str]:
        """Expand roles and groups. A message with a claim is sent to every match and delivered to one."""
        roster, to = self._gateway.roster, list[str]()
        for address in addresses:
            matching = roster.matching(address) if parse_selector(address) else ()
            to += [target.gid for target in matching] or [address]
        return to

    def _unique_recipients(self, to: Sequence[str]) -> tuple[str, ...]:
        """Remove addresses that resolve to the same recipient as an earlier one."""
        if len(to) == 1:
            return tuple(to)
        found: dict[str, str] = {}
        for address in to:
            target = self._gateway.roster.resolve(address)
            found.setdefault(target.gid if isinstance(target, Target) else address, address)
        return tuple(found.values())

    async def _rows_by_key(self, keys: Iterable[str], sender: Gid) -> Mapping[str, tuple[SentRow, ...]]:
        """Return the stored rows for each of the sender's idempotency keys."""
        given = {key for key in keys if key}
        return await self._executor.store.rows_by_key(given, sender) if given else {}

    def declared_hop(self, sender: Gid, depth: int | msgspec.UnsetType) -> HopContext | None:
        """Return the depth that a program gave. A push agent's is not used, so that it stays under the loop guard."""
        if depth is msgspec.UNSET or sender == self._gateway.settings.me.human:
            return None
        entity = self._gateway.roster.entities.get(sender)
        return HopContext(depth) if entity is not None and entity.takes == "pull" else None

    async def rows_for_key(self, key: str, sender: Gid) -> tuple[SentRow, ...]:
        """Return the stored rows for one of the sender's idempotency keys."""
        return (await self._rows_by_key([key], sender)).get(key, _NO_ROWS)

    async def submit(self, request: ask.Request, caller: Caller, connection: Connection) -> schema.SendResult:
        """Pass a request that sends a message to the core, and convert the result to a response for `caller`."""
        rows = self._rows(await self._executor.request(request, calls.Accepted, session=connection.session))
        await mark_returned(rows, self._executor)
        warnings = await self._attachments.pushed(row.msg_id for row in rows) if rows and rows[0].files else []
        if self._gateway.ssh.down_since:
            warnings += link_warnings(rows, self._gateway, self._now())
        return schema.SendResult(_trace_of(rows), await self._viewer.sent(rows, tools=caller.uses_tools), warnings)

    def _full_result(self, caller: Caller, result: object, now: WallMs) -> schema.SendResult:
        """Build the response to an immediate or scheduled `send`. Unlike `submit`, this never reads the store."""
        rows = self._rows(result)
        views = [sent_view(row, self._gateway, now, tools=caller.uses_tools) for row in rows]
        if self._gateway.ssh.down_since:
            return schema.SendResult(_trace_of(rows), views, link_warnings(rows, self._gateway, now))
        return schema.SendResult(_trace_of(rows), views)

    def _compact_result(self, result: object, now: WallMs) -> schema.Sent:
        sent = schema.Sent()
        for row in self._rows(result):
            sent.messages.append(status := sent_status(row, self._gateway))
            if status.exit_code:
                status.rerunnable = may_rerun(row)
        if self._gateway.ssh.down_since:
            sent.warnings += link_warnings(self._rows(result), self._gateway, now)
        return sent

    def _rows(self, result: object) -> list[SentRow]:
        assert isinstance(result, calls.Accepted)
        return list(map(self._gateway.outbox.latest, result.rows))

    def _now(self) -> WallMs:
        return self._executor.clock.now().wall


def _is_plain(params: schema.Send) -> bool:
    """Return whether a send needs no store look-up, worktree snapshot or file."""
    return not (
        params.key or params.files or params.supersedes or params.cwd or params.paths or params.on_stale == "drop"
    )


def _check_conflicts(params: schema.Send) -> None:
    """Raise `CallError` if two options exclude each other."""
    for name, option in _EXCLUSIVE.items():
        for other in option.excludes if getattr(params, name) else ():
            if getattr(params, other):
                text = f"{option.flag} cannot be combined with {SEND_OPTIONS[other].flag}"
                raise CallError(USAGE, "usage", text, "omit one of them")


def _check_task_options(params: schema.Send) -> None:
    """Raise `CallError` if `attempts` or `fresh` could have no effect."""
    if (params.attempts or 1) > 1 and not params.any:
        text = "attempts apply only to a pool, where another member can take the task over"
        raise CallError(USAGE, "usage", text, "add --any, or omit --attempts", "add any=true, or omit attempts")
    if params.fresh and params.when == "now":
        text = "a message that is delivered during a turn cannot start a new conversation"
        raise CallError(USAGE, "usage", text, "omit --when now or --fresh", "omit when or fresh")


def _trace_of(rows: Sequence[SentRow]) -> TraceId:
    return rows[0].trace_id if rows else TraceId("")


def not_sent(problem: FleetTrioError, caller: Caller) -> schema.Sent:
    """Convert an error to the `send_many` result of one message."""
    body = failure(problem)
    tool_hint = problem.tool_hint if caller.uses_tools and isinstance(problem, CallError | CallFailed) else ""
    return schema.Sent(
        error=schema.NotSent(body.data.reason, body.message, tool_hint or body.data.hint, body.data.exit)
    )
