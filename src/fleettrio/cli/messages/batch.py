"""`wait` and `send --lines --wait`: print the result of each message of a batch as it arrives.

A reply is acknowledged only after it has been flushed. When the wait ends early, every remaining item still gets a
result, with its last known status.
"""

from __future__ import annotations

import base64
import contextlib
import os
import select
import sys
import threading
import time
from typing import BinaryIO

import click
import msgspec

from fleettrio._util.durations import format_duration
from fleettrio.cli.common.body import file_lines, flush, quote_body, warn_if_incomplete, warn_unless_utf8
from fleettrio.cli.common.connect import TOKEN_VARIABLE, connect
from fleettrio.cli.common.display import clean, one_line
from fleettrio.cli.common.interrupts import deferred_interrupt
from fleettrio.cli.common.options import DURATION, json_option
from fleettrio.cli.common.output import ProgressLine, note, print_error, write_json
from fleettrio.cli.common.wait import print_changes, print_question
from fleettrio.cli.messages.send_lines import FAILURE_HINT, LineResult, bad_line, parse_line, read_batches
from fleettrio.client.batch import Batch, Task, not_sent, status_request
from fleettrio.client.connection import CallFailed, ConnectionLost, DaemonMissing
from fleettrio.client.effects import run
from fleettrio.client.link import RECONNECT_S
from fleettrio.client.pool import Pool
from fleettrio.client.tracker import NO_BODY, contest_of
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, UNKNOWN, WAITING, is_failure, worst_code
from fleettrio.ids import MsgId, short_id
from fleettrio.limits import MAX_POLL_S
from fleettrio.schema import InboxMessage, MessageView, NotSent, SentStatus
from fleettrio.states import state_word

__all__ = ("send_and_wait", "wait")

_REDRAW_S = 1.0
_INPUT_S = 0.1
"""The interval at which the input is polled while replies are awaited."""
_READ_AHEAD_BYTES = 32 * 1024 * 1024
_BAR_WIDTH = 24
_MAX_HINTED = 5
_NOT_SENT = NotSent("not-sent", "the command ended before this line was sent", "send the line again", FAILED)
_MAYBE_SENT = NotSent(
    "unknown", "the message may or may not have been sent", "check with `fleettrio inbox --sent`", UNKNOWN
)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio wait 9f31c2d4\n"
    "  fleettrio wait $(jq -r '.messages[]?.msg_id' sent.ndjson) > replies.ndjson"
)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.option("--timeout", type=DURATION, default="30m", show_default=True, help="Time limit (50, 30s, 2h).")
@json_option
def wait(ids: tuple[str, ...], timeout: float, as_json: bool) -> int:
    """Wait for the replies to messages that you sent earlier.

    Prints each reply as it arrives, and acknowledges it. A reply that has already arrived is printed at once, even if
    you have read it. Ctrl-C stops waiting but cancels nothing. The exit code is that of the worst outcome.

    Unless the output is a terminal, each ID gets one line of JSON, in which `line` is its position:

    \b
      {"line": 1, "messages": [...], "replies": [{"from", "text"}]}

    If sanitising has changed the text, "body" has the exact bytes in base64. A reply with attachments also has "files",
    and the "msg_id" to pass to `fleettrio files`.
    """
    with connect() as client:
        runner = _Runner(timeout, as_json=as_json or not sys.stdout.isatty(), is_person=client.welcome.is_person)
        contests: dict[object, list[MessageView]] = {}
        lines: dict[int, list[MessageView]] = {}
        for number, message_id in enumerate(ids, 1):
            try:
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


def send_and_wait(stream: BinaryIO, until: str, timeout_s: float) -> int:
    """Send every line of `stream`, print the results and return the exit code of the worst outcome."""
    with connect() as client:  # fail before any input is read
        is_person = client.welcome.is_person
    return _Runner(timeout_s, as_json=True, is_person=is_person, stream=stream, until=until).run()


