"""The demo's lead agent, which sends tasks and verifies the replies.

The operator on alpha prompts the lead regularly, because fleettrio holds messages once agents have exchanged eight in a
chain without human input. The operator also sends some tasks directly.

A task counts as answered only if four things agree: the body that was sent, the worker's log (the SHA-256 of the stored
body and of the framed text), the reply, and the random number that the worker chose.
"""

import base64
import dataclasses
import hashlib
import re
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from fleettrio.demo.hosts import CommandFailed
from fleettrio.demo.stage import CODER, WORKER, Stage
from fleettrio.errors import NO_BROKER, UNKNOWN, WAITING, FleetTrioError
from fleettrio.ids import short_id
from fleettrio.schema import Confirm, Pull, Pulled, Send
from fleettrio.testing.hosts import Outcome
from fleettrio.transports.text.sanitise import clean

FETCH_TIMEOUT_S = 45.0
TASKS_PER_PROMPT = 3
"""How many tasks the lead sends for each prompt from the operator."""

_REPLY_PATTERN = re.compile(r"sha256 (?P<sha256>[0-9a-f]{64})\nnumber (?P<number>\d+)\n")


class StoryFailed(FleetTrioError):
    """A story did not produce its expected result."""


@dataclasses.dataclass(frozen=True, slots=True)
class Task:
    """A sent task, with the exit code and state reported by the command that sent it."""

    name: str
    body: bytes
    to: str
    msg_id: str
    trace_id: str
    code: int
    state: str

    @property
    def short(self) -> str:
        return short_id(self.msg_id)


@dataclasses.dataclass(frozen=True, slots=True)
class Reply:
    """A reply to the task whose message id is `re`."""

    short: str
    sender: str
    re: str
    body: bytes


