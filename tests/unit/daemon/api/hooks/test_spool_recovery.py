"""What the hook spool keeps for the next daemon."""

import pytest

from fleettrio.core.model.events import HookDeliveryObserved
from fleettrio.daemon.api.hooks.spool import Spool
from fleettrio.daemon.api.hooks.turn_tracker import TurnTracker
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent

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
