"""Wait for replies or delivery receipts, for `send --wait`, `ask` and similar commands.

- A reply is acknowledged only after it has been flushed, so one that was never printed is delivered again.
- Ctrl-C and `--timeout` end the wait without cancelling the message. Only a question is withdrawn.
- Standard output carries only the replies: framed if the caller is an agent, otherwise unchanged.
- An incoming question is printed to standard error with the command that answers it, and the wait continues.
- Each change in what a message waits for is printed to standard error, and so is its progress.
- After a daemon restart, only the wait is repeated, never the send.
"""

from __future__ import annotations

import sys
import time

from fleettrio.cli.common.body import (
    file_lines,
    flush,
    format_progress,
    quote_body,
    with_text,
    write_body,
)
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import ProgressLine, echo, for_reader, format_time, note, print_error, print_json
from fleettrio.client.errors import ConnectionLost, DaemonEnded
from fleettrio.client.tracker import Tracker, is_queued, view_key
from fleettrio.errors import worst_code
from fleettrio.limits import MAX_POLL_S
from fleettrio.states import state_label, state_word

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from fleettrio.client.link import Link
    from fleettrio.client.tracker import Change
    from fleettrio.schema import InboxMessage, MessageView, Waited

_REFRESH_S = 2.0
"""Interval between status updates on a terminal, and anywhere while a message is queued."""
_INBOX_FULL = frozenset({"partly", "inbox-full"})
_CONTROL_KINDS = frozenset({"SPAWN", "STOP"})
"""Requests addressed to a host. They get no reply, and their outcome is shown as full status text."""


def worst_exit(messages: Iterable[MessageView]) -> int:
    """Return the exit code of the worst outcome among `messages`. Pending messages count as success."""
    return worst_code({message.exit_code for message in messages})


def describe(message: MessageView) -> str:
    """Format a message's recipient and state. Broadcasts and control requests show their status text instead."""
    if message.is_head or message.kind in _CONTROL_KINDS:
        limit = 300 if message.is_head else 1_200  # a stop lists the work that it kept
        return f"{one_line(message.recipient, 40)}: {one_line(for_reader(message.sentence), limit)}"
    if message.state == "scheduled" and not message.reason:
        due = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(message.at / 1000))
        delay = _duration((message.at - message.ts) / 1000)
        return f"{one_line(message.recipient, 40)}  scheduled for {due} (in {delay})"
    if message.state in ("scheduled", "queued"):  # it has not left this host; the status text says why, and for whom
        return one_line(for_reader(message.sentence), 300)
    return f"{one_line(message.recipient, 40)}  {one_line(state_label(message.state, message.reason), 28)}"


def _duration(seconds: float) -> str:
    from fleettrio._util.durations import format_duration  # not at start-up: a plain `send` prints none

    return format_duration(seconds)


def print_retry_hints(messages: Iterable[MessageView]) -> None:
    """Explain how to complete each broadcast that a full inbox kept from some of its recipients."""
    missed = (view for view in messages if view.to and not view.is_head and view.reason in _INBOX_FULL)
    for short in dict.fromkeys(view.short for view in missed):
        sys.stdout.flush()
        note(f"{short}: a full inbox refused the broadcast; a new one would reach the other recipients twice")
        note(f"hint: fleettrio send --retry {short}, once the inbox has room")


def print_question(question: InboxMessage) -> None:
    """Print an incoming question to standard error, since standard output is reserved for the replies."""
    sender, until = one_line(question.sender, 140), format_time(question.expires_at)
    note(f"{sender} asks ({question.short}, open until {until}):")
    print(question.framed or quote_body(question.body, question.short), file=sys.stderr)
    note(f"to answer: fleettrio answer {question.short} 'TEXT'")
    sys.stderr.flush()


