"""The client's logic, written once as generators that the blocking and the async client drive.

Invariants:
1. Every call that creates a message has an idempotency key, so the pool can repeat it after a daemon restart.
2. Messages are acknowledged by id, so an acknowledgement never covers another message. Only `client.worker` fetches
   more than one at a time.
3. The daemon may give an awaited reply to an inbox poll instead of the waiting call. The poll then passes it on, or the
   waiting call gets the stored copy.
4. A request or question starts its own trace, one hop deeper than the last message from the inbox. A series of them is
   therefore not a loop, but programs that keep triggering each other reach the daemon's limit on depth.
"""

import collections
import contextlib
import dataclasses
import datetime as dt
import functools
import logging
import math
import os
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, Literal, TypedDict, Unpack

import msgspec

from fleettrio import schema
from fleettrio._util.locations import SOCKET_VARIABLE
from fleettrio.client.batch import numbered_key, status_request
from fleettrio.client.earlier_runs import key_checks, require_known
from fleettrio.client.effects import Invoke, Operation, Semaphore
from fleettrio.client.errors import (
    CallFailed,
    ClaimHeld,
    ClientError,
    ConnectionLost,
    DaemonEnded,
    DaemonMissing,
    MessageExpired,
    MessageFailed,
    OutcomeUnknown,
)
from fleettrio.client.files import AttachOptions, Files, split_options
from fleettrio.client.lifetimes import outlast
from fleettrio.client.mapping import Mapping
from fleettrio.client.pool import Channel, NoChannel, Pool, Use
from fleettrio.client.projects import keep_in_project
from fleettrio.client.results import BaseClaim, BaseMessage, Sent, incomplete_error, outcome_error, wait_error
from fleettrio.client.tracker import Change, Tracker
from fleettrio.client.worker import Worker
from fleettrio.config.paths import Paths, resolve_paths, resolve_socket
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, USAGE
from fleettrio.limits import MAX_POLL_S, MAX_ROOM
from fleettrio.schema import AgentView, HistoryMessage, InboxMessage, MessageView
from fleettrio.schema.asks import Answer, Ask
from fleettrio.schema.base import DEPTH_LIMIT
from fleettrio.schema.claims import Claim, Claimed, Release
from fleettrio.schema.history import MAX_LIMIT
from fleettrio.schema.keys import KeysChecked
from fleettrio.schema.messages import Ack
from fleettrio.schema.steering import Decide, Interrupt, Interrupted, Peek, Peeked

OnStatus = Callable[[MessageView], object]

RECONNECT_S = 60.0
"""The longest poll that the daemon allows."""
_MAX_RETURNED = 1024
_UNDELIVERABLE = frozenset({"too-late", "recipient-gone"})
"""Errors with which the daemon refuses a valid message, besides those with the exit code `NO_BROKER`."""


class BroadcastOptions(TypedDict, total=False):
    """Optional arguments of `broadcast`. They mean the same as in the socket API."""

    when: Literal["idle", "turn", "now"]
    intent: Literal["directive", "handoff", "warning"]
    priority: int
    expires_s: float
    wants_reply: bool


class SendOptions(BroadcastOptions, AttachOptions, total=False):
    """Optional arguments of `send` and `request`."""

    live: bool
    supersedes: str
    any: bool
    attempts: int
    fresh: bool
    rerun_failed: bool
    queue: bool
    budget: int


class MapOptions(SendOptions, total=False):
    """Optional arguments of `map`."""

    timeout_s: float | None
    on_question: Callable[[Any], object] | None
    on_hold: OnStatus | None
    on_change: OnStatus | None
    key: str


class _Awaited:
    """The state of one wait for a reply, which outlives its connections."""

    def __init__(
        self,
        key: str,
        deadline: float,
        on_question: Callable[[Any], object] | None,
        on_hold: OnStatus | None = None,
        on_change: OnStatus | None = None,
    ) -> None:
        self.key = key
        self.deadline = deadline
        self.on_question = on_question
        self.report = functools.partial(_report, on_hold, on_change)
        self.tracker = Tracker("answer")
        self.from_inbox: InboxMessage | None = None


