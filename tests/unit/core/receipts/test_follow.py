"""A request is followed until it is answered: its reply is resent, or its sender learns why none will come."""

import msgspec
import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.outcome import outcome_of
from fleettrio.core.model.requests import DetachRequested
from fleettrio.core.model.rows import SentState
from fleettrio.core.outbound.resend import MAX_ATTEMPTS
from fleettrio.core.state import open_requests
from fleettrio.core.state.open_requests import FOLLOW_MS
from fleettrio.core.state.outbox import FOLLOW_S
from fleettrio.daemon.views.status_text import sent_status_text
from fleettrio.wire.bodies import Outcome, OutcomeEntry, Question, QuestionItem
from fleettrio.wire.envelope import Kind
from fleettrio.wire.fleet import HostKey
from fleettrio.wire.signing import Refusal
from tests.support.core.builders import World
from tests.support.core.following import ask_again, control_message, pass_time, reader_pair, withhold
from tests.support.core.messages import outcome


def delivered(world, alpha, beta, to="reader", **fields):
    """Send a task from alpha's pull client `lead`, and let its recipient get it."""
    task = alpha.send(f"{to}@beta", sender="lead", **fields)
    world.settle()
    beta.drain(to) if to == "reader" else beta.inject(task, to)
    world.settle()
    return task


def result(host, task):
    row = host.sent(task)
    return str(outcome_of(row)), row.reason


def replies(host):
    return [host.bodies[key] for key, row in host.ledger.items() if row.kind == Kind.REPLY]


def alarms(world):
    return [(entry.what, entry.reason) for host in world.hosts for entry in host.journal if entry.alarm]


def reconnect(world, seconds=3):
    for host in world.hosts:
        host.open()
    pass_time(world, seconds)


def restore(host, ledger=(), outbox=None):
    host.clock.advance(1)
    host.ledger, host.store_created_at = dict(ledger), host.clock.now.wall
    host.outbox = host.outbox if outbox is None else dict(outbox)
    host.start()


def refuse(host, parsed, reason):
    refusal = Refusal.of(parsed.envelope, parsed.leaf, reason, "", signature_good=True)
    host.run(ev.RefusedArrival(host.arrival(parsed).tag, host.owner(parsed.envelope), refusal))


def queries(world, seconds):
    """Let time pass, and return the number of items in each QUERY."""
    published = pass_time(world, seconds)
    return [len(Question.from_bytes(each.body).items) for each in published if each.envelope.kind == Kind.QUERY]


# --- lost replies


@pytest.mark.parametrize("restarted", [(), (0,), (1,), (0, 1)])
@pytest.mark.parametrize("to", ["reader", "worker"])
def test_reply_that_the_broker_lost_is_resent_and_delivered_once(to, restarted):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta, to, expires_in_ms=5_000)
    reply = beta.reply(task, to)
    (lost,) = withhold(world, beta)
    pass_time(world, 60)
    assert result(alpha, task) == ("delivered", "")
    for number in restarted:
        world.hosts[number].start()
    reconnect(world)
    assert result(alpha, task) == ("answered", "")
    alpha.receive(lost)
    assert alpha.drain("lead") == [reply]
    world.settle()
    assert (replies(alpha), beta.sent_state(reply), alarms(world)) == ([b"done"], "drained", [])
    assert not beta.resend_bodies
    assert queries(world, 2 * FOLLOW_S) == []


def test_reply_is_resent_if_the_receipt_of_its_request_was_lost_too():
    world, alpha, beta = reader_pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    beta.run(ev.TurnEnded(beta.gid("worker"), b"final words", "done", (beta.new_id(),)))
    withhold(world, beta, *Kind)
    pass_time(world, 10)
    reconnect(world)
    assert (result(alpha, task), replies(alpha)) == (("answered", ""), [b"final words"])


def test_loss_without_any_event_is_repaired_too():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    beta.reply(task, "reader")
    withhold(world, beta)
    pass_time(world, FOLLOW_S + 1)
    assert result(alpha, task) == ("answered", "")


def test_lost_notice_of_a_turn_without_a_reply_is_obtained_again():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta, "worker")
    beta.run(ev.TurnEnded(beta.gid("worker"), None, "interrupt"))
    withhold(world, beta, Kind.OUTCOME)
    reconnect(world)
    assert result(alpha, task) == ("ended", "interrupted")


