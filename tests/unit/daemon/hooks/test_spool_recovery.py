"""Recovery of hook events and unconfirmed messages from the spool."""

import os

import pytest

from fleettrio.core.model.events import AgentReserved, AgentSeen, HookDeliveryObserved, Injected, TurnSeen
from fleettrio.daemon.hooks.spool import Spool
from fleettrio.daemon.hooks.turn_tracker import TurnTracker
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.schema import Hook
from tests.support.core.builders import pair

FRAME = "[fleettrio 0123abcd] a task"


def event(kind, **fields):
    return HookEvent(kind=kind, name=str(kind), session="s", turn="t", **fields)


def test_event_is_applied_once_but_kept_until_the_store_works(tmp_path):
    saved, store_errors = tmp_path / f"{1:020}.claude", ["full"]
    saved.write_bytes(b"{}")
    spool = Spool(tmp_path, lambda: not store_errors)
    assert ([len([*spool.drain()]) for _ in range(2)], saved.exists()) == ([1, 0], True)
    store_errors.clear()
    assert ([*spool.drain()], saved.exists()) == ([], False)


@pytest.mark.parametrize(("prompt", "is_confirmed"), [(FRAME, True), ("the operator's private question", False)])
def test_message_that_a_hook_returned_is_confirmed_after_a_restart(tmp_path, prompt, is_confirmed):
    before, after, spool = TurnTracker("g", "s"), TurnTracker("g", "s"), Spool(tmp_path)
    before.observe(event(EventType.PROMPT, prompt=prompt), 1.0)
    before.returned(["open", "answered"])
    Spool(tmp_path).save_handed("g", before.handed(1.0))
    if handed := spool.load_handed("g"):
        after.restore(handed, ["open"])
    step = after.observe(event(EventType.TURN_ENDED), 2.0)
    evidence = [each for each in step.events if isinstance(each, HookDeliveryObserved)]
    assert evidence == [HookDeliveryObserved("g", ("open",), "t")] * is_confirmed
    spool.save_handed("g", after.handed(2.0))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("lost_bytes", [0, 1])
def test_events_that_the_store_lacks_reach_the_next_daemon_in_order_and_once(tmp_path, lost_bytes):
    store_errors = []
    before = Spool(tmp_path, lambda: not store_errors)
    before.keep_if_unstored(Hook("claude", b"stored"), 1.0)
    store_errors.append("full")
    for at, data in ((2.0, b"first\n1 2\n"), (4.0, b"last")):
        before.keep_if_unstored(Hook("claude", data), at)
    assert [*before.drain()] == []
    (tmp_path / f"{3 * 10**9:020}.codex").write_bytes(b"between")
    os.truncate(tmp_path / "unstored", (tmp_path / "unstored").stat().st_size - lost_bytes)
    expected = [b"first\n1 2\n", b"between", b"last"][: 3 - lost_bytes]
    for is_stored in (False, True):
        assert [hook.input for hook in Spool(tmp_path, lambda: is_stored).drain()] == expected  # noqa: B023
    assert [*Spool(tmp_path).drain()] == []


def test_events_that_the_store_lacks_are_bounded(tmp_path, monkeypatch):
    monkeypatch.setattr("fleettrio.daemon.hooks.spool.MAX_UNSTORED_BYTES", 150)
    spool = Spool(tmp_path, lambda: False)
    for at in range(10):
        spool.keep_if_unstored(Hook("claude", b"%d" % at * 100), at)
    assert [hook.input[:1] for hook in Spool(tmp_path).drain()] == [b"0", b"1"]


@pytest.mark.parametrize("missed", [0, 1])
def test_prompt_of_a_turn_before_the_stored_one_is_late_after_a_restart(missed):
    world, _, beta = pair()
    gid = beta.gid("worker")
    tasks = []
    for number in range(2):
        world.clock.advance(1)
        beta.run(AgentSeen(gid, "idle", True))
        tasks.append(beta.send("worker"))
        beta.run(AgentReserved(gid, tasks[-1]), Injected(gid, tasks[-1], "submitted", "tmux"))
        if number != missed:
            beta.run(TurnSeen(gid, "stored"), HookDeliveryObserved(gid, (tasks[-1],), "stored"))
    beta.start()
    tracker = TurnTracker.from_store(gid, "s", beta.gateway)
    assert tracker.observe(event(EventType.PROMPT, prompt=FRAME), 1.0, (tasks[missed],)).is_late == (missed == 0)
