"""Run `acp_program` on a test host."""

import secrets
import sys
from pathlib import Path

from fleettrio._util.process_list import all_processes
from fleettrio.cli.common.wait import worst_exit
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call, send
from tests.support.processes import signal_each

PROGRAM = [sys.executable, "-P", str(Path(__file__).with_name("acp_program.py"))]


class AcpAgent:
    """An agent of `host` whose program keeps its files in `folder`. `features` are those of `acp_program`."""

    def __init__(self, host, folder, *features, command=None):
        self.host, self.folder, self.name = host, folder, f"acp-{secrets.token_hex(3)}"
        self.address = f"{self.name}@{host.name}"
        self.command = command or [*PROGRAM, str(folder), *features]

    def start(self, *options):
        return self.host.cli("acp", "--name", self.name, "--json", *options, "--", *self.command, cwd=self.folder)

    def started(self, *options):
        done = self.start(*options)
        assert done.code == 0, done
        return self

    def view(self):
        return self.host.agent(self.address)

    def wait_status(self, status):
        wait_until(f"{self.name} is {status}", lambda: self.view().status == status)

    def peek(self):
        return call(self.host, "peek", agent=self.name)

    def task(self, text, sender=None):
        """Send a task, and return a function that waits for its exit code and either its answer or its detail."""
        sender = sender or self.host
        msg_id = send(sender, self.address, text, wants_reply=True).msg_id

        def result():
            waited = wait_until(text, lambda: (got := call(sender, "wait", ids=[msg_id], limit_s=5)).done and got)
            return worst_exit(waited.messages), waited.answers[0].body.decode() if waited.answers else waited.messages[
                0
            ].detail

        result.msg_id = msg_id
        return result

    def ask(self, text, sender=None):
        return self.task(text, sender)()

    def request(self, other_than=""):
        """Wait for a permission request, and return it."""
        return wait_until("it asks", lambda: (found := self.peek().dialog) and found.request != other_than and found)

    def decisions(self):
        return (self.folder / "decisions").read_text().splitlines()

    def processes(self):
        """Return the adapter, the program and their children, which all run in the agent's folder."""
        return [one for one in all_processes(["cwd"]) if one.info["cwd"] == str(self.folder)]

    def kill(self):
        signal_each(self.processes())
        wait_until("its processes end", lambda: not self.processes())
