"""Agents of every kind that answer tasks, and keep a log of them that is the tests' oracle."""

import os
import secrets
import shlex
import signal
import sys
from pathlib import Path

from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send
from tests.support.e2e.hooked_agent import HookedAgent

KINDS = ("stream", "acp", "command", "hook")
PROGRAM = [sys.executable, "-S", "-P", str(Path(__file__).with_name("answering_program.py"))]
REPLY = f'{shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" -'
IMPATIENT_REPLY = f"env -u FLEETTRIO_MSG_ID {REPLY}"
"""Acts at once as `REPLY` does after waiting a minute for the daemon."""


class Answering:
    """An agent of `host`, to which the operator of `sender` sends tasks. A hook agent needs a `room`."""

    def __init__(self, kind, host, sender, folder, room=None, *, holds=True, reply=REPLY, harness="claude"):
        self.host, self.sender, self.name = host, sender, f"{kind}-{secrets.token_hex(3)}"
        self.address, self.folder, self.hooked = f"{self.name}@{host.name}", folder / self.name, None
        self.folder.mkdir()
        program = [*PROGRAM, str(self.folder)]
        once = shlex.join([*program, "once"])
        if kind == "hook":
            self.hooked = HookedAgent.start(room, host, self.name, "--on-turn", once, *["--hold"] * holds, kind=harness)
        elif kind == "acp":
            host.ok("acp", "--name", self.name, "--", *program, "acp", cwd=self.folder)
        elif kind == "stream":
            attach(host, self.name, command=[*program, "stream"], stream=True)
        else:
            attach(host, self.name, command=["sh", "-c", f"{once} | {reply}"])
        wait_until(f"{sender.name} lists {self.name}", lambda: sender.agent(self.address))

    def send(self, more="", **fields):
        """Send a task, and return its name and its id."""
        name = f"task-{secrets.token_hex(4)}"
        return name, send(self.sender, self.address, f"{name} {more}", wants_reply=True, **fields).msg_id

    def log(self, which):
        return (self.folder / which).read_text().split() if (self.folder / which).exists() else []

    def hold(self):
        if not self.hooked:
            (self.folder / "hold").touch()

    def wait_started(self, name):
        wait_until(f"{name} has started", lambda: name in self.log("runs"))

    def finish(self, name):
        """Let a task that is held finish."""
        self.wait_started(name)
        (self.folder / "hold").unlink(missing_ok=True)
        wait_until(f"{name} has finished", lambda: name in self.log("finished"))
        if self.hooked:
            stops = len(self.hooked.events("said"))
            os.kill(self.hooked.pid, signal.SIGUSR2)
            wait_until("its Stop hook has run", lambda: len(self.hooked.hooks("Stop")) > stops)

    def result(self, msg_id):
        """Wait as a sender does, and return the final view of a task and its answers."""
        waited = wait_until(
            f"the wait for {msg_id} ends",
            lambda: (got := call(self.sender, "wait", ids=[msg_id], limit_s=2)).done and got,
        )
        return waited.messages[0], [answer.body.decode() for answer in waited.answers]

    def assert_answered(self, name, msg_id, padding=0):
        view, answers = self.result(msg_id)
        assert answers == [f"done {name}" + "." * padding], (view, self.host.last_words())

    def wait_idle(self):
        wait_until(f"{self.name} is idle", lambda: self.host.agent(self.address).status == "idle")

    def assert_works(self):
        """Assert that the agent becomes idle, answers a further task and has run none twice."""
        self.wait_idle()
        name, msg_id = self.send()
        self.finish(name)
        self.assert_answered(name, msg_id)
        assert len(self.log("runs")) == len(set(self.log("runs")))

    def remove(self):
        if self.hooked:
            self.hooked.end()
        call(self.host, "detach", name=self.name, forget=True)