class Operations[M: BaseMessage[Any], K: BaseClaim[Any]]:
    """The state and operations of one client. `M` and `K` are its types of message and claim."""

    def __init__(
        self,
        pool: Pool,
        paths: Paths,
        owner: object,
        message_type: type[M],
        claim_type: type[K],
        on_failure: Callable[[str], object] | None,
    ) -> None:
        self.pool = pool
        self._paths = paths
        self._files = Files(pool, paths)
        self._owner = owner
        self._message_type = message_type
        self._claim_type = claim_type
        self._on_failure = on_failure or _log_failure
        self._depth = 1
        """The depth of the next request or question."""
        self._awaited: dict[str, _Awaited] = {}
        self._returned: collections.deque[str] = collections.deque(maxlen=_MAX_RETURNED)
        """The ids of the latest replies that waits returned, which the inbox must not return again."""
        self._answered: collections.deque[str] = collections.deque(maxlen=MAX_ROOM)
        """The latest questions that this client has answered, which its worker must not answer again."""
        self._unclaimed: collections.deque[InboxMessage] = collections.deque()
        """Replies that the inbox passed to a wait which ended without them."""

    def for_child(self) -> Operations[M, K]:
        """Return the state for a forked process. Calls in progress and fetched messages stay with the parent."""
        child = Operations(
            self.pool.for_child(), self._paths, self._owner, self._message_type, self._claim_type, self._on_failure
        )
        child._depth, child._returned = self._depth, self._returned
        return child

    # --- sending

    def send(
        self, to: str, body: str | bytes = b"", *, key: str = "", **options: Unpack[SendOptions]
    ) -> Operation[Sent]:
        """Send a message to `name`, `name@host` or `role:NAME`, and return once it is queued for the recipient."""
        attach, fields = split_options(options)
        params = schema.Send(to=[to], body=_encode(body), key=key or _new_key(), **fields)
        self._prepare(params, key)
        notes = yield from self._files.attach(params, attach)
        result = yield from self._submit("send", params)
        return Sent.of(result.messages, [*result.warnings, *notes, *_binary_warning(body)])

    def broadcast(
        self, body: str | bytes, *, group: str = "all", key: str = "", **options: Unpack[BroadcastOptions]
    ) -> Operation[Sent]:
        """Send a message to every member of a group. Raise `MessageFailed` if it fails for any of them."""
        params = schema.Broadcast(group=group, body=_encode(body), key=key or _new_key(), **options)
        return Sent.of((yield from self._submit("broadcast", params)).messages)

    def reply(
        self, message: M | str, body: str | bytes = b"", *, key: str = "", **options: Unpack[AttachOptions]
    ) -> Operation[Sent]:
        """Reply to a message or message id, which also acknowledges it. A `Message` that is a question is answered."""
        attach, fields = split_options(options)
        if not isinstance(message, str) and message.is_question:
            if fields:
                raise TypeError(f"unexpected keyword arguments for an answer: {', '.join(fields)}")
            if attach:
                text, hint = "an answer cannot have attachments; nothing was sent", "send them in a separate message"
                raise CallFailed(text, hint=hint, reason="bad-request", exit_code=USAGE)
            return (yield from self.answer(message, body, key=key))
        params = schema.Reply(re=_id_of(message), body=_encode(body), key=key or _new_key(), **fields)
        notes = yield from self._files.attach(params, attach)
        return (yield from self._respond("reply", params, params.re, [*notes, *_binary_warning(body)]))

    def fail(self, message: M | str, text: str) -> Operation[None]:
        """Report that a task failed, which also acknowledges it. Its sender gets `worker-failed` and `text`."""
        params = schema.Reply(re=_id_of(message), body=text.encode("utf-8", "replace"), failed=True)
        result: schema.SendResult = yield from self.pool.call("reply", params)
        self.pool.settle(params.re)
        for warning in result.warnings:
            logging.getLogger("fleettrio.client").warning("%s", warning)

    def answer(self, question: M | str, body: str | bytes, *, key: str = "") -> Operation[Sent]:
        """Answer a question, given as a message or its id."""
        params = Answer(_id_of(question), _encode(body), key or _new_key())
        sent = yield from self._respond("answer", params, params.id)
        self._answered.append(params.id)
        return sent

    def cancel(self, msg_id: str, *, interrupt: bool = False) -> Operation[Sent]:
        """Recall a sent message. The result's `state` is `recalled` if the recipient will never see it.

        With `interrupt`, end the turn that received it instead, or raise `CallFailed` if that turn is over.
        """
        shown: schema.Shown = yield from self.pool.call("cancel", schema.Cancel(msg_id, interrupt))
        return dataclasses.replace(Sent.of(shown.messages), interrupted=tuple(shown.interrupted))

    def _prepare(self, request: schema.Send, key: str) -> None:
        """Refuse an invalid request, and keep a pool task in its project. `key` is the caller's own."""
        if request.rerun_failed and not key:
            text, hint = "rerun_failed needs a key; nothing was sent", "pass the key of the first call"
            raise CallFailed(text, hint=hint, reason="usage", exit_code=USAGE)
        keep_in_project(request)

    def _respond(
        self, method: str, params: schema.Reply | Answer, msg_id: str, warnings: Iterable[str] = ()
    ) -> Operation[Sent]:
        try:
            result = yield from self._submit(method, params)
        except (MessageFailed, MessageExpired) as problem:
            if problem.reason in _UNDELIVERABLE:  # nobody is left to respond to, so a redelivery would fail again
                yield from self.ack(msg_id)
            raise
        self.pool.settle(msg_id)
        return Sent.of(result.messages, [*result.warnings, *warnings])

    def _submit(
        self, method: str, params: schema.Send | schema.Broadcast | schema.Reply | Answer, deadline: float = math.inf
    ) -> Operation[schema.SendResult]:
        """Create a message and return its statuses, or raise the error for its outcome."""

        def submit(channel: Channel) -> Operation[schema.SendResult]:
            result: schema.SendResult = yield from channel.call(method, params)
            if method != "answer" and any(view.state == "outcome-unknown" for view in result.messages):
                # The daemon may have crashed before publishing, and may not keep the body. Recipients drop a copy.
                with contextlib.suppress(CallFailed):
                    yield from channel.call("retry", schema.Retry(result.messages[0].msg_id, params.body))
                result = yield from channel.call(method, params)
            return result

        with _message_errors(params.key):
            result = yield from self.pool.run(Use.CALL, submit, deadline)
        if error := outcome_error(result.messages, params.key):
            raise error
        return result

    # --- waiting for replies

    def request(
        self,
        to: str,
        body: str | bytes = b"",
        *,
        timeout_s: float | None = 600.0,
        on_question: Callable[[M], object] | None = None,
        on_hold: OnStatus | None = None,
        on_change: OnStatus | None = None,
        key: str = "",
        **options: Unpack[SendOptions],
    ) -> Operation[M]:
        """Send a message and return its reply, already acknowledged. Raise `ReplyTimeout` after `timeout_s`.

        `on_question` is called with each question that the caller receives meanwhile, and `on_hold` with the
        message's status when it or its reply is held. By default, a hold is logged as a warning. `on_change` is called
        with the status whenever the message waits for something else, or has more `progress`.
        """
        awaited = _Awaited(key or _new_key(), _deadline(timeout_s), on_question, on_hold, on_change)
        options.setdefault("wants_reply", True)
        attach, fields = split_options(options)
        params = schema.Send(to=[to], body=_encode(body), key=awaited.key, depth=self._depth, **fields)
        self._prepare(params, key)
        outlast(params, _limit(timeout_s))
        yield from self._files.attach(params, attach)
        params.call = timeout_s != 0
        views = (yield from self._submit("send", params, awaited.deadline)).messages
        return (yield from self._await_reply(awaited, views))

    def wait(
        self,
        msg_id: str,
        *,
        timeout_s: float | None = 600.0,
        on_question: Callable[[M], object] | None = None,
        on_hold: OnStatus | None = None,
        on_change: OnStatus | None = None,
    ) -> Operation[M]:
        """Return the reply to a message that the caller sent earlier, like `request`."""
        awaited = _Awaited("", _deadline(timeout_s), on_question, on_hold, on_change)
        views = (yield from self.pool.call("wait", status_request([msg_id]))).messages
        return (yield from self._await_reply(awaited, views))

    def map(
        self,
        to: str,
        bodies: Iterable[str | bytes],
        *,
        timeout_s: float | None = None,
        on_question: Callable[[M], object] | None = None,
        on_hold: OnStatus | None = None,
        on_change: OnStatus | None = None,
        key: str = "",
        **options: Unpack[SendOptions],
    ) -> Mapping:
        """Prepare a batch of requests. `next_result` sends them and returns their results."""
        if isinstance(bodies, str | bytes):
            raise TypeError("bodies must be an iterable of bodies; use request() for a single one")
        options.setdefault("wants_reply", True)
        attach, fields = split_options(options)
        template = schema.Send(to=[to], body=b"", depth=self._depth, call=timeout_s != 0, **fields)
        self._prepare(template, key)
        outlast(template, _limit(timeout_s), in_batch=True)
        if template.rerun_failed:
            bodies = list(bodies)

        def prepare() -> Operation[None]:
            checked: list[KeysChecked] = []
            for part in key_checks(_keyed(key, bodies)) if template.rerun_failed else ():
                checked += [(yield from self.pool.call("check_keys", part))]
            require_known(checked)
            yield from self._files.attach(template, attach)

        return Mapping(
            self.pool.dedicated(),
            iter(bodies),
            lambda body: msgspec.structs.replace(template, body=_encode(body)),
            prepare=prepare,
            key=key,
            deadline=_deadline(timeout_s),
            on_question=(lambda question: on_question(self._message(question))) if on_question else None,
            report=functools.partial(_report, on_hold, on_change),
        )

    def next_result(self, mapping: Mapping, return_exceptions: bool) -> Operation[M | ClientError | None]:
        """Return the next result of a batch, or None after the last. Raise an item's error unless it is returned."""
        result = yield from mapping.next()
        if isinstance(result, InboxMessage):
            self._returned.append(result.msg_id)
            return self._message(result)
        if result is not None and not return_exceptions:
            raise result
        return result

    def ask(
        self,
        to: str,
        body: str | bytes,
        *,
        timeout_s: float = 600.0,
        on_question: Callable[[M], object] | None = None,
        key: str = "",
    ) -> Operation[M]:
        """Ask an agent that is listening now, and return its answer. Raise `MessageExpired` after `timeout_s`."""
        awaited = _Awaited(key or _new_key(), math.inf, on_question)  # the daemon enforces the timeout
        params = Ask(to=to, body=_encode(body), timeout_s=timeout_s, limit_s=0, key=awaited.key, depth=self._depth)

        def ask(channel: Channel) -> Operation[M]:
            # The question is withdrawn when its connection closes, so the same one must wait for the answer.
            awaited.tracker = Tracker("answer", (yield from channel.call("ask", params)).messages)
            return (yield from self._poll_reply(channel, awaited))

        with _message_errors(awaited.key, awaited):
            return (yield from self.pool.run(Use.WAIT, ask))

    def _await_reply(self, awaited: _Awaited, views: list[MessageView]) -> Operation[M]:
        msg_id, awaited.tracker = views[0].msg_id, Tracker("answer", views)
        self._awaited[msg_id] = awaited
        poll, deadline = functools.partial(self._poll_reply, awaited=awaited), awaited.deadline
        try:
            with _message_errors(awaited.key, awaited):
                try:
                    return (yield from self.pool.run(Use.WAIT, poll, deadline, queue_until=deadline))
                except (NoChannel, DaemonMissing, DaemonEnded) as problem:
                    if isinstance(problem, NoChannel) or time.monotonic() >= awaited.deadline:
                        raise wait_error(awaited.tracker, awaited.key) from None
                    raise
        finally:
            self._awaited.pop(msg_id, None)
            if awaited.from_inbox is not None and awaited.from_inbox.msg_id not in self._returned:
                self._unclaimed.append(awaited.from_inbox)

    def _poll_reply(self, channel: Channel, awaited: _Awaited) -> Operation[M]:
        tracker, on_question, has_time = awaited.tracker, awaited.on_question, True
        while (reply := awaited.from_inbox or next(iter(tracker.replies), None)) is None:
            if not (tracker.open and has_time):
                raise wait_error(tracker, awaited.key)
            limit_s = _poll_s(awaited.deadline)
            params = schema.Wait(tracker.ids, limit_s=limit_s, questions=bool(on_question), max_answers=1, changes=True)
            waited: schema.Waited = yield from channel.call("wait", params)
            tracker.add_waited(waited)
            if waited.answers:  # it is leased to this connection, so it must not give way to one from the inbox
                (reply,) = waited.answers
                break
            for question in waited.questions:
                assert on_question is not None
                yield Invoke(on_question, self._message(question))
                self.pool.check_process()
            for change in tracker.changes():
                yield from awaited.report(change)
                self.pool.check_process()
            has_time = time.monotonic() < awaited.deadline
        self._returned.append(reply.msg_id)
        channel.post_ack(reply.msg_id)
        self.pool.settle(reply.msg_id)
        if reply.incomplete:
            raise incomplete_error(tracker, reply, awaited.key)
        return self._message(reply)

    # --- receiving

    def receive(self, timeout_s: float | None = None) -> Operation[M | None]:
        """Return the next message, or None after `timeout_s`. It is delivered again unless it is acknowledged."""
        return (yield from self._receive(_deadline(timeout_s), listen=False))

    def next_message(self) -> Operation[M]:
        """Return the next message to a caller that will keep fetching, so that questions queue while it works."""
        message = yield from self._receive(math.inf, listen=True)
        assert message is not None
        return message

    def ack(self, message: M | str) -> Operation[None]:
        """Acknowledge one message, given as a message or its full id, so that it is not delivered again."""
        yield from self.pool.call("ack", Ack([_id_of(message)]))
        self.pool.settle(_id_of(message))

    def worker(self, concurrency: int, prefetch: int | None) -> Worker:
        """Prepare a `serve` call."""

        def answer(msg_id: str, body: bytes) -> Operation[None]:
            if msg_id in self._answered:
                return
            try:
                try:
                    yield from self.answer(msg_id, body)
                except CallFailed as problem:  # the daemon has refused it, so the asker would wait in vain
                    yield from self.answer(msg_id, f"error: its answer could not be sent: {problem}")
            except ClientError:
                yield from self.ack(msg_id)
                raise

        return Worker(self.pool, concurrency, prefetch, answer=answer, on_failure=self._on_failure)

    def delivered(self, message: InboxMessage) -> M:
        """Return a message from the inbox, which the program is about to handle."""
        self._depth = min(message.depth + 1, DEPTH_LIMIT)
        return self._message(message)

    def save_files(self, message: M | str, to: str | os.PathLike[str] | None = None) -> Operation[list[Path]]:
        """Save a message's attachments in the folder `to`, or in a new one under `TMPDIR`, and return their paths."""
        if not isinstance(message, str) and not message.files:
            return []
        return (yield from self._files.save(_id_of(message), to))

    def _receive(self, deadline: float, *, listen: bool) -> Operation[M | None]:
        def pull(channel: Channel) -> Operation[schema.Pulled]:
            params = schema.Pull(limit=1, wait_s=_poll_s(deadline), listen=listen)
            call = channel.resume(params.wait_s) if channel.pending else channel.call("pull", params)
            pulled: schema.Pulled = (yield from call) or schema.Pulled([], 0)
            for message in pulled.messages:
                self.pool.hold(channel, message.msg_id)
            return pulled

        while True:
            with contextlib.suppress(IndexError):
                return self._message(self._unclaimed.popleft())
            try:
                pulled = yield from self.pool.run(Use.INBOX, pull, queue_until=deadline)
            except NoChannel:
                return None
            for line in pulled.failed:
                self._on_failure(line)
                self.pool.check_process()
            for message in pulled.messages:
                awaited = self._awaited.get(message.re or "")
                if message.msg_id in self._returned:
                    yield from self.ack(message.msg_id)
                elif awaited is not None and awaited.from_inbox is None:
                    awaited.from_inbox = message
                else:
                    return self.delivered(message)
            if not pulled.messages and time.monotonic() >= deadline:
                return None

    def _message(self, message: InboxMessage) -> M:
        return self._message_type(
            id=message.msg_id,
            kind=message.kind,
            sender=message.sender,
            body=message.body,
            trace_id=message.trace_id,
            re=message.re,
            wants_reply=message.wants_reply or message.kind == "ASK",
            redelivered=message.repeat,
            intent=message.intent,
            stale=message.stale,
            files=tuple(message.files),
            incomplete=message.incomplete,
            _client=self._owner,
        )

    # --- the fleet

    def agents(self) -> Operation[list[AgentView]]:
        """List the agents in the fleet."""
        fleet: schema.Fleet = yield from self.pool.call("list", schema.Empty())
        return fleet.agents

    def peek(self, agent: str, *, lines: int = 40) -> Operation[Peeked]:
        """Return an agent's state, current task, queue, open dialog and last `lines` of output. Operator only."""
        peeked: Peeked = yield from self.pool.call_in_background("peek", Peek(agent, lines))
        return peeked

    def interrupt(self, agent: str, *, turn: str | None = None) -> Operation[Interrupted]:
        """End an agent's running turn, or only the `turn` that `peek` reported. The agent and its inbox remain."""
        if turn == "":
            text, hint = f"no turn of {agent} was named; nothing was sent", "`peek` gives no turn for an idle agent"
            raise CallFailed(text, hint=hint, reason="no-turn", exit_code=FAILED)
        result: Interrupted = yield from self.pool.call_once("interrupt", Interrupt(agent, turn or ""))
        return result

    def approve(self, agent: str, request: str, *, incomplete: bool = False) -> Operation[None]:
        """Allow the permission request with the id that `peek` reported, once. Operator only.

        A request whose `dialog.incomplete` is true, because its text was cut, needs `incomplete=True`.
        """
        yield from self.pool.call_once("approve", _decision(agent, request, incomplete=incomplete))

    def deny(self, agent: str, request: str) -> Operation[None]:
        """Refuse the permission request with the id that `peek` reported. Operator only."""
        yield from self.pool.call_once("deny", _decision(agent, request))

    def history(
        self,
        agent: str = "",
        *,
        search: str = "",
        since: dt.datetime | None = None,
        trace: str = "",
        limit: int | None = 50,
    ) -> Operation[list[HistoryMessage]]:
        """Return the newest `limit` sent and received messages that match, oldest first. None means all of them."""
        if limit is not None and limit < 1:
            raise ValueError(f"limit must be at least 1, not {limit}")
        since_ms = max(0, int(since.timestamp() * 1000)) if since else 0
        messages, before = list[HistoryMessage](), 0
        while count := MAX_LIMIT if limit is None else min(MAX_LIMIT, limit - len(messages)):
            params = schema.History(agent=agent, search=search, since=since_ms, trace=trace, limit=count, before=before)
            page: schema.HistoryResult = yield from self.pool.call("history", params)
            messages[:0], before = page.messages, page.before
            if not page.more:
                break
        return messages

    def claim(self, key: str, *, take_lapsed: bool = False) -> Operation[K]:
        """Claim `key` or `host:key` for this agent. Raise `ClaimHeld` if another agent holds it."""
        claimed: Claimed = yield from self.pool.call("claim", Claim(key, take_lapsed))
        if not claimed.granted:
            hint = "take it over with take_lapsed=True" if claimed.lapsed else "choose other work, or try again later"
            text = f"{key!r} is held by {claimed.holder}"
            raise ClaimHeld(text, hint=hint, holder=claimed.holder, lapsed=claimed.lapsed)
        return self._claim_type(f"{claimed.arbiter}:{claimed.key}", claimed.fence, self._owner)

    def release(self, claim: K | str) -> Operation[None]:
        """Release a claim, given as a claim or its key. Raise `CallFailed` if this agent does not hold it."""
        params = Release(claim) if isinstance(claim, str) else Release(claim.key, claim.fence)
        attempts = 0

        def release(channel: Channel) -> Operation[None]:
            nonlocal attempts
            attempts += 1
            try:
                yield from channel.call("release", params)
            except CallFailed as problem:
                if attempts == 1 or problem.reason != "refused":  # otherwise an earlier attempt released it
                    raise

        yield from self.pool.run(Use.CALL, release)