def test_restored_requester_gets_the_reply_again():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    backup = dict(alpha.outbox)
    reply = beta.reply(task, "reader")
    world.settle()
    alpha.drain("lead")
    world.settle()
    restore(alpha, outbox=backup)
    reconnect(world)
    assert (result(alpha, task), alpha.row(reply, "lead").repeat, alarms(world)) == (("answered", ""), True, [])


@pytest.mark.parametrize("has_arrived", [False, True])
def test_reply_that_crosses_the_query_is_not_resent(has_arrived):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    query = ask_again(alpha, task)
    beta.reply(task, "reader")
    world.settle() if has_arrived else withhold(world, beta)
    world.clock.advance(10 if has_arrived else 1)
    beta.receive(query)
    assert beta.out == []


def test_held_reply_is_not_asked_for():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    alpha.gateway.trust.awaits_fleet_file = True
    beta.reply(task, "reader")
    world.settle()
    assert (result(alpha, task), queries(world, FOLLOW_S + 1)) == (("delivered", ""), [])


def test_another_host_gets_neither_the_reply_nor_news_of_it():
    world = World("alpha", "beta", "gamma")
    world.open()
    alpha, beta, gamma = world.hosts
    task = delivered(world, alpha, beta, "worker")
    beta.reply(task, "worker")
    withhold(world, beta)
    pass_time(world, 10)
    row = alpha.sent(task)
    item = QuestionItem(msg_id=task, gid=row.gid, leaf=row.leaf, expires_at=row.expires_at, trace_id=row.trace_id)
    beta.receive(control_message(gamma, Kind.QUERY, beta, Question(items=(item,))))
    (answer,) = beta.out
    (entry,) = Outcome.from_bytes(answer.body).fates
    assert (answer.envelope.to, entry.state, entry.no_reply) == ("gamma", "absent", False)


# --- refused replies


def test_refused_reply_is_asked_for_at_once():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    reply = beta.reply(task, "reader")
    refuse(alpha, *withhold(world, beta), "undecryptable")
    world.settle()
    assert beta.sent(reply).state is SentState.FAILED
    pass_time(world, 3)
    assert (result(alpha, task), beta.sent_state(reply)) == (("answered", ""), "held")


@pytest.mark.parametrize(("reason", "resends"), [("malformed", 0), ("undecryptable", MAX_ATTEMPTS)])
def test_reply_fails_if_resending_cannot_help(reason, resends):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    wait = alpha.await_answer(task, "lead")
    beta.reply(task, "reader")
    for _ in range(1 + resends):
        refuse(alpha, *withhold(world, beta), reason)
        world.settle()
        world.clock.advance(1)
        beta.receive(ask_again(alpha, task))
    world.settle()
    assert (result(alpha, task), alpha.sent(task).detail) == (("ended", "reply-failed"), reason)
    assert wait in alpha.results


@pytest.mark.parametrize("why", ["not-kept", "recalled"])
def test_reply_fails_if_its_host_cannot_send_it_again(why):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    reply = beta.reply(task, "reader")
    withhold(world, beta)
    beta.sent_texts.clear() if why == "not-kept" else beta.cancel(reply)
    pass_time(world, 10)
    reconnect(world)
    assert (result(alpha, task), alpha.sent(task).detail) == (("ended", "reply-failed"), why)


def test_reply_is_signed_with_a_new_key_once_its_requester_refuses_the_retired_one():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    beta.reply(task, "reader")
    (old,) = withhold(world, beta)
    pass_time(world, 10)
    beta.signer.add_key(2, b"new".ljust(32))
    entry = world.fleet.hosts["beta"]
    entry = msgspec.structs.replace(entry, keys=(*entry.keys, HostKey("beta", 2, beta.signer.public_key)))
    both = msgspec.structs.replace(world.fleet, rev=2, hosts={**world.fleet.hosts, "beta": entry})
    retired = msgspec.structs.replace(both, rev=3, revoked=frozenset({("beta", 1)}))
    beta.gateway.settings.me.switch_key(2)
    alpha.trust(both)
    beta.trust(retired)
    pass_time(world, 20)
    assert result(alpha, task) == ("delivered", "")  # it could still accept the old copy
    alpha.trust(retired)
    pass_time(world, 3)
    alpha.receive(old)
    assert (result(alpha, task), replies(alpha)) == (("answered", ""), [b"done"])
    assert alpha.gateway.refusal_counts == {"revoked": 1}


# --- no reply will come


