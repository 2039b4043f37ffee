"""A scripted model that squares numbers, and decides from its whole conversation, as a real one does.

It takes up every task in the conversation that it has not answered and that no text has withdrawn. Its records
therefore show whether a failed task would be done again. Its owner decides when it answers and when it has an outage.

Fake clients reach it through `Model.serving` and `ask`. `python -m fleettrio.testing.agents.model PORT TEXT` asks once.
"""

import contextlib
import math
import re
import shlex
import socket
import socketserver
import sys
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple

from fleettrio.testing.agents.failures import USAGE_LIMIT, Failure

__all__ = ("Model", "Response", "Task", "answer_to", "ask", "task_text")

_TASK = re.compile(r"│ square (\d+)\n\[fleettrio \w+\] end of (\w{8})")
_SUBTASK = re.compile(r"work out (\d+) squared for (\w{8})")
_WITHDRAWAL = re.compile(r"withdrawn: (\w{8}(?:, \w{8})*)")


def task_text(number: int) -> str:
    return f"square {number}"


def answer_to(number: int) -> str:
    """Return the beginning of the answer to a task."""
    return f"{number} squared is {number * number},"


class Task(NamedTuple):
    """A task in the conversation. A number that is sent again has another id."""

    number: int
    id: str


class Response(NamedTuple):
    """A final message, the prompt of a subagent to start, or an error."""

    text: str = ""
    subagent: str = ""
    failure: Failure | None = None


class Model:
    """The model of one agent. If it `delegates`, a subagent does each task."""

    def __init__(self, *, delegates: bool = False) -> None:
        self.begun: set[Task] = set()
        self.finished: list[Task] = []
        self.held: list[Task] = []
        """The tasks that it is working on, and may not finish yet."""
        self.resets: list[int] = []
        """The reset times that it has named."""
        self._delegates = delegates
        self._allowance = math.inf
        self._error, self._reset_s = "", 0
        self._changed = threading.Condition()

    @property
    def is_held(self) -> bool:
        with self._changed:
            return bool(self.held and not self._allowance)

    def allow(self, count: float = math.inf) -> None:
        """Let it finish this many more tasks, and then hold it in the middle of the next."""
        with self._changed:
            self._allowance = count
            self._changed.notify_all()

    def fail(self, error: str, reset_s: int = 0) -> None:
        """Fail every request until `recover`, also a held one. Each names a reset that is at most `reset_s` ahead."""
        with self._changed:
            self._error, self._reset_s = error, reset_s
            self._changed.notify_all()

    def recover(self) -> None:
        """End the errors, at the last reset time that was named."""
        self.fail("")

    def abandon(self) -> None:
        """Never finish the held tasks, because their client was killed."""
        with self._changed:
            self.held = []
            self._changed.notify_all()

    def respond(self, conversation: str) -> Response:
        with self._changed:
            if refusal := self._refusal():
                return refusal
            if subtask := not _TASK.search(conversation) and _SUBTASK.search(conversation):
                return self._work([Task(int(subtask[1]), subtask[2])], f"worked out {subtask[2]}")
            withdrawn = " ".join(_WITHDRAWAL.findall(conversation))
            tasks = dict.fromkeys(Task(int(number), short) for number, short in _TASK.findall(conversation))
            unanswered = [task for task in tasks if task.id not in withdrawn and _answer(task) not in conversation]
            if not unanswered:
                return Response("OK")
            answers = "\n".join(map(_answer, unanswered))
            if not self._delegates:
                return self._work(unanswered, answers)
            for task in unanswered:
                if (prompt := f"work out {task.number} squared for {task.id}") not in conversation:
                    return Response(subagent=prompt)
            is_done = all(f"worked out {task.id}" in conversation for task in unanswered)
            return Response(answers if is_done else "A subagent is working on it.")

    def _work(self, tasks: list[Task], result: str) -> Response:
        self.begun.update(tasks)
        self.held = tasks
        self._changed.wait_for(lambda: self._allowance or self._error or self.held is not tasks)
        if self.held is not tasks:
            return Response(failure=Failure())
        self.held = []
        if refusal := self._refusal():
            return refusal
        self._allowance -= 1
        self.finished += tasks
        return Response(result)

    def _refusal(self) -> Response | None:
        now = time.time()
        if self._reset_s and not (self.resets and now < self.resets[-1]):
            self.resets.append(math.ceil(now + self._reset_s))
        if self.resets and now < self.resets[-1]:
            return Response(failure=Failure(USAGE_LIMIT, self.resets[-1]))
        return Response(failure=Failure(self._error)) if self._error else None

    @contextlib.contextmanager
    def serving(self) -> Iterator[int]:
        """Answer `ask` on a loopback port, which is yielded, with the directives of `agents.harness`."""
        respond = self.respond

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(ConnectionError):
                    self.wfile.write(_directives(respond(self.rfile.read().decode()), port).encode())

        with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
            server.daemon_threads, port = True, server.server_address[1]
            threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
            try:
                yield port
            finally:
                self.abandon()
                server.shutdown()


def _answer(task: Task) -> str:
    return f"{answer_to(task.number)} which answers {task.id}"


def _directives(response: Response, port: int) -> str:
    if response.subagent:
        command = shlex.join([sys.executable, "-P", "-m", __name__, str(port), response.subagent])
        return f"!subagent {command}\nA subagent is working on it."
    return response.failure.directive if response.failure else response.text


def ask(port: int, conversation: list[str]) -> str:
    """Return the response of the model that is served on `port`."""
    with socket.create_connection(("127.0.0.1", port)) as connection, connection.makefile("rb") as response:
        connection.sendall("\n".join(conversation).encode())
        connection.shutdown(socket.SHUT_WR)
        return response.read().decode()


if __name__ == "__main__":
    print(ask(int(sys.argv[1]), sys.argv[2:]))
