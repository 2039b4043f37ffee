"""`wait`, `send --each` and `send --lines --wait`: print the result of each message of a batch as it arrives.

A reply is acknowledged only after it has been flushed. When the wait ends early, every remaining item still gets a
result, with its last known status.
"""

import base64
import collections
import contextlib
import dataclasses
import os
import select
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import BinaryIO

import click
import msgspec

from fleettrio._util.durations import format_duration
from fleettrio.cli.agents.wait import wait_for_agent
from fleettrio.cli.common.body import file_lines, flush, quote_body, warn_unless_utf8
from fleettrio.cli.common.connect import TOKEN_VARIABLE, connect
from fleettrio.cli.common.display import clean, one_line
from fleettrio.cli.common.interrupts import deferred_interrupt
from fleettrio.cli.common.on_host import split_reference
from fleettrio.cli.common.options import DURATION, json_option, not_blank
from fleettrio.cli.common.output import ProgressLine, advise, echo, note, print_error, width, write_json
from fleettrio.cli.common.wait import print_changes, print_question
from fleettrio.cli.messages.batch_summary import Repeat, Summary, print_bad_lines, print_command
from fleettrio.cli.messages.json_input import read_messages
from fleettrio.cli.messages.remote_wait import RemoteTasks
from fleettrio.cli.messages.send_lines import LineResult, bad_line, parse_line
from fleettrio.client.batch import Batch, Task, not_sent, status_request
from fleettrio.client.connection import CallFailed, ConnectionLost, DaemonMissing
from fleettrio.client.earlier_runs import dropped_notes
from fleettrio.client.effects import run
from fleettrio.client.lifetimes import outlast
from fleettrio.client.link import RECONNECT_S
from fleettrio.client.pool import Pool
from fleettrio.client.projects import keep_in_project
from fleettrio.client.tracker import INCOMPLETE, NO_BODY, Change, contest_of
from fleettrio.config.paths import resolve_socket
from fleettrio.errors import FAILED, UNKNOWN, WAITING
from fleettrio.ids import MsgId, short_id
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema import InboxMessage, MessageView, NotSent, Send, SentStatus, Welcome
from fleettrio.schema.keys import OpenTask

Requests = Iterable[tuple[int, Send | ValueError]]
"""Line numbers, each with its request or the reason that the line is invalid."""

_REDRAW_S = 1.0
_INPUT_S = 0.1
"""The interval at which the input is polled while replies are awaited."""
_QUIET_RECONNECT_S = 5.0
"""How long a batch of text waits for a stopped daemon before it says so."""
_READ_AHEAD_BYTES = 32 * 1024 * 1024
_BAR_WIDTH = 24
_MAX_HINTED = 5
_HOW_TO_CANCEL = "`fleettrio cancel {id}`, with --interrupt if it has started"
_NOT_SENT = NotSent("not-sent", "the command ended before this line was sent", "send the line again", FAILED)
_MAYBE_SENT = NotSent(
    "unknown", "the message may or may not have been sent", "check with `fleettrio inbox --sent`", UNKNOWN
)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio wait 9f31c2d4\n"
    "  fleettrio wait --agent worker@box --until idle --until blocked\n"
    "  fleettrio wait $(jq -r '.messages[]?.msg_id' sent.ndjson) > replies.ndjson"
)
@click.argument("ids", nargs=-1, metavar="ID...")
@click.option("--agent", metavar="NAME", callback=not_blank, help="Wait for a state of this agent instead.")
@click.option(
    "--until", type=click.Choice(["idle", "blocked"]), multiple=True, help="The state (default: idle). Can be repeated."
)
@click.option("--timeout", type=DURATION, default="30m", show_default=True, help="Time limit (50, 30s, 2h).")
@json_option
def wait(ids: tuple[str, ...], agent: str, until: tuple[str, ...], timeout: float, as_json: bool) -> int:
    """Wait for the replies to messages that you sent earlier.

    Prints each reply as it arrives, and acknowledges it. A reply that has already arrived is printed at once, even if
    you have read it. Ctrl-C stops waiting but cancels nothing. The exit code is that of the worst outcome.
    ID@HOST names a message on a host that this one manages.

    Unless the output is a terminal, each ID gets one line of JSON, in which `line` is its position:

    \b
      {"line": 1, "messages": [...], "replies": [{"from", "text"}]}

    If sanitising has changed the text, "body" has the exact bytes in base64. A reply with attachments also has "files",
    and the "msg_id" to pass to `fleettrio files`.

    With --agent, prints the state that was reached. An agent is not idle while it has messages to handle. Exits with 3
    if it goes away. At the time limit, exits with 8 if its host is offline, and otherwise with 6.
    """
    if bool(ids) == bool(agent) or (until and not agent):
        raise click.UsageError("give either message ids, or --agent with an optional --until")
    if agent:
        return wait_for_agent(agent, until or ("idle",), timeout, as_json=as_json)
    with connect() as client:
        runner = Runner(timeout, client.welcome, as_json=as_json or not sys.stdout.isatty())
        contests: dict[object, list[MessageView]] = {}
        lines: dict[int, list[MessageView]] = {}
        for number, reference in enumerate(ids, 1):
            message_id, host = split_reference(reference)
            try:
                if host not in ("", client.welcome.host):
                    runner.remote.follow(number, message_id, host)
                    continue
                views = client.call("wait", status_request([message_id])).messages
            except CallFailed as problem:
                runner.batch.refuse(number, not_sent(problem, problem.reason))
            else:  # the copies that compete for one claim share their result
                lines[number] = contests.setdefault(contest_of(views[0]), [])
                lines[number] += views
    for number, views in lines.items():
        runner.batch.follow(number, views, "answer")
    runner.total = len(ids)
    return runner.run()


