"""Calls and long conversations pass the loop guard, while every endless exchange is still held."""

import pytest

from fleettrio.core.inbound import repeats
from fleettrio.core.inbound.exchanges import MAX_UNASKED
from fleettrio.core.inbound.loop_guard import LOOP, LoopGuard
from fleettrio.core.model import requests as ask
from fleettrio.daemon.views.holds import with_hold
from fleettrio.wire.envelope import Envelope
from tests.support.core.builders import TRACE, agent
from tests.support.core.loops import agent_pair, attach, collect, deliver, ping_pong, reply_chain, row_at_depth
from tests.support.core.views import view


@pytest.fixture(params=["remote", "local"])
def fleet(request):
    """Return the world, the host of the agent `one` and the host of the agent `two`."""
    world, alpha, beta = agent_pair()
    if request.param == "local":
        attach(alpha, agent("two", "alpha"))
    return world, alpha, alpha if request.param == "local" else beta


def depth_of(host, name):
    return host.gateway.components.depths.next_hop(host.gid(name)).depth


def call(world, host, name, other, to, *, waits=True, **fields):
    """Send a request and have it answered. Return False if the request is held or delayed."""
    task = host.send(f"{to}@{other.name}", sender=name, **fields)
    world.settle()
    wait = host.await_answer(task, name) if waits else None
    if not deliver(world, other, task, to):
        return False
    reply = other.reply(task, to)
    assert collect(world, host, wait) if waits else deliver(world, host, reply, name)
    return True


def count_until_held(step):
    return next(number for number in range(200) if not step(number))


def control(host, target, **fields):
    request = {"sender": host.gid("human"), "host": host.name, "target": target, "on": False, **fields}
    host.run(ask.PauseRequested(call=host.call(), msg_id=host.new_id(), trace_id="e" * 32, **request))


def start_with_budget(world, alpha, budget):
    assert deliver(world, alpha, alpha.send("one@alpha", budget=budget), "one")


# --- calls


@pytest.mark.parametrize("is_call", [True, False])
def test_identical_calls_are_neither_held_nor_delayed_and_add_no_depth(fleet, is_call):
    world, alpha, beta = fleet
    assert deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")  # all calls share this trace
    for _ in range(70):
        assert call(world, alpha, "one", beta, "two", body=b"status?", is_call=is_call)
    assert depth_of(alpha, "one") == 2
    assert depth_of(beta, "two") <= 3


def test_batch_of_identical_calls_is_neither_held_nor_delayed(fleet):
    world, alpha, beta = fleet
    tasks = [alpha.send(f"two@{beta.name}", sender="one", body=b"next", is_call=True) for _ in range(60)]
    for task in tasks:
        assert deliver(world, beta, task, "two")
        beta.reply(task, "two")
        world.settle()
        assert collect(world, alpha, alpha.await_answer(task, "one"))


def test_nested_calls_stop_at_32_even_between_two_agents(fleet):
    world, alpha, beta = fleet
    sides = [(alpha, "one", beta, "two"), (beta, "two", alpha, "one")]

    def nest(number):
        host, name, other, to = sides[number % 2]
        return deliver(world, other, host.send(f"{to}@{other.name}", sender=name, is_call=True), to)

    assert count_until_held(nest) == 31


@pytest.mark.parametrize(("is_call", "expected"), [(True, 31), (False, 50)])
def test_agents_that_call_each_other_in_turn_are_held(fleet, is_call, expected):
    world, alpha, beta = fleet
    sides = [(alpha, "one", beta, "two"), (beta, "two", alpha, "one")]
    assert count_until_held(lambda number: call(world, *sides[number % 2], is_call=is_call)) == expected


@pytest.mark.parametrize(("body", "expected"), [(None, 25), (b"thanks", 2)])
def test_call_that_is_not_awaited_counts_like_any_message(fleet, body, expected):
    world, alpha, beta = fleet
    start_with_budget(world, alpha, 50)

    def step(_):
        world.clock.advance(2)  # stay below the rate limit
        return call(world, alpha, "one", beta, "two", waits=False, is_call=True, body=body)

    assert count_until_held(step) == expected


def test_completed_calls_do_not_hide_the_exchange_between_them(fleet):
    world, alpha, beta = fleet
    start_with_budget(world, alpha, 50)

    def step(number):
        waits = number % 2 == 1
        return call(world, alpha, "one", beta, "two", waits=waits, is_call=waits)

    assert count_until_held(step) == 49


@pytest.mark.parametrize(("body", "expected"), [(b"status?", 2), (None, 11)])
def test_abandoned_calls_count_as_repeated_bodies_and_are_rate_limited(fleet, body, expected):
    world, alpha, beta = fleet

    def abandon(_):
        task = alpha.send(f"two@{beta.name}", sender="one", body=body, is_call=True)
        world.settle()
        alpha.run(ask.CallEnded(alpha.await_answer(task, "one"), "s", gone=True))
        return deliver(world, beta, task, "two")

    assert count_until_held(abandon) == expected


