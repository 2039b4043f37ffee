"""Each committed outcome is counted once, under a bounded reason."""

import pytest

from fleettrio.core.model.events import StoreRecovered
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.runtime.outcomes import BUCKETS_MS, Durations, OutcomeStats
from fleettrio.daemon.views import reasons
from tests.support.core.builders import pair
from tests.support.core.messages import failed, injected, outcome, send_task
from tests.support.runtime_host import two_hosts, until


def recording(host, monkeypatch):
    """Count what the host commits from now on."""
    stats, commit = OutcomeStats(), host._record

    def record(action):
        commit(action)
        stats.record([action], host.clock.now.wall)

    monkeypatch.setattr(host, "_record", record)
    return stats


@pytest.fixture
def hosts(monkeypatch):
    world, alpha, beta = pair()
    alpha.stats, beta.stats = recording(alpha, monkeypatch), recording(beta, monkeypatch)
    return world, alpha, beta


def counted(outcomes):
    return {(state, reason): count for state, by in outcomes.items() for reason, count in by.items() if count}


def subject(alpha, msg_id):
    row = alpha.sent(msg_id)
    return msg_id, row.gid, row.leaf


def test_delivery_is_counted_and_timed_once_despite_duplicates(hosts):
    world, alpha, beta = hosts
    msg_id = alpha.send("worker@beta")
    (publish,) = alpha.pop_publishes()
    world.clock.advance(1)
    world.route(alpha, publish)
    beta.receive(alpha.signed(publish))
    world.clock.advance(2)
    beta.inject(msg_id, "worker")
    world.clock.advance(4)
    world.settle()
    alpha.receive(injected(beta, alpha, *subject(alpha, msg_id)))
    beta.reply(msg_id, "worker")
    world.settle()
    assert counted(alpha.stats.sent) == counted(beta.stats.received) == {("injected", ""): 1}
    assert beta.stats.arrivals == 1
    assert (sum(alpha.stats.latency.counts), alpha.stats.latency.total_ms) == (1, 7_000)
    assert (sum(beta.stats.inbox_wait.counts), beta.stats.inbox_wait.total_ms) == (1, 2_000)


def test_reply_that_overtakes_the_receipt_is_one_delivery(hosts):
    _, alpha, beta = hosts
    msg_id, _ = send_task(alpha, beta)
    beta.inject(msg_id, "worker")
    beta.pop_publishes()
    beta.reply(msg_id, "worker")
    alpha.receive(beta.signed(next(publish for publish in beta.out if publish.sent)))
    alpha.receive(outcome(beta, alpha, (*subject(alpha, msg_id), "drained")))
    assert alpha.sent(msg_id).state == "drained"
    assert sum(counted(alpha.stats.sent).values()) == sum(alpha.stats.latency.counts) == 1


def test_restart_counts_nothing_again(hosts):
    world, alpha, beta = hosts
    delivered, _ = send_task(alpha, beta)
    beta.inject(delivered, "worker")
    send_task(alpha, beta)
    for host in (alpha, beta):
        host.start()
    world.open()
    assert counted(alpha.stats.sent) == counted(beta.stats.received) == {("injected", ""): 1}
    assert beta.stats.arrivals == 2


def test_expiry_in_the_inbox(hosts):
    world, alpha, beta = hosts
    send_task(alpha, beta, expires_in_ms=1_000)
    beta.wait(2)
    world.settle()
    assert counted(alpha.stats.sent) == counted(beta.stats.received) == {("expired", ""): 1}
    assert not any(alpha.stats.latency.counts)


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("recipient-gone", ("failed", "recipient-gone")),
        ("refused: key-generation at beta", ("failed", "refused")),
        ("refused: signature at beta", ("unknown", "")),
        ("refused: expired at beta", ("expired", "in-transit")),
        ("invented", ("failed", "other")),
        ('"} 1 # évil', ("failed", "other")),
    ],
)
def test_peer_cannot_add_a_reason(hosts, reason, expected):
    _, alpha, beta = hosts
    msg_id, _ = send_task(alpha, beta)
    for _ in range(2):
        alpha.receive(failed(beta, alpha, *subject(alpha, msg_id), reason))
    assert counted(alpha.stats.sent) == {expected: 1}
    assert expected[1] in OutcomeStats().sent[expected[0]]


def test_peer_cannot_add_a_state(hosts):
    _, alpha, beta = hosts
    for state in ("invented", "ready"):
        msg_id, _ = send_task(alpha, beta)
        alpha.receive(outcome(beta, alpha, (*subject(alpha, msg_id), state)))
    assert alpha.stats.sent == OutcomeStats().sent


def test_broadcast_counts_its_members_but_not_its_parent_row(hosts):
    _, alpha, _ = hosts
    alpha.broadcast()
    (publish,) = alpha.pop_publishes()
    alpha.write_publish(publish)
    alpha.settle_publish(publish, "unroutable")
    assert counted(alpha.stats.sent) == {("failed", "unroutable"): len(publish.sent) - 1}


def test_every_explained_reason_of_a_message_has_a_counter():
    sent = OutcomeStats().sent
    without_row = {"no-such-recipient", "crashed-mid-spawn"}  # a send that is rejected at once; a control request
    assert reasons.FAILED.keys() - sent["failed"].keys() == without_row
    assert reasons.UNCONFIRMED.keys() <= sent["unconfirmed"].keys()


def test_bucket_includes_its_upper_bound_and_a_negative_time_counts_as_zero():
    durations = Durations()
    for ms in (-1_000, BUCKETS_MS[0], BUCKETS_MS[0] + 1, BUCKETS_MS[-1] + 1):
        durations.add(ms)
    assert (durations.counts[:2], durations.counts[-1]) == ([2, 1], 1)
    assert durations.total_ms == 2 * BUCKETS_MS[0] + BUCKETS_MS[-1] + 2


async def test_rolled_back_write_is_not_counted(tmp_path, memory):
    async with two_hosts(tmp_path, memory) as (_, beta):
        stats = beta.executor.outcomes
        beta.store.refuses_writes = True
        with pytest.raises(CallFailed):
            await beta.send("worker")
        assert beta.gateway.store_error
        assert stats.arrivals == 0
        beta.store.refuses_writes = False
        await beta.executor.handle(StoreRecovered())
        await beta.send("worker")
        await until(lambda: counted(stats.sent))
        assert counted(stats.sent) == counted(stats.received) == {("injected", ""): 1}
        assert stats.arrivals == 1
