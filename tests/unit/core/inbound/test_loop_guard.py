"""A loop is held at the recipient with one alarm, without blocking other traffic, until the operator steps in."""

from __future__ import annotations

import msgspec

from fleettrio.core.inbound.loop_guard import LOOP
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.events import PromptTyped
from fleettrio.ids import HostId, MsgId
from tests.support.core.asks import answer_ids, pulled_ids, send_answer, send_question, start_listening, wait_for_answer
from tests.support.core.builders import Host, World, agent, gid_of, pair
from tests.support.core.loops import agent_pair, attach, deliver, ping_pong, row_at_depth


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


def test_flow_is_held_after_8_direction_changes_with_one_alarm() -> None:
    world, alpha, beta = agent_pair()
    delivered, held = ping_pong(world, alpha, beta)
    assert delivered == 8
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
    ids = [alpha.send("two@alpha", sender="one", body=b"same") for _ in range(2)]
    world.settle()
    assert alpha.sent_state(ids[1]) == "held(loop)"


def test_other_pairs_and_traces_overtake_held_flow() -> None:
    world, alpha, beta = agent_pair()
    _, held = ping_pong(world, alpha, beta)
    for sender, to in (("third", "third"), ("third", "two")):
        assert deliver(world, beta, alpha.send(f"{to}@beta", sender=sender), to)
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("one")))
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("one")))
    assert deliver(world, beta, alpha.send("two@beta", sender="one"), "two")
    assert beta.row(held, "two").held == LOOP


def test_repeated_body_is_held_only_within_5_minutes() -> None:
    world, alpha, beta = agent_pair()
    assert deliver(world, beta, alpha.send("two@beta", sender="one", body=b"go on"), "two")
    again = alpha.send("two@beta", sender="one", body=b"go on")
    assert not deliver(world, beta, again, "two")
    world, alpha, beta = agent_pair()
    assert deliver(world, beta, alpha.send("two@beta", sender="one", body=b"go on"), "two")
    world.clock.advance(301)
    assert deliver(world, beta, alpha.send("two@beta", sender="one", body=b"go on"), "two")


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


def test_identical_replies_to_replies_are_a_loop() -> None:
    world, alpha, beta = agent_pair()
    message = alpha.send("two@beta", sender="one", body=b"hello")
    assert deliver(world, beta, message, "two")
    message = beta.reply(message, "two", b"thanks")
    assert deliver(world, alpha, message, "one")
    message = alpha.reply(message, "one", b"thanks")
    assert deliver(world, beta, message, "two")
    assert not deliver(world, alpha, beta.reply(message, "two", b"thanks"), "one")


def test_depth_32_is_held() -> None:
    world, alpha, beta = agent_pair()
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("two"), 30))
    assert deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("two"), 31))
    assert not deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")


def test_operator_message_resets_direction_count() -> None:
    world, alpha, beta = agent_pair()
    for number in range(20):
        sender, name, host, to = (alpha, "one", beta, "two") if number % 2 == 0 else (beta, "two", alpha, "one")
        assert deliver(world, host, sender.send(f"{to}@{host.name}", sender=name), to)
        if number % 6 == 5:
            assert deliver(world, alpha, beta.send("one@alpha"), "one")
            assert deliver(world, beta, alpha.send("two@beta"), "two")


def test_local_loop_is_held_without_broker() -> None:
    world = World("alpha", standalone=True)
    (alpha,) = world.hosts
    for name in ("one", "two"):
        attach(alpha, agent(name, "alpha"))
    delivered, held = ping_pong(world, alpha, alpha)
    assert delivered == 8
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


def test_held_reply_does_not_resolve_waiting_call() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    assert deliver(world, beta, task, "worker")
    beta.gateway.components.depths.delivered(row_at_depth(beta.gid("worker"), 31))
    call = alpha.await_answer(task, "lead")
    answer = beta.reply(task, "worker")
    world.settle()
    assert alpha.row(answer, "lead").held == LOOP
    assert beta.sent_state(answer) == "held(loop)"
    assert call not in alpha.results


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


def test_pull_client_receives_rate_limited_messages_after_delay() -> None:
    world, alpha, beta = pair()
    for _ in range(12):
        beta.send("lead@alpha", sender="worker")
        world.settle()
        alpha.drain("lead")
    assert alpha.gateway.ledger.queue(alpha.gid("lead")).count == 2
    alpha.pull("lead", wait=True)
    alpha.wait(2.1)
    assert alpha.gateway.ledger.queue(alpha.gid("lead")).count == 0


def test_history_is_bounded_per_host() -> None:
    _, alpha, _ = agent_pair()
    guard, me = alpha.gateway.components.loop_guard, alpha.gid("one")
    for number in range(3_000):
        row = msgspec.structs.replace(row_at_depth(me), sender=gid_of(f"x{number}", "beta"), from_host=HostId("beta"))
        guard.on_received(row, str(number).encode(), alpha.clock.now)
    history = guard._history[HostId("beta")]
    assert len(history.flows) <= 1_024
    assert len(history.bodies) <= 1_024


def test_question_loop_fails_the_ask_and_raises_alarm() -> None:
    world, alpha, beta = pair()
    rounds = 0
    for _ in range(40):
        world.clock.advance(3)  # stay below the rate limit
        for host in world.hosts:
            host.run(ev.HeartbeatDue())
        world.settle()
        listener = start_listening(alpha)
        question = send_question(beta)
        world.settle()
        if not pulled_ids(alpha, listener):
            break
        call = wait_for_answer(beta, question)
        send_answer(alpha, question)
        world.settle()
        assert answer_ids(beta, call)
        rounds += 1
    assert rounds == 16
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
