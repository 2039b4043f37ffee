"""Send bursts, and see whether they travel in bundles."""

import os
import signal

from fleettrio.core.model.topology import MSG, Binding, Queue, inbox_name
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import message_count, run_as_admin
from tests.support.e2e.calls import attach, call, take_ids, wait_state

SIZE = 8


class Bursts:
    """Sends from the operator of `sender` to a new pull agent on `recipient`."""

    def __init__(self, fleet, sender, recipient, name):
        self.fleet = fleet
        self.sender = fleet[sender]
        self.recipient = fleet[recipient]
        self.address = f"{name}@{recipient}"
        self.token = attach(self.recipient, name, takes="pull", seen_from=self.sender)
        self.gid = self.sender.agent(self.address).gid
        self.queue = inbox_name(recipient, self.gid)
        tap = Queue(self.address, {})
        run_as_admin(fleet, lambda session: session.declare([], [tap], [Binding(tap.name, MSG, self.gid)]))
        self.publishes = 0
        """The number of AMQP messages in the latest burst."""

    def send(self, bodies=None):
        before = message_count(self.fleet, self.address)
        messages = [{"to": [self.address], "body": body} for body in bodies or [os.urandom(16) for _ in range(SIZE)]]
        results = call(self.sender, "send_many", messages=messages).results
        self.publishes = wait_until("a publish", lambda: message_count(self.fleet, self.address) - before)
        return [result.messages[0].msg_id for result in results]

    def receive(self, sent):
        assert take_ids(self.recipient, self.token, len(sent)) == sent
        for msg_id in sent:
            wait_state(self.sender, msg_id, "drained")

    def wait_bundled(self):
        """Wait for the first heartbeat of the sender's session, without which it sends no bundle."""
        wait_until("a bundle", lambda: self.receive(self.send()) or self.publishes == 1)

    def kill_recipient(self):
        """End the recipient's daemon without a last heartbeat, so that it still counts as online."""
        os.kill(self.recipient.pid, signal.SIGKILL)
        self.recipient.wait_end()