def print_changes(changes: Sequence[Change], *, is_person: bool) -> None:
    """Print new progress and reasons to standard error. Messages that wait for the same thing share a line."""
    alike: dict[tuple[str, ...], list[MessageView]] = {}
    for change in changes:
        view = change.view
        if change.progress:
            print(format_progress(view, change.progress, is_person=is_person), file=sys.stderr)
        if change.has_new_reason:
            alike.setdefault((view.recipient, view.state, view.wait_reason, view.reason, view.waits_for), []).append(
                view
            )
    for view, *others in alike.values():
        note(f"{view.short}{f' and {len(others)} more' if others else ''}: {one_line(view.sentence, 600)}")


def wait_for(client: Link, sent: Sequence[MessageView], until: str, timeout_s: float, *, as_json: bool) -> int:
    """Wait for the `sent` messages, print the results and return the exit code (6 if any is still pending)."""
    wait = Waiter(client, sent, until, as_json=as_json)
    try:
        wait.run(time.monotonic() + timeout_s)
    except KeyboardInterrupt:
        wait.line.clear()
        note("stopped waiting; the message was not cancelled")
    except ConnectionLost as problem:
        wait.line.clear()
        print_error(str(problem), problem.hint)
        wait.print_follow_up_hints()
        return problem.exit_code
    finally:
        wait.line.clear()
    return wait.finish()


def reconnect(client: Link, line: ProgressLine, deadline: float) -> None:
    """Report that the daemon stopped and wait for it to restart. Raise `DaemonEnded` if it does not."""
    line.clear()
    note("the daemon stopped; waiting for it to restart")
    client.reconnect(deadline)
    note("reconnected")


