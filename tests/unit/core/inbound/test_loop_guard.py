"""A loop is held at the recipient with one alarm, without blocking other traffic, until the operator steps in."""

import msgspec
import pytest

from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.events import PromptTyped
from fleettrio.core.model.settings import InboxLimits
from fleettrio.ids import HostId, MsgId
from tests.support.core.asks import answer_ids, pulled_ids, send_answer, send_question, start_listening, wait_for_answer
from tests.support.core.builders import Host, World, agent, gid_of, pair
from tests.support.core.loops import agent_pair, attach, deliver, ping_pong, reply_chain, row_at_depth


def alarms(*hosts: Host) -> list[str]:
    return [note.what for host in hosts for note in host.journal if note.alarm]


# --- depth and trace


def test_depth_is_zero_for_operator_and_grows_by_one_per_hop() -> None:
    world, alpha, beta = agent_pair()
    task = alpha.send("two@beta")
    assert beta.gateway.components.depths.next_hop(beta.gid("two")).depth == 1
    assert deliver(world, beta, task, "two")
    assert beta.row(task, "two").depth == 0
    onward = beta.send("one@alpha", sender="two")
    assert deliver(world, alpha, onward, "one")
    assert (alpha.row(onward, "one").depth, alpha.row(onward, "one").trace_id) == (1, beta.row(task, "two").trace_id)
    back = alpha.send("two@beta", sender="one", trace_id=alpha.sent(task).trace_id)
    assert deliver(world, beta, back, "two")
    assert beta.row(back, "two").depth == 2


def test_delivered_depth_applies_to_current_and_next_turn_only() -> None:
    _, alpha, _ = agent_pair()
    depths, gid = alpha.gateway.components.depths, alpha.gid("one")
    row = row_at_depth(gid, 5)
    depths.delivered(row)
    depths.status_changed(gid, "idle")
    assert depths.next_hop(gid).depth == 6
    depths.status_changed(gid, "working")
    assert depths.next_hop(gid).depth == 6
    depths.status_changed(gid, "idle")
    depths.status_changed(gid, "working")
    assert depths.next_hop(gid).depth == 1


def test_operator_message_resets_depth() -> None:
    world, alpha, beta = agent_pair()
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("two"), 9))
    assert deliver(world, beta, alpha.send("two@beta"), "two")
    assert beta.gateway.components.depths.next_hop(beta.gid("two")).depth == 1


def test_depth_survives_restart() -> None:
    world, alpha, beta = agent_pair()
    onward = beta.send("one@alpha", sender="two")
    deliver(world, alpha, onward, "one")
    before = alpha.gateway.components.depths.next_hop(alpha.gid("one"))
    alpha.start()
    assert alpha.gateway.components.depths.next_hop(alpha.gid("one")) == before
    assert before.depth == 2


def test_non_empty_pull_counts_as_turn() -> None:
    world, alpha, beta = pair()
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert alpha.gateway.components.depths.next_hop(alpha.gid("lead")).depth == 1
    assert alpha.drain("lead") == [msg_id]
    assert alpha.gateway.components.depths.next_hop(alpha.gid("lead")).depth == 2


# --- loop detection


def test_flow_is_held_after_50_direction_changes_with_one_alarm() -> None:
    world, alpha, beta = agent_pair()
    delivered, held = ping_pong(world, alpha, beta)
    assert delivered == 50
    row = beta.row(held, "two")
    assert (row.state, row.held) == ("waiting", LOOP)
    assert alarms(alpha, beta) == [LOOP]
    later = alpha.send("two@beta", sender="one")
    assert not deliver(world, beta, later, "two")
    assert alarms(alpha, beta) == [LOOP]


def test_sender_gets_one_held_receipt() -> None:
    world, alpha, beta = agent_pair()
    _, held = ping_pong(world, alpha, beta)
    assert alpha.gateway.outbox.progress_note((held, beta.gid("two"))) == LOOP
    assert beta.row(held, "two").notified
    beta.wait(120)
    assert not [p for p in beta.pop_publishes() if p.envelope.kind == "OUTCOME"]