@pytest.mark.parametrize("is_in_backup", [False, True])
@pytest.mark.parametrize("is_pooled", [False, True])
@pytest.mark.parametrize("to", ["reader", "worker"])
def test_task_ends_when_its_recipients_store_is_restored(to, is_pooled, is_in_backup):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta, to, any=is_pooled)
    wait = alpha.await_answer(task, "lead")
    restore(beta, beta.ledger if is_in_backup else {})
    beta.open()
    pass_time(world, 3)
    assert (result(alpha, task), wait in alpha.results, alarms(world)) == (("ended", "ledger-lost"), True, [])
    assert not beta.gateway.tasks  # or an unrelated turn could answer it
    assert alpha.sent(task).detail in sent_status_text(alpha.sent(task), to, alpha.gateway, world.clock.wall)


@pytest.mark.parametrize("to", ["reader", "worker"])
def test_local_task_ends_when_the_store_is_restored(to):
    world, _, beta = reader_pair()
    task = beta.send(to)
    beta.drain(to) if to == "reader" else beta.inject(task, to)
    restore(beta, beta.ledger)
    pass_time(world, 3)
    assert result(beta, task) == ("ended", "ledger-lost")


def test_local_task_ends_after_a_restore_that_a_slow_clock_dates_before_it():
    world, _, beta = reader_pair()
    task = beta.send("reader")
    marked = msgspec.structs.replace(beta.sent(task), state=SentState.UNCONFIRMED, reason="ledger-lost")
    beta.ledger = {}
    beta.outbox = {marked.key: marked}
    beta.start()
    pass_time(world, 3)
    assert beta.sent(task).answer == "ended"


def test_task_that_a_restored_host_still_gets_is_followed_again():
    world, alpha, beta = reader_pair()
    task = alpha.send("reader@beta", any=True)
    (late,) = withhold(world, alpha, Kind.SEND)
    restore(beta)
    reconnect(world)
    assert (result(alpha, task), alpha.sent(task).answer) == (("unconfirmed", "ledger-lost"), "ended")
    beta.receive(late)
    beta.drain("reader")
    world.settle()
    assert result(alpha, task) == ("delivered", "")


@pytest.mark.parametrize("has_replied", [False, True])
@pytest.mark.parametrize("is_local", [False, True])
def test_task_that_a_pull_client_acknowledged_ends_when_the_client_is_removed(is_local, has_replied):
    world, alpha, beta = reader_pair()
    sender = beta if is_local else alpha
    task = sender.send("reader@beta")
    world.settle()
    beta.drain("reader")
    if has_replied:
        beta.reply(task, "reader")
    withhold(world, beta)
    pass_time(world, 10)
    beta.run(DetachRequested(beta.call(), beta.gid("reader"), forget=True))
    pass_time(world, 8)
    assert result(sender, task) == (("answered", "") if has_replied else ("ended", "recipient-gone"))


def test_client_that_is_only_detached_may_still_reply():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    beta.run(DetachRequested(beta.call(), beta.gid("reader"), forget=False))
    reconnect(world, 60)
    assert result(alpha, task) == ("delivered", "")


@pytest.mark.parametrize("is_pooled", [False, True])
def test_task_that_a_client_fetched_and_will_not_get_again_ends(is_pooled):
    world, alpha, beta = reader_pair()
    task = alpha.send("reader@beta", any=is_pooled)
    world.settle()
    beta.pull("reader")
    wait = alpha.await_answer(task)
    alpha.cancel(task)
    pass_time(world, 121)
    assert (result(alpha, task), wait in alpha.results) == (("unconfirmed", "offered"), True)


def test_task_ends_when_its_host_is_revoked_although_no_call_waits():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    alpha.trust(msgspec.structs.replace(world.fleet, rev=2, revoked=frozenset({("beta", 1)})))
    alpha.wait(3)
    assert result(alpha, task) == ("ended", "host-revoked")


@pytest.mark.parametrize("later_ms", [-1, 1])
@pytest.mark.parametrize(("state", "to"), [("failed", "worker"), ("expired", "reader"), ("recalled", "worker")])
def test_task_ends_if_a_copy_of_its_recipients_store_has_not_delivered_it(state, to, later_ms):
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta, to)
    row = alpha.sent(task)
    wait = alpha.await_answer(task, "lead")
    entry = OutcomeEntry(msg_id=task, gid=row.gid, leaf=row.leaf, state=state, at=row.at + later_ms)
    alpha.receive(control_message(beta, Kind.OUTCOME, alpha, Outcome(fates=(entry,)), re=task))
    assert (result(alpha, task), wait in alpha.results) == (("ended", "ledger-lost"), True)
    assert alarms(world) == [("contradiction", f"{row.state} then {state}")]
    beta.reply(task, to)
    world.settle()
    assert result(alpha, task) == ("answered", "")


