"""Each member of a bundle has its own outcome, whether a daemon crashes or the broker dead-letters the bundle."""

import contextlib

import pytest

from fleettrio._util.observe import FAILPOINT_EXIT
from fleettrio.client.connection import ConnectionLost
from fleettrio.core.model.topology import DLX, MSG
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.broker_admin import replace_queue
from tests.support.e2e.bursts import SIZE, Bursts
from tests.support.e2e.calls import call, wait_state


@pytest.fixture
def bursts(broker):
    with Fleet(broker, "alpha", "beta") as fleet:
        bursts = Bursts(fleet, "alpha", "beta", "reader")
        bursts.wait_bundled()
        yield bursts


def dead_letters(host, count):
    letters = wait_until("the dead letters", lambda: len(found := call(host, "dlq_list").letters) >= count and found)
    return [(letter.msg_id, letter.reason, letter.queue) for letter in letters]


@pytest.mark.release_variants
@pytest.mark.parametrize("point", ["R1-delivered", "R2-committed"])
def test_recipient_crash_within_a_bundle_loses_and_repeats_nothing(bursts, point):
    bursts.kill_recipient()
    sent = bursts.send()
    assert bursts.publishes == 1
    bursts.recipient.begin({"FLEETTRIO_FAILPOINT": f"{point}@{sent[3][-8:]}"})
    assert bursts.recipient.wait_end() == FAILPOINT_EXIT
    bursts.recipient.up()
    bursts.receive([*sent, *bursts.send()])


@pytest.mark.release
def test_crashed_sender_learns_the_outcome_of_each_member(bursts):
    alpha = bursts.sender
    alpha.stop()
    alpha.up({"FLEETTRIO_FAILPOINT": "B1-bundle-confirmed"})
    with contextlib.suppress(ConnectionLost):
        bursts.wait_bundled()
    assert alpha.wait_end() == FAILPOINT_EXIT
    sent = [row["msg_id"] for row in alpha.rows("SELECT msg_id FROM outbox WHERE kind = 'SEND' ORDER BY msg_id")]
    alpha.up()
    bursts.receive(sent[-SIZE:])


@pytest.mark.release
def test_dead_lettered_bundle_is_reported_for_each_member(bursts):
    bursts.kill_recipient()
    replace_queue(bursts.fleet, bursts.queue, {"x-dead-letter-exchange": DLX, "x-message-ttl": 200}, (MSG, bursts.gid))
    sent = bursts.send()
    assert bursts.publishes == 1
    for msg_id in sent:
        assert wait_state(bursts.sender, msg_id, "unknown").reason == "expired"
    assert dead_letters(bursts.sender, SIZE) == [(msg_id, "expired", bursts.queue) for msg_id in sent]


@pytest.mark.release
def test_member_that_crashes_the_daemon_fails_alone(bursts):
    bursts.kill_recipient()
    sent = bursts.send()
    assert bursts.publishes == 1
    poison = sent.pop(3)
    for _ in range(2):
        bursts.recipient.begin({"FLEETTRIO_FAILPOINT": f"handling@{poison[-8:]}"})
        assert bursts.recipient.wait_end() == FAILPOINT_EXIT
    bursts.recipient.up()
    bursts.receive(sent)
    wait_state(bursts.sender, poison, "failed")
    assert dead_letters(bursts.sender, 1) == [(poison, "rejected", bursts.queue)]