class Waiter:
    """Prints the progress of a wait. Call `run`, then `finish` to report the outcome."""

    def __init__(self, client: Link, sent: Sequence[MessageView], until: str, *, as_json: bool) -> None:
        self.line = ProgressLine()
        self._client = client
        self._tracker = Tracker(until, sent)
        self._as_json = as_json
        self._initial_status = {view_key(view): describe(view) for view in sent}
        """Initial status lines, kept to avoid printing them twice."""
        self._has_one_reply = len(sent) == 1 or all(view.claim for view in sent)
        self._cursor = 0
        self._started = time.monotonic()

    @property
    def views(self) -> list[MessageView]:
        """The latest state of each message."""
        return [*self._tracker.views.values()]

    def run(self, deadline: float) -> None:
        """Call `wait` repeatedly until no message is pending or the monotonic `deadline` passes."""
        tracker = self._tracker
        has_time = time.monotonic() < deadline or any(view.answered_by for view in tracker.pending)  # a repeated key
        while tracker.open and has_time:
            self._show_state()
            is_shown = self.line.is_enabled or any(map(is_queued, tracker.pending))
            try:
                waited = self._call(max(0.0, min(_REFRESH_S if is_shown else MAX_POLL_S, deadline - time.monotonic())))
            except DaemonEnded:
                if any(view.kind == "ASK" for view in tracker.pending):
                    raise  # questions do not survive a daemon restart
                reconnect(self._client, self.line, deadline)
                continue
            self.line.clear()
            self._print_progress(waited)
            has_time = time.monotonic() < deadline

    def _call(self, limit_s: float) -> Waited:
        until, is_framed = self._tracker.until, not self._as_json
        request = {"ids": self._tracker.ids, "until": until, "limit_s": limit_s, "framed": is_framed, "changes": True}
        waited: Waited = self._client.call("wait", request, limit_s + 25.0)
        return waited

    def _print_progress(self, waited: Waited) -> None:
        for question in waited.questions:
            print_question(question)
        if waited.questions:
            self._confirm(waited.cursor)
        for view in waited.messages:
            if view.pool and view.gid and view.gid != self._tracker.views[view_key(view)].gid:
                note(f"{view.short} to {view.recipient}")
        replies = self._tracker.add_waited(waited)
        for reply in () if self._as_json else replies:
            self._print_answer(reply)
        if waited.answers:
            self._cursor = waited.cursor
            if not self._as_json:
                self._confirm(self._cursor)
        print_changes(self._tracker.changes(with_queued=True), is_person=self._client.welcome.is_person)

    def _print_answer(self, answer: InboxMessage) -> None:
        elapsed = _duration(time.monotonic() - self._started)
        repeat = ", possible redelivery" if answer.repeat else ""
        automatic = ", automatic reply" if answer.auto else ""
        sys.stdout.flush()
        note(f"{answer.sender} replied after {elapsed} ({answer.short}{automatic}{repeat}):")
        for line in file_lines(answer.files, answer.short) if not answer.framed else ():  # a frame lists them
            note(line)
        if answer.framed:
            print(answer.framed)
        elif self._has_one_reply:
            write_body(answer.body)
            return
        else:  # several replies share the output, so label each with its sender
            print(f"── {one_line(answer.sender, 140)} ({answer.short})")
            print(quote_body(answer.body, answer.short))
        if not self._has_one_reply:
            print()

    def _confirm(self, cursor: int) -> None:
        """Flush the output, then acknowledge the printed messages."""
        flush()
        try:
            self._client.call("confirm", {"cursor": cursor})
        except DaemonEnded:
            pass  # already printed; they also stay in the inbox, marked `repeat`

    def _show_state(self) -> None:
        view, *others = self._tracker.pending
        more = f" (and {len(others)} more)" if others else ""
        subject = f"{view.recipient}{more}: " if more or not view.sentence.startswith(view.recipient) else ""
        self.line.show(f"{_duration(time.monotonic() - self._started)}  {subject}{view.sentence}")

    def finish(self) -> int:
        """Print the final status of the messages and return the exit code."""
        tracker = self._tracker
        unseen = [change for change in tracker.changes(with_queued=True) if change.progress]  # if it never waited
        print_changes(unseen, is_person=self._client.welcome.is_person)
        if self._as_json:
            progress = {"done": not tracker.open, "messages": list(tracker.views.values())}
            print_json({**progress, "answers": with_text(tracker.replies), "cursor": self._cursor, "questions": []})
            if self._cursor:
                self._confirm(self._cursor)
        failed = [view for view in tracker.outcomes if worst_exit([view])]
        for view in tracker.outcomes:
            if view.to and not view.is_head:
                self._print_recipient(view)
            elif view in failed:
                print_error(f"{view.short} to {view.recipient}: {view.sentence}", f"fleettrio show {view.short}")
            elif tracker.awaits(view):
                is_explained = state_word(view.state, view.reason) == "held" and is_queued(view)
                status = state_label(view.state, view.reason) if is_explained else view.sentence
                note(f"still waiting: {view.short} to {view.recipient}: {status}")
            elif tracker.until == "delivered" and not self._as_json:
                echo(f"{view.short}  {describe(view)}", indent=" " * 10)
            elif view.is_head and not self._as_json and self._initial_status[view_key(view)] != describe(view):
                note(f"{view.short}  {describe(view)}")
        print_retry_hints(failed)
        self.print_follow_up_hints()
        return tracker.exit_code

    def _print_recipient(self, view: MessageView) -> None:
        """Print the status of one broadcast recipient, including the reason for any failure."""
        if self._as_json:
            return
        line = f"  {describe(view)}"
        if self._tracker.until == "delivered":
            echo(line, indent=" " * 10)
        elif view.exit_code or not view.answered_by:
            note(line)

    def print_follow_up_hints(self) -> None:
        """Print the commands for checking on pending messages and reading their replies later."""
        for view in {view.msg_id: view for view in self._tracker.pending}.values():
            hint = f"hint: fleettrio show {view.short}"
            if view.kind not in _CONTROL_KINDS:
                sender = "" if view.to else f" --from {view.recipient}"
                hint += f"; to read the reply later: fleettrio inbox --take{sender}"
                hint += f", or fleettrio wait {view.short}" if view.kind != "ASK" else ""
            note(hint)