def test_local_sender_sees_message_as_held() -> None:
    world = World("alpha", standalone=True)
    (alpha,) = world.hosts
    for name in ("one", "two"):
        attach(alpha, agent(name, "alpha", takes="pull", transport="pull"))
    ids = [alpha.send("two@alpha", sender="one", body=b"same") for _ in range(3)]
    world.settle()
    assert [alpha.sent_state(msg_id) for msg_id in ids] == ["held(loop)"] * 3


def test_other_pairs_and_traces_overtake_held_flow() -> None:
    world, alpha, beta = agent_pair()
    _, held = ping_pong(world, alpha, beta)
    for sender, to in (("third", "third"), ("third", "two")):
        assert deliver(world, beta, alpha.send(f"{to}@beta", sender=sender), to)
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("one")))
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("one")))
    assert deliver(world, beta, alpha.send("two@beta", sender="one"), "two")
    assert beta.row(held, "two").held == LOOP


@pytest.mark.parametrize(("pause_s", "is_delivered"), [(0, False), (301, True)])
def test_third_identical_body_is_held_only_within_5_minutes(pause_s, is_delivered):
    world, alpha, beta = agent_pair()
    for _ in range(2):
        assert deliver(world, beta, alpha.send("two@beta", sender="one", body=b"go on"), "two")
    world.clock.advance(pause_s)
    assert deliver(world, beta, alpha.send("two@beta", sender="one", body=b"go on"), "two") is is_delivered


def test_attempts_that_found_the_inbox_full_are_not_repeats():
    world = World("alpha", standalone=True, limits=InboxLimits(messages=1))
    (alpha,) = world.hosts
    for name in ("one", "two"):
        attach(alpha, agent(name, "alpha", takes="pull", transport="pull"))
    alpha.send("two@alpha", sender="one")
    for _ in range(3):
        assert alpha.sent_state(alpha.send("two@alpha", sender="one", body=b"go on")) == "failed(inbox-full)"
    alpha.drain("two")
    assert [alpha.send("two@alpha", sender="one", body=b"go on")] == alpha.drain("two")


def test_repeated_body_from_or_to_operator_is_not_a_loop() -> None:
    world, alpha, beta = pair()
    for _ in range(2):
        task = alpha.send("worker@beta", body=b"status?")
        assert deliver(world, beta, task, "worker")
        beta.reply(task, "worker", b"done")
        world.settle()
    assert len(alpha.drain("human")) == 2
    assert not alarms(alpha, beta)


def test_identical_replies_to_different_messages_are_not_a_loop() -> None:
    world, alpha, beta = agent_pair()
    for text in (b"first", b"second"):
        task = alpha.send("two@beta", sender="one", body=text)
        assert deliver(world, beta, task, "two")
        assert deliver(world, alpha, beta.reply(task, "two", b"done"), "one")


def test_identical_replies_to_replies_are_a_loop():
    world, alpha, beta = agent_pair()
    assert reply_chain(world, alpha, beta, body=b"thanks")[0] == 6


def test_depth_32_is_held() -> None:
    world, alpha, beta = agent_pair()
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("two"), 30))
    assert deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("two"), 31))
    assert not deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")


def test_operator_message_on_either_host_resets_direction_count():
    world, alpha, beta = agent_pair()
    for number in range(130):
        sender, name, host, to = (alpha, "one", beta, "two") if number % 2 == 0 else (beta, "two", alpha, "one")
        world.clock.advance(2)
        assert deliver(world, host, sender.send(f"{to}@{host.name}", sender=name), to)
        if number in (40, 85):
            assert deliver(world, host, host.send(f"{to}@{host.name}"), to)


def test_local_loop_is_held_without_broker() -> None:
    world = World("alpha", standalone=True)
    (alpha,) = world.hosts
    for name in ("one", "two"):
        attach(alpha, agent(name, "alpha"))
    delivered, held = ping_pong(world, alpha, alpha)
    assert delivered == 50
    assert alpha.row(held, "two").held == LOOP


def test_held_message_stays_held_after_restart_and_expires() -> None:
    world, alpha, beta = agent_pair()
    _, held = ping_pong(world, alpha, beta)
    beta.start()
    beta.open()
    world.settle()
    assert not deliver(world, beta, alpha.send("two@beta", sender="one"), "two")
    assert alarms(beta) == [LOOP]
    beta.wait(9 * 3600)
    world.settle()
    assert beta.state(held, "two") == "expired"
    assert alpha.sent_state(held) == "expired"


