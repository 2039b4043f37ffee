"""Wait for replies or delivery receipts, for `send --wait`, `ask` and similar commands.

- A reply is acknowledged only after it has been flushed, so one that was never printed is delivered again.
- Ctrl-C and `--timeout` end the wait without cancelling the message. Only a question is withdrawn.
- Standard output carries only the replies: framed if the caller is an agent, otherwise unchanged.
- An incoming question is printed to standard error with the command that answers it, and the wait continues.
- After a daemon restart, only the wait is repeated, never the send.
"""

from __future__ import annotations

import sys
import time

from fleettrio.cli.common.body import file_lines, flush, quote_body, warn_if_incomplete, with_text, write_body
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import ProgressLine, echo, format_time, note, print_error, print_json, warn
from fleettrio.client.errors import ConnectionLost, DaemonEnded
from fleettrio.client.rivals import ViewKey, losers, view_key, without_losers
from fleettrio.errors import EXPIRED, FAILED, NO_BROKER, UNKNOWN, USAGE, WAITING, is_failure
from fleettrio.states import state_label, state_word

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from fleettrio.client.link import Link
    from fleettrio.schema import InboxMessage, MessageView, Waited

__all__ = (
    "Waiter",
    "describe",
    "print_question",
    "print_retry_hints",
    "reconnect",
    "wait_for",
    "warn_unencrypted",
    "worst_code",
    "worst_exit",
)

_MAX_CALL_S = 50.0
"""The maximum duration of one `wait` call in the socket API."""
_REFRESH_S = 2.0
"""Interval between status updates on a terminal, and anywhere while a message is queued."""
_QUEUED = frozenset({"accepted", "written", "outcome-unknown", "waiting", "held", "unknown", "queued"})
_INBOX_FULL = frozenset({"partly", "inbox-full"})
_WORST_FIRST = (FAILED, NO_BROKER, USAGE, EXPIRED, UNKNOWN)
_CONTROL_KINDS = frozenset({"SPAWN", "STOP"})
"""Requests addressed to a host. They get no reply, and their outcome is shown as full status text."""


def worst_exit(messages: Iterable[MessageView]) -> int:
    """Return the exit code of the worst outcome among `messages`. Pending messages count as success."""
    return worst_code({message.exit_code for message in messages})


def worst_code(codes: Collection[int]) -> int:
    """Return the most severe failure among the exit codes, or 0."""
    return next((code for code in _WORST_FIRST if code in codes), 0)


def describe(message: MessageView) -> str:
    """Format a message's recipient and state. Broadcasts and control requests show their status text instead."""
    if message.is_head or message.kind in _CONTROL_KINDS:
        limit = 300 if message.is_head else 1_200  # a stop lists the work that it kept
        return f"{one_line(message.recipient, 40)}: {one_line(message.sentence, limit)}"
    if message.state == "scheduled":
        due = time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(message.at / 1000))
        delay = _duration((message.at - message.ts) / 1000)
        return f"{one_line(message.recipient, 40)}  scheduled for {due} (in {delay})"
    if message.state == "queued":  # it has not left this host, and the status text says why, and for whom
        return one_line(message.sentence, 300)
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


def warn_unencrypted(messages: Iterable[MessageView], printed: set[str] | None = None) -> None:
    """Warn about the messages that were sent unencrypted, once for each cause. Skip and update those in `printed`."""
    printed = set() if printed is None else printed
    for message in messages:
        if message.encryption_warning and message.encryption_warning not in printed:
            printed.add(message.encryption_warning)
            warn(one_line(message.encryption_warning, 600))