class BaseClient[M: BaseMessage[Any], K: BaseClaim[Any]]:
    """The part of a client that is the same in its blocking and async forms."""

    _message_type: type[M]
    _claim_type: type[K]

    def __init__(
        self,
        home: str | os.PathLike[str] | None,
        token: str | None,
        reconnect_s: float,
        on_failure: Callable[[str], object] | None,
        semaphore: Callable[[int], Semaphore],
    ) -> None:
        _check_duration("reconnect_s", reconnect_s)
        env = dict(os.environ)
        if home is not None:
            env["FLEETTRIO_HOME"] = os.path.abspath(os.path.expanduser(home))
            env.pop(SOCKET_VARIABLE, None)
        token = env.get("FLEETTRIO_TOKEN", "") if token is None else token
        paths = resolve_paths(env)
        pool = Pool(resolve_socket(env), token, reconnect_s, semaphore)
        operations = Operations(pool, paths, self, self._message_type, self._claim_type, on_failure)
        self._by_process = {os.getpid(): operations}

    @property
    def address(self) -> str:
        """The caller's own address, `name@host`."""
        welcome = self._newest.pool.welcome
        return f"{welcome.caller}@{welcome.host}"

    @property
    def _operations(self) -> Operations[M, K]:
        """The state for this process, which a forked child creates at its first call."""
        pid = os.getpid()
        return self._by_process.get(pid) or self._by_process.setdefault(pid, self._newest.for_child())

    @property
    def _newest(self) -> Operations[M, K]:
        return list(self._by_process.values())[-1]