class Lead:
    """Acts as lead@alpha through the command line and the local socket."""

    def __init__(self, stage: Stage) -> None:
        self.stage = stage
        self._replies: dict[tuple[str, str], Reply] = {}
        """Replies by (task id, sender)."""
        self._lock = threading.Lock()
        self._tasks_left = 0
        """How many more tasks the lead may send before it needs another prompt."""

    # Sending and receiving

    def prompt(self, text: str) -> None:
        """Send the lead a message from the operator and have the lead read it."""
        alpha = self.stage.alpha
        with alpha.client() as operator:
            operator.call("send", Send(to=["lead"], body=text.encode(), wants_reply=False))
        with alpha.client(self.stage.lead_token) as lead:
            pulled: Pulled = lead.call("pull", Pull(sender="human", wait_s=FETCH_TIMEOUT_S))
            lead.call("confirm", Confirm(pulled.cursor))
        self._tasks_left = TASKS_PER_PROMPT

    def delegate(
        self, name: str, body: bytes, limit_s: float = 120.0, *, as_operator: bool = False
    ) -> tuple[Task, Reply | None]:
        """Send a task to the worker and return it with the reply, which is None if the wait timed out."""
        arguments = ("send", WORKER, "-", "--wait", "--timeout", f"{limit_s:g}s", "--json")
        if as_operator:
            result = self.stage.alpha.cli(*arguments, given=body)
        else:
            self._prompt_if_needed()
            result = self._run(*arguments, given=body)
        if result.code not in (0, WAITING):
            raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
        waited = result.json()
        self._record_replies(waited["answers"])
        task = _task_from(name, body, result, waited["messages"][0])
        return task, self.reply_to(task)

    def send(self, name: str, body: bytes, to: str = WORKER, *options: str, cwd: Path | None = None) -> Task:
        """Send a task without waiting for the reply. Its `code` is 0, 5 (outcome unknown) or 8 (no broker)."""
        self._prompt_if_needed()
        result = self._run("send", to, "-", "--json", *options, given=body, cwd=cwd)
        if result.code not in (0, UNKNOWN, NO_BROKER) or not result.out:
            raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
        return _task_from(name, body, result, result.json()["messages"][0])

    def retry(self, task: Task) -> Task:
        """Retry a task that failed or has an unknown outcome. If it has since succeeded, nothing is sent."""
        result = self._run("send", "--retry", task.msg_id, "-", "--json", given=task.body)
        if result.code == 0 or result.out:
            return _task_from(task.name, task.body, result, result.json()["messages"][0])
        if result.code not in (2, NO_BROKER):
            raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
        return task if result.code == NO_BROKER else dataclasses.replace(task, code=0)

    def broadcast(self, name: str, body: bytes, to: Iterable[str], limit_s: float) -> tuple[str, list[Task]]:
        """Broadcast a task and wait for the replies. Return the status text and a `Task` for each address in `to`."""
        self._prompt_if_needed()
        options = ("--wait", "--timeout", f"{limit_s:g}s", "--json")
        result = self._run("broadcast", "-", *options, given=body)
        if result.code != 0:
            raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
        waited = result.json()
        self._record_replies(waited["answers"])
        tasks = [_task_from(name, body, result, view) for view in waited["messages"]]
        summaries = [view["sentence"] for view in waited["messages"] if view["is_head"]]
        return " ".join(summaries), [task for task in tasks if task.to in to]

    def spawn(self, body: bytes, *arguments: str) -> Task:
        """Spawn the coder, wait until it is ready, and return its initial prompt as a task."""
        self._prompt_if_needed()
        self.call("spawn", *arguments, "-", given=body)
        rows = self.call("inbox", "--sent", "--all", "--json").json()["messages"]
        sent = next((row for row in rows if row["kind"] == "SEND" and row["recipient"] == CODER), None)
        if sent is None:
            raise StoryFailed(f"no initial prompt was sent to {CODER}")
        return Task("initial prompt", body, CODER, sent["msg_id"], sent["trace_id"], 0, sent["state"])

    def collect(self, tasks: Iterable[Task], limit_s: float) -> dict[str, Reply]:
        """Fetch messages until every task has a reply, and return the replies by task id.

        Raises `StoryFailed` after `limit_s` seconds.
        """
        wanted = {(task.msg_id, task.to) for task in tasks}
        deadline = time.monotonic() + limit_s
        with self.stage.narrator.progress("waiting for replies"):
            while (remaining := deadline - time.monotonic()) > 0 and not wanted <= self._replies.keys():
                wait = f"{min(remaining, FETCH_TIMEOUT_S):.1f}s"
                result = self._run("inbox", "--take", "--wait", wait, "--json")
                if result.code not in (0, WAITING):
                    raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
                self._record_replies(result.json()["messages"])
        missing = sorted(msg_id for msg_id, _ in wanted - self._replies.keys())
        if missing:
            raise StoryFailed("no reply to " + ", ".join(f"{short_id(m)}: {self.status_text(m)}" for m in missing))
        return {msg_id: self._replies[msg_id, to] for msg_id, to in wanted}

    def reply_to(self, task: Task) -> Reply | None:
        """Return the reply to `task`, if one has been fetched."""
        return self._replies.get((task.msg_id, task.to))

    def show(self, msg_id: str) -> dict[str, Any]:
        """Return alpha's view of a message."""
        view: dict[str, Any] = self.call("show", msg_id, "--json").json()["messages"][0]
        return view

    def status_text(self, msg_id: str) -> str:
        """Return a message's status text from `fleettrio show`."""
        result = self.stage.alpha.cli("show", msg_id, "--json")
        return "; ".join(view["sentence"] for view in result.json()["messages"]) if result.code == 0 else result.err

    def call(self, *arguments: str, given: bytes = b"") -> Outcome:
        """Run a command as the lead. Raises `CommandFailed` if it fails."""
        return self.stage.alpha.call(*arguments, token=self.stage.lead_token, given=given)

    def _run(self, *arguments: str, given: bytes = b"", cwd: Path | None = None) -> Outcome:
        return self.stage.alpha.cli(*arguments, token=self.stage.lead_token, given=given, cwd=cwd)

    def _prompt_if_needed(self) -> None:
        with self._lock:
            if not self._tasks_left:
                self.prompt("Please continue.")
            self._tasks_left -= 1

    def _record_replies(self, messages: list[dict[str, Any]]) -> None:
        for message in messages:
            body = base64.b64decode(message["body"])
            reply = Reply(message["short"], message["sender"], message["re"] or "", body)
            first = self._replies.setdefault((reply.re, reply.sender), reply)
            if reply.re and first.short != reply.short:
                raise StoryFailed(f"{short_id(reply.re)} was answered twice: {first.short} and {reply.short}")

    # Verification

    def check(self, task: Task, reply: Reply | None) -> int:
        """Check a reply against the task and the worker's log, and return the worker's random number.

        Raises `StoryFailed` on any mismatch.
        """
        if reply is None:
            raise StoryFailed(f"{task.short} ({task.name}): no reply; {self.status_text(task.msg_id)}")
        read = self.stage.logs[task.to].find("read", task.short)
        parsed = _REPLY_PATTERN.search(reply.body.decode("utf-8", "replace"))
        if read is None or parsed is None:
            raise StoryFailed(f"{task.short} ({task.name}): reply does not match the worker's log: {reply.body!r}")
        wanted = hashlib.sha256(task.body).hexdigest()
        checks = {
            "reply sender": (reply.sender, task.to),
            "in reply to": (reply.re, task.msg_id),
            "bytes read": (read["size"], len(task.body)),
            "SHA-256 in the worker's log": (read["sha256"], wanted),
            "SHA-256 in the reply": (parsed["sha256"], wanted),
            "SHA-256 of the framed text": (read["shown"], hashlib.sha256(text_of(task.body)).hexdigest()),
            "random number": (int(parsed["number"]), read["number"]),
        }
        mismatches = [f"{what}: expected {want}, got {got}" for what, (got, want) in checks.items() if got != want]
        if mismatches:
            raise StoryFailed("\n".join([f"{task.short} ({task.name}):", *mismatches]))
        return int(parsed["number"])

    def check_no_duplicates(self) -> int:
        """Return the worker's total number of turns. Raises `StoryFailed` if any message was delivered twice."""
        ids = [event["id"] for event in self.stage.worker.events("turn")]
        duplicates = sorted({short for short in ids if ids.count(short) > 1})
        if duplicates:
            raise StoryFailed(f"delivered twice to {WORKER}: {', '.join(duplicates)}")
        return len(ids)


def text_of(body: bytes) -> bytes:
    """Return a body as an agent sees it, after sanitising."""
    return clean(body).encode()


def _task_from(name: str, body: bytes, result: Outcome, view: dict[str, Any]) -> Task:
    return Task(name, body, view["recipient"], view["msg_id"], view["trace_id"], result.code, view["state"])
