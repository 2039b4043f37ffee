"""Send a stream of tasks while the broker is killed twice and the recipient's daemon once."""

import collections
import concurrent.futures
import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterable, Iterator

import pytest

from fleettrio.client.connection import CallFailed, Client
from fleettrio.schema import Inbox, InboxRows, MessageView, Retry, Send, SendResult
from fleettrio.testing.agents.room import StandIn, TmuxRoom
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.faults.pair import ROUNDS, Pair

TASKS = int(os.environ.get("FLEETTRIO_BRIEFS", "500" if ROUNDS >= 20 else "60"))
WORKERS = ("w1", "w2", "w3", "w4", "w5")
PENDING = {"accepted", "written", "outcome-unknown", "waiting", "unknown"}
INJECTED = {"injected", "ended"}
DELIVERED = INJECTED | {"unconfirmed"}
"""The states that an injected message may have."""
SETTLE_S = 600.0
STUCK_S = 10.0
"""A running daemon submits pasted text well within this time."""
RETRY_S = 1.0
NO_BROKER = 8
QUERY_S = 5.0
"""How long to let QUERY resolve unknown outcomes before retrying those messages."""


class Stream:
    """Sends tasks to one worker in order, retrying each until it no longer fails."""

    def __init__(self, pair: Pair, worker: str, numbers: range) -> None:
        self._pair = pair
        self.worker = worker
        self._numbers = numbers
        self.first: dict[str, MessageView] = {}
        """Message id → the view that `send` returned."""
        self.bodies: dict[str, bytes] = {}

    def run(self, allowed: threading.Semaphore, sent: threading.Semaphore) -> None:
        with self._pair.alpha.client(self._pair.operator) as client:
            for number in self._numbers:
                assert allowed.acquire(timeout=300)
                body = f"task {number} for {self.worker}".encode()
                result: SendResult = client.call("send", Send(to=[f"{self.worker}@beta"], body=body))
                view = result.messages[0]
                self.first[view.msg_id] = view
                self.bodies[view.msg_id] = body
                while view.state == "failed":
                    time.sleep(RETRY_S)
                    view = _retry(client, view, body)
                sent.release()


def _retry(client: Client, view: MessageView, body: bytes) -> MessageView:
    """Retry a message and return its new view, or the old view if the broker is unreachable."""
    try:
        result: SendResult = client.call("retry", Retry(view.msg_id, body))
    except CallFailed as error:
        if error.exit_code != NO_BROKER:
            raise
        return view
    return result.messages[0]


@pytest.fixture
def pair_with_workers(broker: BrokerNode) -> Iterator[tuple[Pair, dict[str, StandIn]]]:
    with TmuxRoom() as room, Fleet(broker, "alpha", "beta", env=room.env) as fleet:
        pair = Pair(fleet, room)
        yield pair, {name: pair.add_worker(name) for name in WORKERS}


@pytest.mark.needs_rabbitmq("kills the node")
def test_every_task_has_an_outcome_and_none_is_injected_twice(
    pair_with_workers: tuple[Pair, dict[str, StandIn]], report: Callable[[str], None]
) -> None:
    pair, workers = pair_with_workers
    streams = [Stream(pair, name, range(index, TASKS, len(WORKERS))) for index, name in enumerate(WORKERS)]
    allowed = threading.Semaphore(2 * len(WORKERS))  # so that sends are in flight at each kill, and some are left
    sent = threading.Semaphore(0)
    started = time.monotonic()
    with concurrent.futures.ThreadPoolExecutor(len(streams)) as pool:
        running = [pool.submit(stream.run, allowed, sent) for stream in streams]
        for victim in ("broker", "beta", "broker"):
            allowed.release(TASKS // 4)
            for _ in range(TASKS // 4):
                assert sent.acquire(timeout=300)
            if victim == "broker":
                _kill_broker(pair)
            else:
                _kill_beta(pair, workers.values())
        allowed.release(TASKS)
        for sending in running:
            sending.result()
    sent_after = time.monotonic() - started

    pair.alpha.wait_broker("connected")
    pair.fleet.wait_heard()
    outcomes = _wait_for_outcomes(pair, streams, list(workers.values()))
    initial_states = collections.Counter(view.state for stream in streams for view in stream.first.values())
    report(
        f"{TASKS} tasks sent in {sent_after:.1f} s ({dict(initial_states)} at the first attempt), "
        f"settled after {time.monotonic() - started:.1f} s: {dict(collections.Counter(outcomes.values()))}"
    )
    assert len(outcomes) == TASKS
    for stream in streams:
        turns = workers[stream.worker].turns()
        typed = [next(m for m in stream.bodies if f" {m[-8:]} from " in turn) for turn in turns]
        assert len(set(typed)) == len(typed), "a task was injected twice"
        assert {m for m in stream.bodies if outcomes[m] in INJECTED} <= set(typed), "a task was lost"
        misreported = {m: outcomes[m] for m in typed if outcomes[m] not in DELIVERED}
        assert not misreported, f"injected into {stream.worker} but reported as undelivered: {misreported}"
        confirmed = [m for m, view in stream.first.items() if view.state in ("waiting", "injected")]
        assert [m for m in typed if m in confirmed] == [m for m in confirmed if m in typed], "out of order"


def _kill_broker(pair: Pair) -> None:
    pair.broker.kill()
    pair.broker.start()


def _kill_beta(pair: Pair, workers: Iterable[StandIn]) -> None:
    pair.beta.kill()
    for worker in workers:
        if pair.has_draft(worker):
            pair.submit_draft(worker)
    pair.beta.up()


def _submit_stuck(pair: Pair, workers: list[StandIn], seen: dict[str, float]) -> None:
    """Submit drafts that tmux pasted just after the daemon was killed, which would otherwise stay forever.

    `seen` maps each pane to the time at which its draft was first seen.
    """
    now = time.monotonic()
    for worker in workers:
        if not pair.has_draft(worker):
            seen.pop(worker.pane, None)
        elif now - seen.setdefault(worker.pane, now) > STUCK_S:
            pair.submit_draft(worker)


def _wait_for_outcomes(pair: Pair, streams: list[Stream], workers: list[StandIn]) -> dict[str, str]:
    """Wait for every task's outcome, retrying those that fail or stay unknown for `QUERY_S`."""
    bodies = {msg_id: body for stream in streams for msg_id, body in stream.bodies.items()}
    query_deadline = time.monotonic() + QUERY_S
    states: dict[str, str] = {}
    drafts: dict[str, float] = {}
    with pair.alpha.client(pair.operator) as client:

        def all_settled() -> bool:
            time.sleep(RETRY_S)  # each round runs tmux for every worker
            _submit_stuck(pair, workers, drafts)
            rows: InboxRows = client.call("inbox", Inbox(sent=True, all=True, limit=1_000))
            states.update((view.msg_id, view.state) for view in rows.messages)
            retry_states = {"failed"} if time.monotonic() < query_deadline else {"failed", "outcome-unknown", "unknown"}
            for msg_id in [m for m, state in states.items() if state in retry_states]:
                # The retry is refused if the message has been settled in the meantime.
                with contextlib.suppress(CallFailed):
                    client.call("retry", Retry(msg_id, bodies[msg_id]))
            return not (PENDING | {"failed"}) & set(states.values())

        try:
            wait_until("every task has an outcome", all_settled, SETTLE_S)
        except AssertionError as error:
            raise AssertionError(f"{error}: {collections.Counter(states.values())}") from None
    return states