def print_question(question: InboxMessage) -> None:
    """Print an incoming question to standard error, since standard output is reserved for the replies."""
    sender, until = one_line(question.sender, 140), format_time(question.expires_at)
    note(f"{sender} asks ({question.short}, open until {until}):")
    print(question.framed or quote_body(question.body, question.short), file=sys.stderr)
    note(f"to answer: fleettrio answer {question.short} 'TEXT'")
    sys.stderr.flush()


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
    """Tracks the messages that a command is waiting for. Call `run`, then `finish` to report the outcome."""

    def __init__(self, client: Link, sent: Sequence[MessageView], until: str, *, as_json: bool) -> None:
        self.line = ProgressLine()
        self._client = client
        self._until = until
        self._as_json = as_json
        self._views = {view_key(view): view for view in sent}
        self._pending = {view_key(view) for view in sent if not view.is_head and not is_failure(view.exit_code)}
        self._initial_status = {view_key(view): describe(view) for view in sent}
        """Initial status lines, kept to avoid printing them twice."""
        self._answered: set[ViewKey] = set()
        self._received: set[ViewKey] = set()
        """Messages whose reply was delivered to this command."""
        self._answers: list[InboxMessage] = []
        self._reasons: dict[ViewKey, str] = {}
        self._warnings: set[str] = set()
        self._has_one_reply = len(sent) == 1 or all(view.claim for view in sent)
        self._cursor = 0
        self._started = time.monotonic()

    def run(self, deadline: float) -> None:
        """Call `wait` repeatedly until no message is pending or the monotonic `deadline` passes."""
        warn_unencrypted(self._views.values(), self._warnings)
        while self._pending and (remaining := deadline - time.monotonic()) > 0:
            self._show_state()
            limit = min(_REFRESH_S if self.line.is_enabled or self._queued() else _MAX_CALL_S, remaining)
            ids = sorted({msg_id for msg_id, _ in self._pending})
            request = {"ids": ids, "until": self._until, "limit_s": limit, "framed": not self._as_json}
            try:
                waited: Waited = self._client.call("wait", request, limit + 25.0)
            except DaemonEnded:
                if any(view.kind == "ASK" for view in self._views.values()):
                    raise  # questions do not survive a daemon restart
                reconnect(self._client, self.line, deadline)
                continue
            before = len(self._pending)
            self._handle_result(waited)
            if waited.done and (self._until == "delivered" or len(self._pending) == before):
                self._pending.clear()
            self._report_reasons()

    def _queued(self) -> list[MessageView]:
        views = (self._views[key] for key in sorted(self._pending))
        return [view for view in views if view.state in _QUEUED and view.kind not in (*_CONTROL_KINDS, "ASK")]

    def _report_reasons(self) -> None:
        """Print why each message is still queued, whenever the reason changes."""
        for view in self._queued():
            # Status text can include an elapsed time, so a change in digits alone is not a new reason.
            reason = "".join(char for char in view.sentence if not char.isdigit())
            if self._reasons.get(view_key(view)) != reason:
                self._reasons[view_key(view)] = reason
                self.line.clear()
                note(f"{view.short}: {one_line(view.sentence, 600)}")

    def _handle_result(self, waited: Waited) -> None:
        if waited.questions:
            self._show_questions(waited)
        for view in waited.messages:
            if view.pool and view.gid and view.gid != self._views[view_key(view)].gid:
                self.line.clear()
                note(f"{view.short} to {view.recipient}")
            self._views[view_key(view)] = view
            if view.encryption_warning:  # a queued message is sent during the wait
                self.line.clear()
                warn_unencrypted([view], self._warnings)
        if waited.answers:
            self.line.clear()
            self._cursor = waited.cursor
            self._answers.extend(waited.answers)
            warn_if_incomplete(waited.answers)
            if not self._as_json:
                for answer in waited.answers:
                    self._print_answer(answer)
                self._confirm(self._cursor)
        self._received |= {key for answer in waited.answers for key in self._views if self._is_answer(answer, key)}
        self._answered |= self._received | {view_key(view) for view in waited.messages if view.answered_by}
        self._pending -= self._answered
        self._pending -= {view_key(view) for view in waited.messages if is_failure(view.exit_code)}
        lost = losers(self._views.values())
        self._pending = {key for key in self._pending if key[0] not in lost}

    def _show_questions(self, waited: Waited) -> None:
        self.line.clear()
        for question in waited.questions:
            print_question(question)
        self._confirm(waited.cursor)

    def _is_answer(self, answer: InboxMessage, key: ViewKey) -> bool:
        """Return whether `answer` replies to this message and recipient. A broadcast's recipients share one id."""
        return answer.re == key[0] and (not self._views[key].to or answer.sender_gid == key[1])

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
        view = self._views[min(self._pending)]
        more = f" (and {len(self._pending) - 1} more)" if len(self._pending) > 1 else ""
        subject = f"{view.recipient}{more}: " if more or not view.sentence.startswith(view.recipient) else ""
        self.line.show(f"{_duration(time.monotonic() - self._started)}  {subject}{view.sentence}")

    def finish(self) -> int:
        """Print the final status of the messages and return the exit code."""
        views = list(self._views.values())
        if self._as_json:
            progress = {"done": not self._pending, "messages": views, "answers": with_text(self._answers)}
            print_json({**progress, "cursor": self._cursor, "questions": []})
            if self._answers:
                self._confirm(self._cursor)
        views = without_losers(views)
        failed = [view for view in views if view_key(view) not in self._answered and worst_exit([view])]
        for view in views:
            if view.to and not view.is_head:
                self._print_recipient(view)
            elif view in failed:
                print_error(f"{view.short} to {view.recipient}: {view.sentence}", f"fleettrio show {view.short}")
            elif view_key(view) in self._pending:
                is_explained = state_word(view.state, view.reason) == "held" and view_key(view) in self._reasons
                status = state_label(view.state, view.reason) if is_explained else view.sentence
                note(f"still waiting: {view.short} to {view.recipient}: {status}")
            elif view.answered_by and self._until == "answer" and view_key(view) not in self._received:
                from fleettrio.ids import short_id

                note(f"{view.recipient} replied, but not to this command: fleettrio show {short_id(view.answered_by)}")
            elif self._until == "delivered" and not self._as_json:
                echo(f"{view.short}  {describe(view)}", indent=" " * 10)
            elif view.is_head and not self._as_json and self._initial_status[view_key(view)] != describe(view):
                note(f"{view.short}  {describe(view)}")
        print_retry_hints(failed)
        if self._pending:
            self.print_follow_up_hints()
        return worst_exit(failed) or (WAITING if self._pending else 0)

    def _print_recipient(self, view: MessageView) -> None:
        """Print the status of one broadcast recipient, including the reason for any failure."""
        if self._as_json:
            return
        line = f"  {describe(view)}"
        if self._until == "delivered":
            echo(line, indent=" " * 10)
        elif view_key(view) not in self._answered:
            note(line)

    def print_follow_up_hints(self) -> None:
        """Print the commands for checking on pending messages and reading their replies later."""
        for view in {view.msg_id: view for key, view in self._views.items() if key in self._pending}.values():
            hint = f"hint: fleettrio show {view.short}"
            if view.kind not in _CONTROL_KINDS:
                sender = "" if view.to else f" --from {view.recipient}"
                hint += f"; to read the reply later: fleettrio inbox --take{sender}"
                hint += f", or fleettrio wait {view.short}" if view.kind != "ASK" else ""
            note(hint)
