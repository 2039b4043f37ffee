"""The core's behaviour towards bridged hosts. The tests carry the parcels themselves."""

import random

import msgspec
import pytest

from fleettrio.core.bridge import RETRY_S
from fleettrio.core.fleet.directory import REPEAT_S
from fleettrio.core.fleet.link import LinkState
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.rows import BridgeStage
from fleettrio.errors import NO_BROKER
from fleettrio.ids import Tag
from tests.support.core.asks import send_question
from tests.support.core.builders import TRACE, Clock, Host, World, agent, fleet_of

DAY_S = 86_400
LIVE = ev.BridgeStatus(is_live=True)


def deliver(parcels, host):
    for parcel in parcels:
        for owner in host.owners(parcel.envelope):
            host.receive(parcel, owner)


def exchange(alpha, beta):
    while any(publish.bridge_to for publish in alpha.out + beta.out):
        deliver(alpha.spool(), beta)
        deliver(beta.spool(), alpha)


def kinds(parcels):
    return [parcel.envelope.kind for parcel in parcels]


def names(host, of="beta"):
    return sorted(entity.name for entity in host.remote_entities.values() if entity.host == of)


def add_agent(host, name):
    host.gateway.roster.put(agent(name, host.name))
    host.run()


def new_pair(**options):
    return World("alpha", "beta", **{"standalone": True, "bridged": ("alpha", "beta"), **options}).hosts


@pytest.fixture
def pair():
    alpha, beta = new_pair(notify_on=("host",))
    exchange(alpha, beta)
    return alpha, beta


def test_names_resolve_only_after_a_directory():
    alpha, beta = new_pair()
    alpha.send("worker@beta")
    assert alpha.last[-1].reason == "no-such-recipient"
    deliver(beta.spool(), alpha)
    alpha.start()
    task = alpha.send("worker@beta")
    alpha.spool()
    assert alpha.sent_state(task) == "confirmed"


def test_newest_directory_wins_in_any_order(pair):
    alpha, beta = pair
    add_agent(beta, "second")
    add_agent(beta, "third")
    deliver(reversed(beta.spool()), alpha)
    assert names(alpha) == ["human", "second", "third", "worker"]


def test_directory_is_repeated_weekly_but_not_for_a_status_change(pair):
    _, beta = pair
    beta.run(ev.AgentSeen(beta.gid("worker"), "working", observed=True))
    beta.wait(REPEAT_S - 1)
    assert beta.out == []
    beta.wait(1)
    assert kinds(beta.spool()) == ["DIRECTORY"]


def test_forgotten_host_is_asked_for_its_directory(pair):
    alpha, beta = pair
    alpha.run(ask.ForgetRequested(alpha.call(), beta.name))
    assert names(alpha) == []
    exchange(alpha, beta)
    assert names(alpha) == ["human", "worker"]


def test_oversized_directory_is_truncated_with_an_alarm(pair):
    alpha, beta = pair
    for number in range(3000):
        beta.gateway.roster.put(agent(f"agent-{number}", "beta"))
    beta.run()
    exchange(alpha, beta)
    assert 1500 < len(names(alpha)) < 3000
    assert [entry.reason for entry in beta.journal if entry.alarm] == ["oversize"]


def test_directory_from_a_host_that_is_not_bridged_is_refused():
    _, beta = new_pair()
    alpha = Host("alpha", beta.clock, beta.fleet)
    deliver(beta.spool(), alpha)
    assert (names(alpha), dict(alpha.gateway.refusal_counts)) == ([], {"unknown-kind": 1})


def test_delay_is_not_reported_as_a_clock_offset_or_an_outage():
    alpha, beta = new_pair(notify_on=("host",))
    signed_at = beta.clock.wall
    alpha.wait(600)
    deliver(beta.spool(), alpha)
    alpha.wait(40 * DAY_S)
    assert (alpha.peers["beta"].heard_at, alpha.peers["beta"].offset_ms, alpha.notified) == (signed_at, 0, [])


def test_directory_from_a_fast_clock_is_accepted_and_reveals_the_offset():
    alpha, beta = new_pair()
    alpha.clock = Clock()
    alpha.clock.shift_wall(-120)
    deliver(beta.spool(), alpha)
    assert (names(alpha), alpha.peers["beta"].offset_ms) == (["human", "worker"], 120_000)


