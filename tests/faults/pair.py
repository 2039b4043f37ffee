"""A two-host fleet in which the operator on alpha sends tasks to workers in tmux panes on beta."""

from __future__ import annotations

import os
from typing import Any

from fleettrio.schema import MessageView, Send, SendResult, Show, Shown
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

ROUNDS = int(os.environ.get("FLEETTRIO_FAULT_ROUNDS", "1"))
"""How often each fault is injected: once by default, twenty times in `make faults`."""


class Pair:
    """Two hosts and a worker. The worker logs every turn, and that log is the test oracle."""

    def __init__(self, fleet: Fleet, room: TmuxRoom) -> None:
        assert fleet.broker is not None
        self.broker = fleet.broker
        self.fleet = fleet
        self.room = room
        self.alpha, self.beta = fleet["alpha"], fleet["beta"]
        self.operator = self.alpha.operator_token
        """The sender's token. An agent would be rate-limited, and its repeated texts would be held as a loop."""
        self.worker = self.add_worker("worker")

    def add_worker(self, name: str) -> StandIn:
        """Start a worker in a new pane, attach it on beta and wait until alpha lists it."""
        worker = self.room.place()
        wait_until(f"{name} is on the screen", lambda: "stand-in agent" in self.room.screen(worker.pane))
        attach(self.beta, name, "--pane", worker.target, "--harness", "script")
        wait_until(f"alpha lists {name}", lambda: self.alpha.agent(f"{name}@beta"))
        return worker

    def send(self, body: str, to: str = "worker@beta") -> MessageView:
        with self.alpha.client(self.operator) as client:
            result: SendResult = client.call("send", Send(to=[to], body=body.encode()))
        return result.messages[0]

    def view(self, msg_id: str) -> MessageView:
        """Return alpha's current view of a message."""
        with self.alpha.client(self.operator) as client:
            shown: Shown = client.call("show", Show(msg_id))
        return shown.messages[0]

    def wait_outcome(self, msg_id: str, *states: str) -> MessageView:
        """Wait until a message is in one of `states` on alpha, and return its view."""
        last: list[MessageView] = []

        def reached() -> MessageView | None:
            last[:] = [self.view(msg_id)]
            return last[0] if last[0].state in states else None

        try:
            return wait_until(f"{msg_id} is {' or '.join(states)} at alpha", reached)
        except AssertionError as error:
            raise AssertionError(f"{error}; it is {last[0]}\n{self.beta.last_words()}") from None

    def has_draft(self, worker: StandIn) -> bool:
        """Return whether the worker's input box holds an unsubmitted message."""
        return "[fleettrio " in self.room.screen(worker.pane).rpartition("❯ ")[2]

    def submit_draft(self, worker: StandIn) -> None:
        """Submit a draft left by a crash. It blocks delivery until the operator submits or deletes it."""
        self.room.tmux("send-keys", "-t", worker.pane, "Enter")
        wait_until("the input box is empty", lambda: not self.has_draft(worker))

    def turns_of(self, short: str, worker: StandIn | None = None) -> int:
        """Count the worker's turns that contain this message."""
        return sum(f" {short} from " in turn for turn in (worker or self.worker).turns())


def attach(host: Host, name: str, *options: str) -> str:
    """Attach an agent and return its token."""
    attached: dict[str, Any] = host.ok("attach", "--name", name, *options, "--json").json()
    return str(attached["token"])