# --- delegation


def delegate(world, alpha, beta, **fields):
    world.clock.advance(2)  # stay below the rate limit
    return call(world, alpha, "one", beta, "two", waits=False, **fields)


def test_new_tasks_whose_replies_wake_their_sender_count_only_after_500(fleet):
    assert next(number for number in range(600) if not delegate(*fleet)) == 500 + 25


def test_task_that_is_repeated_now_and_then_is_exempt_only_once(fleet, monkeypatch):
    monkeypatch.setattr(repeats, "WINDOW_MS", 1)
    assert count_until_held(lambda number: delegate(*fleet, body=b"%d" % (number % 2))) == 2 + 25


def test_batches_whose_replies_wake_their_sender_add_no_depth(fleet):
    world, alpha, beta = fleet
    start_with_budget(world, alpha, None)
    for _ in range(3):
        tasks = [alpha.send(f"two@{beta.name}", sender="one") for _ in range(10)]
        assert all(deliver(world, beta, task, "two") for task in tasks)
        assert all(deliver(world, alpha, beta.reply(task, "two"), "one") for task in tasks)
        world.clock.advance(20)
    assert depth_of(alpha, "one") == 1


@pytest.mark.parametrize("replies_last", [False, True])
def test_agents_that_answer_and_also_give_each_other_tasks_are_held(fleet, replies_last):
    world, alpha, beta = fleet

    def step(_):
        world.clock.advance(4)
        if not replies_last:
            return delegate(*fleet) and call(world, beta, "two", alpha, "one", waits=False)
        task = alpha.send(f"two@{beta.name}", sender="one")
        is_free = deliver(world, beta, task, "two") and deliver(
            world, alpha, beta.send("one@alpha", sender="two"), "one"
        )
        return is_free and deliver(world, alpha, beta.reply(task, "two"), "one")

    assert 25 <= count_until_held(step) <= 25 + MAX_UNASKED


# --- replies


@pytest.mark.parametrize("restarts", [False, True])
def test_first_reply_passes_the_depth_limit_and_the_next_request_is_held(fleet, restarts):
    world, alpha, beta = fleet
    alpha.gateway.components.depths.delivered(row_at_depth(alpha.gid("one"), 30))
    task = alpha.send(f"two@{beta.name}", sender="one")
    assert deliver(world, beta, task, "two")
    if restarts:
        alpha.start()
        alpha.open()
    assert deliver(world, alpha, beta.reply(task, "two"), "one")
    assert not deliver(world, alpha, beta.reply(task, "two", b"and another thing"), "one")


def test_first_reply_passes_a_held_flow(fleet):
    world, alpha, beta = fleet
    tasks = [alpha.send(f"two@{beta.name}", sender="one") for _ in range(2)]
    assert all(deliver(world, beta, task, "two") for task in tasks)
    queued = beta.reply(tasks[0], "two")
    repeats = [beta.send("one@alpha", sender="two", body=b"same") for _ in range(3)]
    later = beta.reply(tasks[1], "two")
    world.settle()
    assert [alpha.row(msg_id, "one").held for msg_id in (queued, repeats[2], later)] == ["", LOOP, ""]


@pytest.mark.parametrize("waits", [False, True])
def test_endless_replies_are_held_at_the_budget(fleet, waits):
    assert reply_chain(*fleet, waits=waits)[0] == (52 if waits else 50)  # the first reply completes a call


# --- depth


@pytest.mark.parametrize("answer", ["none", "awaited", "delivered"])
@pytest.mark.parametrize("was_reversed", [False, True])
def test_ring_of_three_is_held(answer, was_reversed):
    world, alpha, beta = agent_pair()
    ring = [(alpha, "one"), (beta, "two"), (beta, "third")]

    def hop(number, direction=1):
        (host, name), (other, to) = ring[direction * number % 3], ring[direction * (number + 1) % 3]
        world.clock.advance(2)
        if answer != "none":
            return call(world, host, name, other, to, waits=answer == "awaited")
        return deliver(world, other, host.send(f"{to}@{other.name}", sender=name), to)

    assert all(hop(number, -1) for number in range(3 * was_reversed))
    assert count_until_held(hop) <= 75


def test_exchange_with_a_host_that_sends_no_count_is_held(monkeypatch):
    world, alpha, beta = agent_pair()
    stamp = LoopGuard.stamp

    def stamp_on_alpha(guard: LoopGuard, envelope: Envelope, *rest):
        return stamp(guard, envelope, *rest) if envelope.host == "alpha" else envelope

    monkeypatch.setattr(LoopGuard, "stamp", stamp_on_alpha)
    assert ping_pong(world, alpha, beta)[0] <= 50