def test_only_the_recipients_receipt_decides_the_outcome(pair):
    alpha, beta = pair
    task = alpha.send("worker@beta", expires_in_ms=3_600_000)
    deliver(alpha.spool(), beta)
    beta.inject(task, "worker")
    alpha.run(ev.ParcelsSeen(((alpha.sent(task).key, BridgeStage.ACCEPTED),)))
    alpha.wait(3600)
    assert alpha.sent_state(task) == "confirmed"
    alpha.wait(31)
    assert alpha.sent(task).state == "unknown"
    exchange(alpha, beta)
    assert alpha.sent_state(task) == "injected"
    assert alpha.gateway.outbox.bridge_stage(alpha.sent(task).key) is None


def test_each_recall_is_spooled_once_unless_spooling_fails(pair):
    alpha, beta = pair
    task = alpha.send("worker@beta")
    late = alpha.spool()
    alpha.cancel(task)
    assert kinds(alpha.spool("bridge-unavailable")) == ["RECALL"]
    alpha.wait(RETRY_S)
    alpha.cancel(task)
    alpha.wait(3600)
    recalls = alpha.spool()
    assert kinds(recalls) == ["RECALL"]
    deliver(recalls + late, beta)
    exchange(alpha, beta)
    assert (alpha.sent(task).state, beta.deliveries) == ("recalled", [])


def test_messages_that_expire_together_are_recalled_in_batches(pair):
    alpha, _ = pair
    for _ in range(300):
        alpha.send("worker@beta")
    alpha.spool()
    alpha.wait(DAY_S)
    assert kinds(alpha.spool()) == ["RECALL", "RECALL"]


@pytest.mark.parametrize("result", ["confirmed", "bridge-unavailable"])
def test_recall_ends_although_its_answer_is_lost_or_cannot_be_spooled(pair, result):
    alpha, beta = pair
    task = alpha.send("worker@beta")
    alpha.spool()
    alpha.cancel(task)
    deliver(alpha.spool(), beta)
    assert kinds(beta.spool(result)) == ["OUTCOME"]
    alpha.run(LIVE) if result == "confirmed" else beta.wait(RETRY_S)
    exchange(alpha, beta)
    assert alpha.sent(task).state == "recalled"


@pytest.mark.parametrize(("interval_s", "held"), [(3600, ""), (1, "loop")])
def test_repeated_bodies_are_judged_by_when_they_were_sent(pair, interval_s, held):
    alpha, beta = pair
    for number in (1, 2, 3):
        task = alpha.send("worker@beta", sender="lead", body=b"run the check", trace_id=f"{number:032x}")
        alpha.wait(interval_s)
    deliver(alpha.spool(), beta)
    assert beta.row(task, "worker").held == held


def test_expired_ping_causes_no_alarm_or_report(pair):
    alpha, beta = pair
    alpha.run(LIVE, ask.PingRequested(alpha.call(), "beta", alpha.new_id()))
    alpha.wait(120)
    deliver(alpha.spool(), beta)
    assert (beta.gateway.refusal_counts, beta.journal, beta.out) == ({"expired": 1}, [], [])


def test_restart_requests_a_directory_that_was_lost(pair):
    alpha, beta = pair
    add_agent(beta, "second")
    beta.spool()
    alpha.start()
    exchange(alpha, beta)
    assert "second" in names(alpha)


def test_failed_broadcast_without_known_members_raises_an_alarm(pair):
    alpha, _ = pair
    alpha.broadcast("crew")
    alpha.spool("bridge-full")
    assert [entry.reason for entry in alpha.journal if entry.alarm] == ["bridge-full"]


@pytest.mark.parametrize("recover", [lambda host: host.start(), lambda host: host.wait(RETRY_S)])
def test_receipt_and_automatic_reply_are_spooled_again_after_a_failure(pair, recover):
    alpha, beta = pair
    task = alpha.send("worker@beta")
    deliver(alpha.spool(), beta)
    beta.inject(task, "worker")
    beta.run(ev.TurnEnded(beta.gid("worker"), b"done", "done", (beta.new_id(),)))
    beta.wait(5)
    assert set(kinds(beta.spool("bridge-full"))) == {"INJECTED", "REPLY"}
    recover(beta)
    parcels = beta.spool()
    assert sorted(kind for kind in kinds(parcels) if kind != "DIRECTORY") == ["INJECTED", "REPLY"]
    deliver(parcels, alpha)
    assert alpha.sent(task).answered_by


@pytest.mark.parametrize(
    ("kind", "request_"),
    [
        ("PING", lambda host: host.run(ask.PingRequested(host.call(), "beta", host.new_id()))),
        ("ASK", lambda host: send_question(host, "worker@beta", "lead")),
        ("SEND", lambda host: host.send("worker@beta", claim="key")),
        (
            "RPC",
            lambda host: host.run(
                ask.RpcRequested(
                    call=host.call(), host="beta", name="claims", args={}, msg_id=host.new_id(), trace_id=TRACE
                )
            ),
        ),
    ],
)
def test_requests_that_need_a_prompt_answer_need_the_courier(pair, kind, request_):
    alpha, _ = pair
    request_(alpha)
    assert [(result.code, result.reason) for result in alpha.results.values()] == [(NO_BROKER, "bridge-not-live")]
    alpha.run(LIVE)
    request_(alpha)
    assert kinds(alpha.spool()) == [kind]