def send_and_wait(
    welcome: Welcome, stream: BinaryIO, until: str, timeout_s: float, repeat: Repeat, *, rerun_failed: bool
) -> int:
    """Send every JSON line of `stream`, print the results and return the exit code of the worst outcome."""

    def parse(lines: list[tuple[int, bytes]]) -> Requests:
        for number, line in lines:
            try:
                yield number, parse_line(line, rerun_failed=rerun_failed)
            except ValueError as problem:
                yield number, problem

    source = Input(stream, map(parse, read_messages(stream)), until, repeat)
    return Runner(timeout_s, welcome, source, as_json=True).run()


@dataclasses.dataclass(frozen=True)
class Input:
    """The lines of a batch."""

    stream: BinaryIO
    reads: Iterator[Requests]
    """Yields once for each read of the stream."""
    until: str
    repeat: Repeat
    is_text: bool = False
    """Each line is a task in plain text. Such a batch waits for a stopped daemon for as long as for the answers."""
    earlier: Sequence[OpenTask] = ()
    """The open tasks of earlier runs. Those that the input no longer has are named when it ends."""
    head: Requests = ()
    """What was read before the batch began."""
    has_ended: Callable[[], bool] = lambda: False
    """Returns whether `reads` is known to have no more, so that the stream must not be awaited."""