# --- budgets


@pytest.mark.parametrize("budget", [5, 80])
def test_operator_budget_holds_on_both_hosts(fleet, budget):
    world, alpha, beta = fleet
    start_with_budget(world, alpha, budget)
    assert ping_pong(world, alpha, beta)[0] == budget


def test_budget_survives_restarts_of_both_hosts():
    world, alpha, beta = agent_pair()
    start_with_budget(world, alpha, 6)
    assert deliver(world, beta, alpha.send("two@beta", sender="one"), "two")
    for host in world.hosts:
        host.start()
    world.open()
    assert ping_pong(world, alpha, beta)[0] == 6


@pytest.mark.parametrize("budget", [3, 71])
def test_budget_set_by_resuming_on_one_host_reaches_the_other(budget):
    world, alpha, beta = agent_pair()
    start_with_budget(world, alpha, 10)
    _, held = ping_pong(world, alpha, beta)
    control(beta, TRACE, budget=budget)
    assert deliver(world, beta, held, "two")
    assert deliver(world, alpha, beta.send("one@alpha", sender="two"), "one")
    assert 2 + ping_pong(world, alpha, beta)[0] == budget


# --- what a waiting caller sees


def awaited(world, host, msg_id):
    """Return the state and reason that a waiting caller sees after a second."""
    world.settle()
    for each in world.hosts:
        each.wait(0.5)
    world.settle()
    shown = with_hold(view(host, msg_id), host.sent(msg_id), host.gateway, world.clock.now)
    return shown.state, shown.reason


def test_caller_sees_a_loop_hold(fleet):
    world, alpha, beta = fleet
    assert awaited(world, alpha, ping_pong(world, alpha, beta)[1]) == ("held", "loop")


@pytest.mark.parametrize("takes", ["push", "pull"])
def test_caller_sees_a_pause_and_its_end(fleet, takes):
    world, alpha, beta = fleet
    attach(beta, agent("two", beta.name, takes=takes))
    task = alpha.send(f"two@{beta.name}", sender="one")
    for on, reason in ((False, ""), (True, "paused"), (False, "")):
        control(beta, beta.gid("two"), on=on)
        state, seen = awaited(world, alpha, task)
        assert seen == reason
        assert state == "held" or not on


def test_caller_sees_the_rate_limit(fleet):
    world, alpha, beta = fleet
    count_until_held(lambda _: deliver(world, beta, alpha.send(f"two@{beta.name}", sender="one"), "two"))
    assert awaited(world, alpha, alpha.send(f"two@{beta.name}", sender="one")) == ("held", "not-ready")


def test_caller_sees_that_the_reply_is_paused_and_then_receives_it(fleet):
    world, alpha, beta = fleet
    task = alpha.send(f"two@{beta.name}", sender="one")
    world.settle()
    wait = alpha.await_answer(task, "one")
    assert deliver(world, beta, task, "two")
    control(alpha, alpha.gid("one"), on=True)
    beta.reply(task, "two")
    assert awaited(world, alpha, task) == ("held", "paused")
    control(alpha, alpha.gid("one"))
    assert collect(world, alpha, wait)


def test_caller_sees_that_a_pull_client_awaits_a_claim():
    world, alpha, beta = agent_pair()
    attach(beta, agent("two", "beta", takes="pull"))
    task = alpha.send("two@beta", sender="one", claim="issue-149")
    assert awaited(world, alpha, task) == ("held", "")
    beta.pull("two", wait=True)
    beta.pop_publishes()
    assert awaited(world, alpha, task) == ("held", "not-ready")


# --- pools


def test_identical_pool_tasks_sent_as_calls_are_neither_held_nor_delayed(fleet):
    world, alpha, beta = fleet
    fields = {"sender": "one", "body": b"next", "is_call": True, "any": True}
    for task in [alpha.send(f"two@{beta.name}", **fields) for _ in range(60)]:
        assert deliver(world, beta, task, "two")
        beta.reply(task, "two")
        world.settle()
        assert collect(world, alpha, alpha.await_answer(task, "one"))


def test_budget_holds_agents_that_answer_before_their_transport_reports_the_delivery() -> None:
    world, alpha, beta = agent_pair()
    sides = [(beta, "two", "one@alpha"), (alpha, "one", "two@beta")]
    msg_id = alpha.send("two@beta", sender="one")
    for number in range(200):
        host, name, peer = sides[number % 2]
        world.settle()
        if host.row(msg_id, name).held:
            break
        world.clock.advance(2)  # stay below the rate limit
        host.ready(msg_id, name)
        received, msg_id = msg_id, host.send(peer, sender=name)
        host.finish_write(received, name)
    assert number == 50