class _Runner:
    """Feeds a batch from the input, if there is one, and prints its results."""

    def __init__(
        self, timeout_s: float, *, as_json: bool, is_person: bool, stream: BinaryIO | None = None, until: str = ""
    ) -> None:
        token = os.environ.get(TOKEN_VARIABLE, "")
        self._pool = Pool(resolve_paths(os.environ).socket, token, RECONNECT_S, threading.Semaphore)
        self.batch = Batch(self._pool, framed=True)
        self.total = 0
        self._as_json = as_json
        self._is_person = is_person
        self._stream = stream
        """The input, until it ends."""
        self._lines = read_batches(stream) if stream else iter(())
        self._last_line = 0
        self._until = until
        self._line = ProgressLine()
        self._started = time.monotonic()
        self._deadline = self._started + timeout_s
        self._codes: list[int] = []
        """The exit code of each printed result."""
        self._failed = self._cancelled = 0
        self._printed: list[str] = []
        """The ids of the printed messages that are not acknowledged yet."""

    def run(self) -> int:
        """Run the batch until it is finished, times out or is interrupted, and return the exit code."""
        try:
            with self._line:
                self._loop()
        except KeyboardInterrupt:
            note("stopped waiting; no message was cancelled")
        except (ConnectionLost, DaemonMissing, CallFailed) as problem:
            if isinstance(problem, CallFailed) and problem.reason == "no-such-method":
                raise
            print_error(str(problem), problem.hint)
            self._finish()
            return problem.exit_code
        return self._finish()

    def _loop(self) -> None:
        is_first, has_more = True, True
        while self._stream or self.batch.is_active or self.batch.finished:
            self._read(0.0 if self.batch.is_active or self.batch.finished else self._remaining_s)
            may_send = is_first or self._remaining_s > 0
            if not may_send and not has_more:
                return
            limit_s = _INPUT_S if self._wants_input else _REDRAW_S if self._line.is_enabled else MAX_POLL_S
            step = self.batch.step(min(limit_s, self._remaining_s), self._deadline, sends=may_send)
            is_first, has_more = False, self.batch.is_active and run(step)
            self._print_progress()
            self._acknowledge(self._deadline)

    @property
    def _remaining_s(self) -> float:
        return max(0.0, self._deadline - time.monotonic())

    @property
    def _wants_input(self) -> bool:
        return self._stream is not None and self.batch.unsent_bytes < _READ_AHEAD_BYTES

    def _read(self, limit_s: float) -> None:
        """Add the lines that are available, or that become available within `limit_s`."""
        while self._stream and self._wants_input and select.select([self._stream], [], [], min(limit_s, MAX_POLL_S))[0]:
            if (lines := next(self._lines, None)) is None:
                self._stream = None
            for number, line in lines or ():
                self._add(number, line)
                self.total, self._last_line = self.total + 1, number
            if self.batch.finished:  # print invalid lines first, so that they cannot fill the memory
                return
            limit_s = 0.0

    def _add(self, number: int, line: bytes) -> None:
        try:
            request, _ = parse_line(line)
        except ValueError as problem:
            self.batch.refuse(number, bad_line(str(problem)))
            return
        warn_unless_utf8(request.body, f"the body on line {number}", can_attach=True)
        until = "delivered" if request.wants_reply is False else self._until
        request.call = until == "answer" and self._remaining_s > 0
        self.batch.add(number, request, until)

    def _acknowledge(self, deadline: float) -> None:
        flush()
        run(self.batch.ack(self._printed, deadline))
        self._printed.clear()

    # --- output

    def _print_progress(self) -> None:
        batch = self.batch
        if batch.finished or batch.changes or batch.questions:
            self._line.clear()
        print_changes([*batch.changes], is_person=self._is_person)
        batch.changes.clear()
        if batch.finished:
            with deferred_interrupt():
                while batch.finished:
                    self._print_result(batch.finished.popleft())
        while batch.questions:
            print_question(question := batch.questions.popleft())
            self._printed.append(question.msg_id)
        done = len(self._codes)
        bar = "#" * (_BAR_WIDTH * done // max(1, self.total))
        count = f"{done}/{self.total}{'+' if self._stream else ''}"
        count += f", {self._failed} failed" * bool(self._failed) + f", {self._cancelled} cancelled" * bool(
            self._cancelled
        )
        self._line.show(f"[{bar:-<{_BAR_WIDTH}}] {count}  {format_duration(int(time.monotonic() - self._started))}")

    def _print_result(self, task: Task) -> None:
        sent, tracker = task.sent, task.tracker
        error = sent.error if task.request is None else _MAYBE_SENT if task.attempts else _NOT_SENT
        if not tracker.replies:
            print_changes([change for change in tracker.changes() if change.progress], is_person=self._is_person)
        if self._as_json:
            replies = [_reply_fields(reply) for reply in tracker.replies]
            write_json(msgspec.json.encode(LineResult(task.number, _statuses(task), error, sent.warnings, replies)))
        else:
            _print_for_terminal(task, error)
        for reply in tracker.replies:
            for line in file_lines(reply.files, reply.short) if self._as_json or not reply.framed else ():
                note(line)
        for view in tracker.outcomes if self._as_json else ():
            if view.reason == NO_BODY:
                print_error(f"{view.short} to {view.recipient}: {view.sentence}", f"fleettrio trace {view.short}")
        warn_if_incomplete(tracker.replies)
        self._printed += [reply.msg_id for reply in tracker.replies]
        self._codes.append(error.exit_code if error else tracker.exit_code)
        if is_failure(self._codes[-1]):
            is_cancelled = not error and all(
                _is_cancelled(view) for view in tracker.outcomes if is_failure(view.exit_code)
            )
            self._cancelled += is_cancelled
            self._failed += not is_cancelled

    def _finish(self) -> int:
        """Print the results that remain, and return the exit code."""
        with self._line:
            self._print_progress()
        with contextlib.suppress(ConnectionLost, DaemonMissing, CallFailed, KeyboardInterrupt):
            run(self.batch.refresh())
        unfinished = self.batch.unfinished
        for task in (*unfinished, *self.batch.unsent):
            self._print_result(task)
        with contextlib.suppress(ConnectionLost, DaemonMissing, CallFailed):  # they stay in the inbox, marked `repeat`
            self._acknowledge(0.0)
        run(self._pool.close())
        if self._failed and self._as_json:
            note(f"{self._failed} of {self.total} failed; {FAILURE_HINT}")
        if self._cancelled and self._as_json:
            note(f"{self._cancelled} of {self.total} cancelled")
        if (unknown := self._codes.count(UNKNOWN)) and self._as_json:
            note(f"{unknown} of {self.total} may or may not have been delivered")
        if ids := sorted({msg_id for task in unfinished for msg_id in task.tracker.ids}):
            listed = " ".join(short_id(MsgId(msg_id)) for msg_id in ids) if len(ids) <= _MAX_HINTED else "ID..."
            note(f"still waiting for {len(unfinished)} of {self.total}; to continue: fleettrio wait {listed}")
        if self._stream:
            note(f"the input after line {self._last_line} was not read")
        return worst_code(set(self._codes)) or (WAITING if unfinished or self._stream else 0)


def _is_cancelled(view: MessageView) -> bool:
    return state_word(view.state, view.reason) in ("cancelled", "superseded")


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