def test_live_send_fails_even_with_a_courier(pair):
    alpha, _ = pair
    alpha.run(LIVE)
    alpha.send("worker@beta", live=True)
    assert (alpha.last[-1].reason, alpha.out) == ("bridge-not-live", [])


def test_open_messages_are_queried_when_the_courier_connects(pair):
    alpha, beta = pair
    task = alpha.send("worker@beta")
    deliver(alpha.spool(), beta)
    beta.inject(task, "worker")
    beta.spool()  # lost
    alpha.run(LIVE)
    exchange(alpha, beta)
    assert alpha.sent_state(task) == "injected"


def test_broker_and_bridge_fail_independently():
    alpha, beta = new_pair(standalone=False)
    exchange(alpha, beta)
    broadcast = alpha.broadcast()
    alpha.run(ev.SessionClosed(1, "lost"))
    exchange(alpha, beta)
    assert {row.to_host: row.state for row in alpha.outbox.values()} == {"": "failed", "beta": "confirmed"}
    alpha.open()
    (heartbeat,) = alpha.pop_publishes()
    assert (heartbeat.envelope.kind, heartbeat.bridge_to) == ("PRESENCE", "")
    alpha.write_publish(heartbeat)
    alpha.wait(5)
    beta.inject(broadcast, "worker")
    exchange(alpha, beta)
    assert alpha.outbox[broadcast, beta.gid("worker")].state == "injected"
    assert alpha.gateway.link.state is LinkState.SUSPECT


def test_revoked_host_gets_nothing_but_refusals(pair):
    alpha, beta = pair
    alpha.trust(fleet_of(("alpha", "beta"), revoked=("beta",), rev=2))
    alpha.broadcast()
    add_agent(alpha, "second")
    assert (alpha.sent_state(alpha.send("worker@beta")), alpha.out) == ("failed(bridge-untrusted)", [])
    tasks = [beta.send("lead@alpha") for _ in range(3)]
    exchange(alpha, beta)
    assert {beta.sent(task).reason for task in tasks} == {"refused: revoked at alpha"}


def test_forgery_on_the_broker_spools_no_report(pair):
    alpha, beta = pair
    beta.send("lead@alpha")
    (parcel,) = beta.spool()
    refused = alpha.arrival(msgspec.structs.replace(parcel, sig=bytes(64)))
    assert isinstance(alpha.run(msgspec.structs.replace(refused, tag=Tag(1, 1, 1)))[-1], do.Reject)
    assert alpha.out == []


@pytest.mark.parametrize("seed", range(30))
def test_outcomes_are_true_when_parcels_are_delayed_repeated_and_reordered(pair, seed):
    alpha, beta = pair
    rng, tasks, in_transit = random.Random(seed), [], []

    def work():
        while beta.deliveries:
            action = beta.deliveries.pop(0)
            (beta.ready if isinstance(action, do.Reserve) else beta.finish_write)(action.row.msg_id, "worker")
            beta.run(ev.AgentSeen(beta.gid("worker"), "idle", observed=True))

    def pass_time(seconds):
        alpha.wait(seconds)
        beta.expire()

    steps = [
        lambda: tasks.append(alpha.send("worker@beta", wants_reply=False, expires_in_ms=1_800_000)),
        lambda: tasks and rng.random() < 0.3 and alpha.cancel(rng.choice(tasks)),
        lambda: [deliver(*item) for item in rng.choices(in_transit, k=5 if in_transit else 0)],
        lambda: rng.choice(pair).start(),
        lambda: pass_time(rng.choice((1, 60, 900))),
        work,
    ]
    for step in [steps[0], *rng.choices(steps, k=80)]:
        step()
        for sender, recipient in (pair, pair[::-1]):
            if rng.random() < 0.1:
                sender.spool("bridge-unavailable")
            in_transit += [([parcel], recipient) for parcel in sender.spool()]
    for item in rng.sample(in_transit, len(in_transit)):
        deliver(*item)
    for _ in range(3):
        work()
        pass_time(3600)
        exchange(alpha, beta)
    injected = [msg_id for msg_id, _ in beta.injected]
    assert sorted(injected) == sorted(task for task in tasks if alpha.sent(task).state == "injected")
    assert list(alpha.gateway.outbox.open_rows()) == []