# --- rate limits


def test_rate_limit_allows_burst_of_10_then_one_every_2_seconds() -> None:
    world, alpha, beta = agent_pair()
    ids = [alpha.send("two@beta", sender="one") for _ in range(13)]
    world.settle()
    for msg_id in ids[:10]:
        assert deliver(world, beta, msg_id, "two")
    assert beta.row(ids[10], "two").state == "waiting"
    assert not any(isinstance(a, do.Reserve) for a in beta.run(ev.AgentSeen(beta.gid("two"), "idle")))
    asked = len(beta.deliveries)
    beta.wait(2.1)
    assert len(beta.deliveries) == asked + 1
    assert deliver(world, beta, ids[10], "two")
    assert not alarms(alpha, beta)


def test_backlog_written_within_rate_limit_is_delivered_at_once() -> None:
    world, alpha, beta = agent_pair()
    beta.run(ev.SessionClosed(1, "away"))
    publishes = []
    for _ in range(30):
        alpha.send("two@beta", sender="one")
        publishes += alpha.pop_publishes()
        world.clock.advance(2)
    beta.open()
    world.settle()
    for publish in publishes:
        world.route(alpha, publish)
    delivered = 0
    while (todo := [a for a in beta.deliveries if isinstance(a, do.Reserve)]) and delivered < 30:
        beta.deliveries.clear()
        beta.inject(todo[-1].row.msg_id, "two")
        delivered += 1
    assert delivered == 30


@pytest.mark.parametrize("mode", [{"takes": "pull"}, {"transport": "process"}, {"transport": "stream"}])
def test_recipient_that_pulls_or_runs_a_command_is_not_rate_limited(mode):
    world, alpha, beta = agent_pair()
    attach(beta, agent("two", "beta", **mode))
    for _ in range(45):
        msg_id = alpha.send("two@beta", sender="one")
        world.settle()
        assert beta.drain("two") if "takes" in mode else deliver(world, beta, msg_id, "two")


def test_history_is_bounded_per_host():
    world, alpha, beta = agent_pair()
    beta.send("one@alpha", sender="two")
    envelope = beta.pop_publishes()[-1].envelope
    guard, me = alpha.gateway.components.loop_guard, alpha.gid("one")
    for number in range(3_000):
        sender = {"msg_id": str(number), "sender": gid_of(f"x{number}", "beta"), "from_host": HostId("beta")}
        row = msgspec.structs.replace(row_at_depth(me, 1), **sender)
        guard.on_received(row, msgspec.structs.replace(envelope, exchange=1), str(number).encode(), world.clock.now)
    assert len(guard._exchanges._sides["beta"]) == 2_048
    assert len(guard._repeats._bodies["beta"]) == 1_024
    assert len(guard._arrivals) <= 1_025


def test_series_of_questions_is_not_a_loop():
    world, alpha, beta = pair()
    for _ in range(40):
        listener = start_listening(alpha)
        question = send_question(beta)
        world.settle()
        assert pulled_ids(alpha, listener)
        call = wait_for_answer(beta, question)
        send_answer(alpha, question)
        world.settle()
        assert answer_ids(beta, call)


def test_question_that_is_too_deep_fails_and_raises_alarm():
    world, alpha, beta = pair()
    beta.gateway.components.depths.spawned(beta.gid("worker"), 32)
    start_listening(alpha)
    question = _send_question(world, beta)
    assert beta.sent_state(question) == "failed(no-waiter)"
    assert beta.sent(question).detail == "loop"
    (note,) = [note for note in alpha.journal if note.what == "loop"]
    assert note.alarm
    assert all(part in note.detail for part in ("worker@beta", "lead@alpha", "33"))


def test_operator_prompt_resets_question_depth() -> None:
    world, alpha, beta = pair()
    beta.gateway.components.depths.spawned(beta.gid("worker"), 40)
    start_listening(alpha)
    assert beta.sent_state(_send_question(world, beta)) == "failed(no-waiter)"
    beta.run(PromptTyped(beta.gid("worker")))
    start_listening(alpha)
    assert alpha.state(_send_question(world, beta), "lead") == "offered"


def _send_question(world: World, beta: Host) -> MsgId:
    question = send_question(beta)
    world.settle()
    return question
