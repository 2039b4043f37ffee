"""The publish window, and the independence of the two lanes."""

import pytest

from fleettrio.core.model.requests import PingRequested
from fleettrio.core.model.tiers import Tier
from fleettrio.daemon.broker.port import PublishResult, PublishStatus, RawPublish, Traffic
from fleettrio.daemon.fleet import lane_watch
from fleettrio.daemon.runtime.window import BACKLOG_BYTES, BACKLOG_MESSAGES, DIRECT_QUEUE_S, SSH_QUEUE_S, PublishWindow
from tests.support.runtime_host import two_hosts, until

SIZE = 2**18


class Rig:
    """A window for two messages, and the broker session that it writes to."""

    def __init__(self, *, queue_s=0.0):
        self.written = []
        self.window = PublishWindow(self, 3 * SIZE, queue_s=queue_s)

    def publish(self, messages):
        self.written += [message.id for message in messages]

    def add(self, tier, *ids, size=SIZE):
        body = bytes(size)
        return self.window.publish([(tier, RawPublish(n, "", "", True, True, 0, "", {}, body)) for n in ids], 0)

    def settle(self, *ids, status=PublishStatus.CONFIRMED, now=0):
        self.window.settle([PublishResult(n, status) for n in ids], now)

    def poll(self, now, sent, unsent):
        self.traffic = Traffic(sent, unsent, now)
        self.window.poll(now)
        return self.window.stalled_s(now)


def test_higher_tiers_go_first_and_small_messages_do_not_overtake():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2, 3)
    rig.add(Tier.BULK, 4, size=1)
    rig.add(Tier.TELEMETRY, 5)
    rig.add(Tier.LIVENESS, 6)
    assert rig.written == [1, 2, 6]
    rig.settle(1, 2, 6)
    assert rig.written == [1, 2, 6, 5, 3, 4]


@pytest.mark.parametrize(("queue_s", "fast"), [(SSH_QUEUE_S, 15), (0.0, 2)])
def test_window_grows_only_while_confirms_come_quickly(queue_s, fast):
    rig, settled, now = Rig(queue_s=queue_s), 0, 0.0
    rig.add(Tier.BULK, *range(500))
    for round_trip_s, expected in ((0.1, fast), (10, 2)):
        for _ in range(10):
            now, batch, settled = now + round_trip_s, rig.written[settled:], len(rig.written)
            for number, each in enumerate(batch, 1 - len(batch)):
                rig.settle(each, now=now + number * round_trip_s / len(batch))
        assert len(rig.written) - settled == expected


@pytest.mark.parametrize(("confirms_per_s", "in_flight"), [(5, 2), (50, 10), (100, 15)])
def test_window_of_a_direct_link_holds_a_fifth_of_a_second_within_its_limits(confirms_per_s, in_flight):
    rig = Rig(queue_s=DIRECT_QUEUE_S)
    rig.add(Tier.BULK, *range(500))
    for number in range(400):
        rig.settle(number, now=number / confirms_per_s)
    assert len(rig.written) - 400 == in_flight


def test_message_larger_than_the_window_is_sent_alone():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2, size=4 * SIZE)
    assert rig.written == [1]


@pytest.mark.parametrize(("size", "room"), [(SIZE, BACKLOG_BYTES[Tier.BULK] // SIZE), (1, BACKLOG_MESSAGES)])
def test_full_backlog_refuses_new_messages_and_evicts_old_telemetry(size, room):
    rig = Rig()
    rig.add(Tier.BULK, -9, size=4 * SIZE)
    assert rig.add(Tier.BULK, *range(room + 1), size=size) == [room]
    assert rig.add(Tier.TELEMETRY, -1, -2, -3, -4, -5) == [-1]


def test_backlog_is_not_written_to_a_closing_connection():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2, 3)
    rig.settle(1, 2, status=PublishStatus.UNKNOWN)
    assert (rig.written, rig.window.withdraw()) == ([1, 2], [3])


def test_unavailable_queue_does_not_hold_the_window():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2, 3)
    rig.window.settle([PublishResult(1, PublishStatus.UNKNOWN, PublishStatus.UNAVAILABLE)], 0)
    assert rig.written == [1, 2, 3]


def test_bytes_count_as_progress_until_a_confirm_is_due():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2)
    assert [rig.poll(now, now * 100_000, 1) for now in range(6)] == [0, 0, 0, 0, 1, 2]


def test_messages_that_are_never_confirmed_release_the_window_once_transmitted():
    rig = Rig()
    rig.add(Tier.BULK, 1, 2, 3)
    rig.poll(10, 0, 1)
    assert rig.written == [1, 2]
    rig.poll(11, 0, 0)
    assert rig.written == [1, 2, 3]


async def test_silent_data_lane_delays_no_ping_and_then_ends_the_session(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (alpha, _):
        data, call = alpha.broker_session, alpha.executor.calls.new()
        data.publishing.is_held = data.consuming.is_held = True
        await alpha.executor.handle(PingRequested(call, "beta", alpha.new_id()))
        assert (await alpha.executor.calls.result(call)).host == "beta"
        data.consuming.last_received -= lane_watch.ECHO_TIMEOUT_S
        data.publishing.is_held = False
        await until(lambda: alpha.executor.session and alpha.broker_session is not data, "the next session")
