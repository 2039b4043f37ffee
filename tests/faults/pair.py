"""A two-host fleet in which the operator on alpha sends tasks to workers in tmux panes on beta."""

import os

from fleettrio.schema import MessageView
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, view, wait_state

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
        """The sender's token. An agent's repeated texts would be held as a loop."""
        self.worker = self.add_worker("worker")

    def add_worker(self, name: str) -> StandIn:
        """Start a worker in a new pane, attach it on beta and wait until alpha lists it."""
        worker = self.room.place()
        wait_until(f"{name} is on the screen", lambda: "stand-in agent" in self.room.screen(worker.pane))
        attach(self.beta, name, pane=worker.target, harness="script", seen_from=self.alpha)
        return worker

    def send(self, body: str, to: str = "worker@beta") -> MessageView:
        """Send a message from alpha's operator, and return its view even if it fails."""
        return call(self.alpha, "send", to=[to], body=body.encode()).messages[0]

    def view(self, msg_id: str) -> MessageView:
        """Return alpha's current view of a message."""
        return view(self.alpha, msg_id)

    def wait_outcome(self, msg_id: str, *states: str) -> MessageView:
        """Wait until a message is in one of `states` on alpha, and return its view."""
        try:
            return wait_state(self.alpha, msg_id, *states)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.beta.last_words()}") from None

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