@pytest.mark.parametrize(("later_ms", "expected"), [(0, ("delivered", "")), (1, ("ended", "ledger-lost"))])
@pytest.mark.parametrize(
    ("state", "reason"), [("absent", ""), ("unconfirmed", "ledger-lost"), ("failed", "recipient-gone")]
)
def test_only_a_newer_receipt_shows_that_the_record_is_lost(state, reason, later_ms, expected):
    world, alpha, beta = reader_pair()
    row = alpha.sent(delivered(world, alpha, beta))
    entry = OutcomeEntry(
        msg_id=row.msg_id, gid=row.gid, leaf=row.leaf, state=state, reason=reason, at=row.at + later_ms
    )
    alpha.receive(control_message(beta, Kind.OUTCOME, alpha, Outcome(fates=(entry,)), re=row.msg_id))
    assert result(alpha, row.msg_id) == expected


def test_repeated_delivery_receipt_leaves_the_request_open():
    world, alpha, beta = reader_pair()
    row = alpha.sent(delivered(world, alpha, beta))
    world.clock.advance(1)
    actions = alpha.receive(outcome(beta, alpha, (*row.key, row.leaf, "drained")))
    assert [type(action) for action in actions] == [do.Ack]


# --- bounds


def test_queries_are_batched_slow_down_and_stop():
    world, alpha, beta = reader_pair()
    for _ in range(3):
        delivered(world, alpha, beta)
    delivered(world, alpha, beta, wants_reply=False)
    assert queries(world, FOLLOW_S - 10) == []
    alpha.open()
    assert queries(world, 2 * FOLLOW_S) == [3] * 5
    world.clock.shift_wall(FOLLOW_MS / 1000)
    assert (queries(world, 2 * FOLLOW_S), len(alpha.gateway.outbox.requests)) == ([], 0)


def test_refusals_cause_few_queries():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    delivered(world, alpha, beta)
    beta.reply(task, "reader")
    (reply,) = withhold(world, beta)
    count = 0
    for _ in range(25):
        refuse(alpha, reply, "signature")
        alpha.pop_publishes()
        count += len(queries(world, 1))
    assert count == 1


def test_recipient_that_never_replies_cannot_displace_the_requests_of_others(monkeypatch):
    monkeypatch.setattr(open_requests, "MAX_REQUESTS", 8)
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta, "worker")
    notes = [delivered(world, alpha, beta) for _ in range(20)]
    assert {msg_id for msg_id, _ in alpha.gateway.outbox.requests.keys("beta")} == {task, *notes[-7:]}


def test_request_is_followed_again_if_its_answer_could_not_be_stored():
    world, alpha, beta = reader_pair()
    task = delivered(world, alpha, beta)
    beta.reply(task, "reader")
    alpha.store_broken = True
    alpha.receive(*withhold(world, beta))
    alpha.store_broken = False
    alpha.run(ev.StoreRecovered())
    pass_time(world, 15)
    assert result(alpha, task) == ("answered", "")


def test_bridged_host_resends_a_lost_reply_when_the_courier_connects():
    alpha, beta = World("alpha", "beta", standalone=True, bridged=("alpha", "beta")).hosts

    def exchange():
        while any(publish.bridge_to for publish in alpha.out + beta.out):
            for sender, recipient in ((alpha, beta), (beta, alpha)):
                for parcel in sender.spool():
                    recipient.receive(parcel)

    exchange()
    task = alpha.send("worker@beta")
    exchange()
    beta.inject(task, "worker")
    exchange()
    beta.reply(task, "worker")
    beta.spool()
    alpha.wait(FOLLOW_S + 1)
    assert alpha.out == []
    alpha.run(ev.BridgeStatus(is_live=True))
    alpha.wait(3)
    exchange()
    assert result(alpha, task) == ("answered", "")


def test_query_about_a_held_message_is_repeated_until_it_is_answered():
    world, alpha, beta = reader_pair()
    task = alpha.send("reader@beta", sender="lead")
    pass_time(world, 2)
    assert alpha.sent(task).state is SentState.HELD
    alpha.open()
    beta.run(ev.HeartbeatDue())
    world.route(beta, *beta.pop_publishes())
    assert withhold(world, alpha, Kind.QUERY)
    assert [publish.envelope.kind for publish in pass_time(world, 40)].count(Kind.QUERY) == 1