@contextlib.contextmanager
def _message_errors(key: str, awaited: _Awaited | None = None) -> Iterator[None]:
    """Translate the errors that say something about a message's outcome."""
    try:
        yield
    except (ConnectionLost, DaemonMissing) as problem:
        views = awaited.tracker.outcomes if awaited else []
        if isinstance(problem, DaemonMissing) and not views:
            raise
        hint = "when the daemon is running again, repeat the call with this error's `key`, or wait for its `id`"
        text = f"the outcome of the message is unknown: {problem}"
        raise OutcomeUnknown(text, hint=hint, reason=problem.reason, deliveries=views, key=key) from problem
    except CallFailed as problem:
        if problem.reason not in _UNDELIVERABLE and problem.exit_code != NO_BROKER:
            raise
        kind = MessageExpired if problem.exit_code == EXPIRED else MessageFailed
        raise kind(str(problem), hint=problem.hint, reason=problem.reason, key=key) from None


def _decision(agent: str, request: str, *, incomplete: bool = False) -> Decide:
    if not request:  # the daemon would decide whichever request the operator saw last
        text, hint = f"the dialog of {agent} has no request id", "answer it in the agent's terminal"
        raise CallFailed(text, hint=hint, reason="not-decidable", exit_code=FAILED)
    return Decide(agent, request, incomplete)


