"""An agent whose tasks last until a test ends them, and checks for the tests that steer it."""

import secrets
import shutil
import tempfile
from pathlib import Path

import psutil
import pytest

from fleettrio.client.connection import CallFailed
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED
from fleettrio.ids import short_id
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, wait_state
from tests.support.e2e.hooked_agent import HookedAgent
from tests.support.e2e.markers import marker

_SCRIPT = """
cat > /dev/null; cat "$1/output" >&2
echo $$ > "$1/pid"; mv "$1/pid" "$1/$FLEETTRIO_MSG_ID"
while [ -e "$1/$FLEETTRIO_MSG_ID" ]; do sleep 0.2; done
"""


class SlowAgent:
    """A context manager for a `--command` agent that prints `output` for each task, and works until `finish`."""

    def __init__(self, host, *seen_from, role=""):
        self.host, self.name, self.output = host, f"slow-{secrets.token_hex(3)}", marker()
        self.address = f"{self.name}@{host.name}"
        self._folder = Path(tempfile.mkdtemp(prefix="ft-slow-"))
        (self._folder / "output").write_text(f"{self.output}\n")
        attach(host, self.name, role=role, command=["/bin/sh", "-c", _SCRIPT, "sh", str(self._folder)])
        for other in seen_from:
            wait_until(f"{other.name} lists {self.address}", lambda other=other: other.agent(self.address))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        shutil.rmtree(self._folder)

    def start(self, sender, token=None):
        """Send a task from the host `sender`, and return its id once the agent is working on it."""
        return self.wait_started(send(sender, self.address, marker(), token=token).msg_id)

    def wait_started(self, msg_id):
        wait_until(f"{self.address} starts {msg_id}", lambda: self.is_running(msg_id))
        wait_until("its host knows", lambda: (task := self.peek(self.host).task) and task.msg_id == msg_id)
        return msg_id

    def has_started(self, msg_id):
        return (self._folder / short_id(msg_id)).exists()

    def is_running(self, msg_id):
        try:
            return psutil.Process(int((self._folder / short_id(msg_id)).read_text())).status() != psutil.STATUS_ZOMBIE
        except FileNotFoundError, psutil.NoSuchProcess:
            return False

    def finish(self, msg_id):
        (self._folder / short_id(msg_id)).unlink()

    def peek(self, viewer):
        return call(viewer, "peek", agent=self.address)

    def assert_interrupted(self, sender, msg_id, token=None):
        """Check that the command is gone already, and that the sender learns of it."""
        assert not self.is_running(msg_id)
        assert wait_state(sender, msg_id, "ended", token=token).detail == END_DETAILS["interrupt"]


def asking_agent(room, host, *seen_from):
    """Return a fake Claude Code that is in a turn and asks for permission."""
    agent = HookedAgent.start(room, host, f"asking-{secrets.token_hex(3)}", "--hold")
    agent.type("begin")
    agent.wait_turns(1)
    open_request(agent)
    for other in seen_from:
        wait_until(f"{other.name} lists it", lambda other=other: other.agent(address_of(agent)))
    return agent


def address_of(agent):
    return f"{agent.name}@{agent.host.name}"


def open_request(agent):
    """Make a fake agent ask for permission, and return the request's id."""
    agent.open_dialog()
    return wait_until("the request is open", lambda: request_of(agent))


def request_of(agent):
    dialog = call(agent.host, "peek", agent=agent.name).dialog
    return dialog and dialog.request


def refusal(host, method, token=None, /, *, code=FAILED, **params):
    """Return the error of a call that must fail with exit code `code`."""
    with pytest.raises(CallFailed) as caught:
        call(host, method, token, **params)
    assert caught.value.exit_code == code, caught.value
    return caught.value