class Runner:
    """Feeds a batch from the input, if there is one, and prints its results."""

    def __init__(self, timeout_s: float, welcome: Welcome, source: Input | None = None, *, as_json: bool) -> None:
        self._is_text = bool(source and source.is_text)
        socket, token = resolve_socket(os.environ), os.environ.get(TOKEN_VARIABLE, "")
        self._pool = Pool(socket, token, _QUIET_RECONNECT_S if self._is_text else RECONNECT_S, threading.Semaphore)
        self.batch = Batch(self._pool, framed=True)
        self.remote = RemoteTasks(self._pool, self._note)
        self.total = 0
        self.is_complete = False
        """Whether every line has had its final result."""
        self._as_json = as_json
        self._is_person = welcome.is_person
        self._source = source
        self._stream = source.stream if source else None
        """The input, until it ends."""
        self._last_line = 0
        self._keys: set[str] = set()
        """The keys of the lines so far, if earlier runs have open tasks."""
        self._texts: dict[int, str] = {}
        """The plain text of the lines that have no result yet."""
        self._line = ProgressLine()
        self._timeout_s = timeout_s
        self._started, self._started_ms = time.monotonic(), int(time.time() * 1000)
        self._deadline = self._started + timeout_s
        self._summary = Summary()
        self._succeeded = self._earlier = 0
        """The numbers of lines that succeeded, and that an earlier command had sent."""
        self._warned: list[str] | None = None
        """The warnings that were printed when the first tasks were sent, while the user is still there."""
        self._printed: list[str] = []
        """The ids of the printed messages that are not acknowledged yet."""
        self._told: dict[str, tuple[object, set[str]]] = {}
        """For each recipient, the last reason that was printed, and the unfinished messages that have it."""

    def run(self) -> int:
        """Run the batch until it is finished, times out or is interrupted, and return the exit code."""
        try:
            with self._line:
                self._loop()
        except KeyboardInterrupt:
            note("stopped waiting; no message was cancelled")
        except (ConnectionLost, DaemonMissing, CallFailed) as problem:
            print_error(str(problem), problem.hint)
            self._finish()
            return problem.exit_code
        return self._finish()

    def _loop(self) -> None:
        is_first, has_more, is_cut_off = True, True, False
        if self._source:
            self._add_all(self._source.head)
        while self._stream or self.batch.is_active or self.batch.finished or self.remote.unfinished:
            self._read(0.0 if self.batch.is_active or self.batch.finished else self._remaining_s)
            may_send = is_first or self._remaining_s > 0
            if not may_send and not has_more:
                return
            limit_s = _INPUT_S if self._wants_input else _REDRAW_S if self._line.is_enabled else MAX_POLL_S
            if self.remote.unfinished:
                limit_s = min(limit_s, self.remote.due_in_s)
                time.sleep(0.0 if self.batch.is_active else min(limit_s, self._remaining_s))
                self.remote.poll(self.batch)
            step = self.batch.step(
                0.0 if is_cut_off else min(limit_s, self._remaining_s), self._deadline, sends=may_send
            )
            try:
                is_first, has_more = False, self.batch.is_active and run(step)
                self._print_progress()
                self._acknowledge(self._deadline)
            except (ConnectionLost, DaemonMissing) as problem:
                if not (self._is_text and self._remaining_s):
                    raise
                if not is_cut_off:
                    self._note(f"{problem}; waiting for the daemon to return (`fleettrio up` starts it)")
                is_cut_off = True
                time.sleep(_INPUT_S)
            else:
                if is_cut_off:
                    self._note("reconnected")
                is_cut_off = False

    @property
    def _remaining_s(self) -> float:
        return max(0.0, self._deadline - time.monotonic())

    @property
    def _wants_input(self) -> bool:
        return self._stream is not None and self.batch.unsent_bytes < _READ_AHEAD_BYTES

    def _read(self, limit_s: float) -> None:
        """Add the lines that are available, or that become available within `limit_s`."""
        while self._stream and self._wants_input and select.select([self._stream], [], [], min(limit_s, MAX_POLL_S))[0]:
            assert self._source is not None
            self._add_all(next(self._source.reads, None))
            if self.batch.finished:  # print invalid lines first, so that they cannot fill the memory
                return
            limit_s = 0.0

    def _add_all(self, requests: Requests | None) -> None:
        """Add the lines of one read to the batch. None is the end of the input."""
        assert self._source is not None
        for number, request in requests or ():
            self.total += 1
            self._last_line = number
            self._add(number, request)
        if requests is None or self._source.has_ended():
            self._stream = None
            for text in dropped_notes(self._source.earlier, self._keys, _HOW_TO_CANCEL):
                self._note(text)

    def _add(self, number: int, request: Send | ValueError) -> None:
        assert self._source is not None
        if isinstance(request, ValueError):
            self.batch.refuse(number, bad_line(request, is_text=self._is_text))
            return
        keep_in_project(request)
        warn_unless_utf8(request.body, f"the body on line {number}", can_attach=True)
        if self._is_text:
            self._texts[number] = clean(request.body)
        if self._source.earlier:
            self._keys.add(request.key)
        if not request.key:
            self._summary.has_keys = False
        outlast(request, self._timeout_s, in_batch=True)
        until = "delivered" if request.wants_reply is False else self._source.until
        request.call = until == "answer" and self._remaining_s > 0
        self.batch.add(number, request, until)

    def _acknowledge(self, deadline: float) -> None:
        flush()
        run(self.batch.ack(self._printed, deadline))
        self._printed.clear()
        self.remote.acknowledge()

    # --- output

    def _note(self, text: str) -> None:
        self._line.clear()
        note(text)

    def _print_progress(self) -> None:
        batch, summary = self.batch, self._summary
        if batch.finished or batch.changes or batch.questions:
            self._line.clear()
        if self._is_text and self._warned is None and (sent := [*batch.finished, *batch.unfinished]):
            self._warned = sent[-1].sent.warnings
            for warning in self._warned:
                self._note(f"warning: {warning}")
        print_changes(self._news(), is_person=self._is_person)
        if batch.finished:
            with deferred_interrupt():
                self._print_results(batch.finished)
        while batch.questions:
            print_question(question := batch.questions.popleft())
            self._printed.append(question.msg_id)
        bar = "#" * (_BAR_WIDTH * summary.count // max(1, self.total))
        count = f"{summary.count}/{self.total}{'+' if self._stream else ''}"
        if summary.failed:
            count += f", {summary.failed} failed"
        if summary.cancelled:
            count += f", {summary.cancelled} cancelled"
        self._line.show(f"[{bar:-<{_BAR_WIDTH}}] {count}  {self._elapsed()}")

    def _elapsed(self) -> str:
        return format_duration(int(time.monotonic() - self._started))

    def _news(self) -> list[Change]:
        """Take the batch's changes, without a reason that was just printed for another message which still has it."""
        changes, before = [*self.batch.changes], {name: (why, bool(ids)) for name, (why, ids) in self._told.items()}
        self.batch.changes.clear()
        for change in changes:
            if not change.has_new_reason:
                continue
            view = change.view
            why = view.state, view.wait_reason, view.reason, view.waits_for, view.wait_reason and view.detail
            told, ids = self._told.get(view.recipient, (None, set()))
            change.has_new_reason = view.msg_id in ids or before.get(view.recipient) != (why, True)
            self._forget([view.msg_id])
            self._told[view.recipient] = why, (ids if told == why else set())
            self._told[view.recipient][1].add(view.msg_id)
        return changes

    def _forget(self, ids: Sequence[str]) -> None:
        for _, waiting in self._told.values():
            waiting.difference_update(ids)

    def _print_results(self, tasks: collections.deque[Task]) -> None:
        """Print and remove the tasks. On a terminal, the lines of text that were refused alike share one error."""
        refused: list[tuple[int, NotSent]] = []
        while tasks:
            task = tasks.popleft()
            error = task.sent.error if task.request is None else _MAYBE_SENT if task.attempts else _NOT_SENT
            if error and self._is_text and not self._as_json:
                refused.append((task.number, error))
                self._texts.pop(task.number, None)
                self._summary.add(task.number, error.exit_code, (), error)
            else:
                self._print_result(task, error)
        if refused:
            print_bad_lines([(number, error.message) for number, error in refused], refused[0][1].hint)

    def _print_result(self, task: Task, error: NotSent | None) -> None:
        sent, tracker, statuses, text = task.sent, task.tracker, _statuses(task), self._texts.pop(task.number, "")
        sent_at = min((view.ts for view in tracker.views.values()), default=0)
        earlier_ts = sent_at if self._source and sent_at < self._started_ms else 0
        if not tracker.replies:
            print_changes([change for change in tracker.changes() if change.progress], is_person=self._is_person)
        if self._as_json:
            replies = [_reply_fields(reply) for reply in tracker.replies]
            result = LineResult(task.number, statuses, error, sent.warnings, replies, text, earlier_ts)
            write_json(msgspec.json.encode(result))
        elif not self._is_text:
            _print_for_terminal(task, error)
        elif task.is_finished:
            _print_line_for_terminal(task, text, earlier_ts, self._warned or ())
        for reply in tracker.replies:
            for line in file_lines(reply.files, reply.short) if self._as_json or not reply.framed else ():
                note(line)
        for view in tracker.outcomes if self._as_json else ():
            if view.reason in (NO_BODY, INCOMPLETE):
                print_error(f"{view.short} to {view.recipient}: {view.sentence}", f"fleettrio trace {view.short}")
        self._printed += [reply.msg_id for reply in tracker.replies]
        self._forget([status.msg_id for status in statuses])
        code = error.exit_code if error else tracker.exit_code
        self._summary.add(task.number, code, statuses, error)
        self._succeeded += not code
        self._earlier += bool(earlier_ts)

    def _finish(self) -> int:
        """Print the results that remain, and return the exit code."""
        with self._line:
            self._print_progress()
        with contextlib.suppress(ConnectionLost, DaemonMissing, CallFailed, KeyboardInterrupt):
            run(self.batch.refresh())
        unfinished = [*self.batch.unfinished, *self.remote.unfinished]
        self.is_complete = not (unfinished or self.batch.unsent or self._stream)
        self._print_results(collections.deque((*unfinished, *self.batch.unsent)))
        with contextlib.suppress(ConnectionLost, DaemonMissing, CallFailed):  # they stay in the inbox, marked `repeat`
            self._acknowledge(0.0)
        run(self._pool.close())
        self._print_summary(unfinished)
        return self._summary.exit_code or (WAITING if unfinished or self._stream else 0)

    def _print_summary(self, unfinished: Sequence[Task]) -> None:
        summary, repeat = self._summary, self._source.repeat if self._source else None
        if self._is_text:
            earlier = f"; {self._earlier} had been sent by an earlier run" if self._earlier else ""
            note(f"{self._succeeded} of {self.total} done after {self._elapsed()}{earlier}")
        if self._as_json or self._is_text:
            summary.print_counts(self.total)
            summary.print_hints(repeat)
        waiting = f"still waiting for {len(unfinished)} of {self.total}"
        if unfinished and repeat and self._is_text:
            print_command(f"{waiting}; to continue", repeat.command())
        elif ids := dict.fromkeys(each for task in unfinished for each in self.remote.references(task)):
            listed = " ".join(ids) if len(ids) <= _MAX_HINTED else "ID..."
            note(f"{waiting}; to continue: fleettrio wait {listed}")
        if self._stream:
            note(f"the input after line {self._last_line} was not read")


def _reply_fields(reply: InboxMessage) -> dict[str, object]:
    attached = {"msg_id": reply.msg_id, "files": reply.files} if reply.files else {}
    text = clean(reply.body)
    exact = {} if text.encode() == reply.body else {"body": base64.b64encode(reply.body).decode()}
    return {"from": reply.sender, "text": text, **exact, **attached}


def _statuses(task: Task) -> list[SentStatus]:
    """Return the latest status of each message, except the copies that lost a claim to the one that was answered."""
    statuses = [
        SentStatus(
            view.msg_id,
            view.gid,
            view.state,
            view.reason,
            view.detail,
            view.exit_code,
            recipient=view.recipient,
            answered_by=view.answered_by or "",
            encrypted=view.encrypted,
            waits_for=view.waits_for,
            progress="" if view.answered_by else view.progress,
            wait_reason=view.wait_reason,
            rerunnable=view.rerunnable is True,
        )
        for view in task.tracker.outcomes
    ]
    order = {status.msg_id: position for position, status in enumerate(task.sent.messages)}
    unknown = task.tracker.open - task.tracker.views.keys()
    unreported = [each for each in task.sent.messages if (each.msg_id, "") in unknown]
    return sorted([*statuses, *unreported], key=lambda status: order.get(status.msg_id, 0))


def _print_for_terminal(task: Task, error: NotSent | None) -> None:
    if error:
        print_error(error.message, error.hint)
    for reply in task.tracker.replies:
        print(f"── {one_line(reply.sender, 140)}, replying to {short_id(MsgId(reply.re or ''))}")
        print(reply.framed or quote_body(reply.body, reply.short), end="\n\n")
    for view in task.tracker.outcomes:
        if view.exit_code or not view.answered_by:
            note(f"{view.short} to {view.recipient}: {one_line(view.sentence, 600)}")


def _print_line_for_terminal(task: Task, text: str, earlier_ts: int, warned: Sequence[str]) -> None:
    """Print a line of text with each answer to it, or the reason that there is none."""
    title = text.partition("\n\n")[0]
    print(one_line(f"── line {task.number}: {title}{'' if title == text else ' …'}", width()))
    if earlier_ts:
        print(f"sent {format_duration(max(0, int(time.time() - earlier_ts / 1000)))} ago, by an earlier run")
    for reply in task.tracker.replies:
        print(f"{one_line(reply.sender, 140)} answered {short_id(MsgId(reply.re or ''))}:")
        print(reply.framed or quote_body(reply.body, reply.short))
    for view in task.tracker.outcomes:
        if view.exit_code or not view.answered_by:
            subject = f"no answer to {view.short}" if view.exit_code and view.reason != INCOMPLETE else view.short
            advise(f"{subject}: {one_line(view.sentence, 600)}", indent="  ")
    for warning in task.sent.warnings:
        if warning not in warned:
            echo(f"warning: {warning}", indent="  ")
    print()