def _log_failure(line: str) -> None:
    logging.getLogger("fleettrio.client").warning("a sent message failed: %s", line)


def _report(on_hold: OnStatus | None, on_change: OnStatus | None, change: Change) -> Operation[None]:
    if change.is_hold:
        yield Invoke(on_hold or _log_hold, change.view)
    if on_change:
        yield Invoke(on_change, change.view)
    elif change.has_new_reason and not change.is_hold:
        logging.getLogger("fleettrio.client").info("message %s: %s", change.view.short, change.view.sentence)


def _log_hold(view: MessageView) -> None:
    logging.getLogger("fleettrio.client").warning("message %s: %s", view.short, view.sentence)


def _encode(body: str | bytes) -> bytes:
    if not isinstance(body, str | bytes):
        raise TypeError(f"the body must be str or bytes, not {type(body).__name__}")
    try:
        return body.encode() if isinstance(body, str) else body
    except UnicodeEncodeError as problem:
        text = f"the body has a lone surrogate at index {problem.start}; nothing was sent"
        raise CallFailed(text, hint="pass it as bytes", reason="bad-request", exit_code=USAGE) from None


def _keyed(prefix: str, bodies: Iterable[str | bytes]) -> Iterator[tuple[str, bytes]]:
    """Yield the key and the body of each item of a `map` that can be sent."""
    for number, body in enumerate(bodies):
        with contextlib.suppress(CallFailed):
            yield numbered_key(prefix, number), _encode(body)


def _binary_warning(body: str | bytes) -> list[str]:
    try:
        if isinstance(body, bytes):
            body.decode()
    except UnicodeDecodeError:
        return ["the body is not UTF-8, so agents may not be able to read it; send files with attach=[path]"]
    return []


def _id_of(message: BaseMessage[Any] | str) -> str:
    return message if isinstance(message, str) else message.id


def _new_key() -> str:
    return os.urandom(16).hex()


def _check_duration(name: str, seconds: float) -> None:
    if seconds < 0 or math.isnan(seconds):
        raise ValueError(f"{name} must be at least 0, not {seconds}")


def _limit(timeout_s: float | None) -> float:
    if timeout_s is None:
        return math.inf
    _check_duration("timeout_s", timeout_s)
    return timeout_s


def _deadline(timeout_s: float | None) -> float:
    return time.monotonic() + _limit(timeout_s)


def _poll_s(deadline: float) -> float:
    return max(0.0, min(MAX_POLL_S, deadline - time.monotonic()))
