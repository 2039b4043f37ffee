"""A model's client that delegates its task, and ends its first turn before the reply has come."""

import json
import os
import signal
import sys

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call, send, take
from tests.support.e2e.responders import new_agent


class Delegator:
    """A stream agent on `host`, which ends each turn with `words`, and its helper. `close` detaches both."""

    def __init__(self, host, folder, words, **fields):
        self.host, self._log = host, folder / "delegator.jsonl"
        talker = [sys.executable, "-P", "-m", "fleettrio.testing.agents.talker", "--log", str(self._log)]
        command = [*talker, "--stream-json", "--hold", "--answer", words]
        self.name, self.token = new_agent(host, command=command, stream=True, harness="claude", **fields)
        self.address = f"{self.name}@{host.name}"
        self.helper, self._helper_token = new_agent(host, "helper")

    def _events(self, kind):
        lines = self._log.read_text().split("\n")[:-1] if self._log.exists() else []
        return [event for event in map(json.loads, lines) if event["event"] == kind]

    def wait_turn(self, number):
        wait_until(f"turn {number} begins", lambda: len(self._events("turn")) >= number)

    def end_turn(self):
        os.kill(self._events("begun")[-1]["pid"], signal.SIGUSR2)

    def delegate(self):
        """Ask the helper during the task's first turn, and return the request's id."""
        self.wait_turn(1)
        return send(self.host, self.helper, token=self.token, call=True).msg_id

    def suspend(self):
        self.delegate()
        self.end_turn()

    def finish(self):
        (request,) = take(self.host, self._helper_token)
        call(self.host, "reply", self._helper_token, re=request.msg_id, body=b"result")
        self.wait_turn(2)
        self.end_turn()

    def close(self):
        for name in (self.name, self.helper):
            call(self.host, "detach", name=name)
