"""Hook and poll calls receive each message at most once, and the sender learns the outcome."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.requests import ReplyReminderRequested
from tests.support.core.asks import send_question
from tests.support.core.builders import Host, World, pair, summarise
from tests.support.core.drift import NOTE, SNAPSHOT, STALE, pair_with_worktrees
from tests.support.core.hook_delivery import HookClient
from tests.support.core.messages import send_task
from tests.support.core.pauses import set_paused
from tests.support.core.spawning import stop


@pytest.fixture
def fleet() -> tuple[World, Host, Host, HookClient]:
    world, alpha, beta = pair()
    return world, alpha, beta, HookClient(beta)


Fleet = tuple[World, Host, Host, HookClient]


# --- selection ----------------------------------------------------------------------------------


def test_injecting_is_recorded_before_hook_returns(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    assert client.fetch() == [msg_id]
    assert summarise(client.last) == ["record injecting", "resolve offered 1"]


def test_damaged_message_fails_and_the_hook_gets_the_next_one(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    (damaged, _), (sound, _) = send_task(alpha, beta), send_task(alpha, beta)
    assert client.fetch() == [damaged]
    beta.run(ev.MessagesUnreadable(((damaged, beta.gid("worker")),)))
    assert client.fetch() == [sound]
    beta.wait(60)
    world.settle()
    assert alpha.sent_state(damaged) == "failed(damaged)"


def test_hook_returns_immediately_when_queue_is_empty(fleet: Fleet) -> None:
    *_, client = fleet
    assert client.fetch() == []


def test_message_returned_to_hook_is_never_delivered_again(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    assert client.fetch() == []
    assert summarise(beta.ready(msg_id, "worker")) == []
    beta.wait(60)
    assert (client.fetch(), beta.state(msg_id, "worker")) == ([], "unconfirmed(not-observed)")
    assert beta.injected == []


def test_hook_receives_messages_in_queue_order(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    low, _ = send_task(alpha, beta, priority=1, wants_reply=False)
    high, _ = send_task(alpha, beta, priority=9, sender="lead", wants_reply=False)
    behind, _ = send_task(alpha, beta, priority=9)
    assert client.fetch() == [high, low, behind]


def test_hook_receives_only_matching_when_values(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    idle, _ = send_task(alpha, beta)
    turn, _ = send_task(alpha, beta, when="turn")
    assert client.fetch(whens=frozenset({"turn", "now"})) == [turn]
    assert client.fetch() == [idle]


def test_hook_respects_size_limit(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    ids = [send_task(alpha, beta, body=str(n).encode() * 3_000, wants_reply=False)[0] for n in range(4)]
    assert client.fetch(max_chars=9_000) == ids[:2]
    assert client.fetch(max_chars=100) == ids[2:3], "the first message is exempt from the size limit"


def test_hook_respects_count_limit(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    ids = [send_task(alpha, beta, wants_reply=False)[0] for _ in range(3)]
    assert (client.fetch(max_messages=2), client.fetch(max_messages=2)) == (ids[:2], ids[2:])


# --- confirmation ----- -------------------------------------------------------------------------


def test_observed_message_becomes_injected_and_receipt_is_sent(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    assert summarise(client.confirm(msg_id)) == ["record injected owed", "publish INJECTED alpha"]
    world.settle()
    assert (alpha.sent_state(msg_id), beta.row(msg_id, "worker").via) == ("injected", "hook")


def test_one_observation_confirms_whole_batch(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    ids = [send_task(alpha, beta, wants_reply=False)[0] for _ in range(2)]
    client.fetch()
    client.confirm()
    assert [beta.state(msg_id, "worker") for msg_id in ids] == ["injected", "injected"]


def test_unobserved_message_is_unconfirmed_after_ten_seconds(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    beta.wait(9.9)
    assert beta.state(msg_id, "worker") == "injecting"
    beta.wait(0.2)
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(not-observed)"


@pytest.mark.parametrize("how", ["its nonce", "an answer"])
def test_late_confirmation_sends_updated_receipt(fleet: Fleet, how: str) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    beta.wait(30)
    world.settle()
    if how == "an answer":
        beta.reply(msg_id, "worker")
    else:
        client.confirm(msg_id)
    world.settle()
    assert (alpha.sent_state(msg_id), beta.row(msg_id, "worker").via) == ("injected", "hook")
    assert summarise(client.confirm(msg_id)) == []


def test_reply_confirms_delivery_and_marks_message_answered(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    reply = beta.reply(msg_id, "worker")
    world.settle()
    assert (beta.state(msg_id, "worker"), beta.row(msg_id, "worker").answer) == ("injected", "answered")
    beta.run(ev.TurnEnded(beta.gid("worker"), b"bye", "done", (beta.new_id(),)))
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).answered_by) == ("injected", reply)


def test_unobserved_mid_turn_hook_delivery_has_reason_mid_turn(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    msg_id, _ = send_task(alpha, beta, when="now")
    client.fetch(whens=frozenset({"now"}))
    beta.wait(11)
    assert beta.state(msg_id, "worker") == "unconfirmed(mid-turn)"


def test_crash_leaves_message_unconfirmed(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    beta.start()
    assert beta.state(msg_id, "worker") == "unconfirmed(crashed)"
    assert client.fetch() == []


def test_call_aborted_after_its_result_leaves_message_unconfirmed(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    call = client.hook()
    client.end_call(call, "h")
    assert beta.state(msg_id, "worker") == "unconfirmed(not-observed)"
    beta.run(ev.TurnEnded(beta.gid("worker"), None, "done"))
    assert beta.state(msg_id, "worker") == "unconfirmed(not-observed)", "the end of the turn must not confirm it"


def test_normal_hook_exit_is_not_an_abort(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    client.end_call(None, "h", gone=True)
    assert beta.state(msg_id, "worker") == "injecting"


def test_nonce_confirms_typed_message_late(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker", "unconfirmed")
    world.settle()
    client.confirm(msg_id)
    world.settle()
    assert (alpha.sent_state(msg_id), beta.row(msg_id, "worker").via) == ("injected", "tmux")


def test_unobserved_mid_turn_injection_has_reason_mid_turn(fleet: Fleet) -> None:
    _, alpha, beta, _ = fleet
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    msg_id, _ = send_task(alpha, beta, when="now")
    beta.ready(msg_id, "worker")
    beta.finish_write(msg_id, "worker", "unconfirmed")
    assert beta.state(msg_id, "worker") == "unconfirmed(mid-turn)"


# --- pending calls - ----------------------------------------------------------------------------


def test_pending_call_takes_precedence_over_transport(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    call = client.rewake()
    msg_id, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "record injecting", "ack", "resolve offered 1"]
    assert client.received(call) == [msg_id]


def test_wake_up_call_waits_until_agent_is_idle(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    call = client.rewake()
    msg_id, _ = send_task(alpha, beta)
    beta.run(ev.AgentNotReady(beta.gid("worker"), msg_id, "it works", "working"))
    assert client.received(call) is None
    beta.run(ev.AgentSeen(beta.gid("worker"), "idle"))
    assert client.received(call) == [msg_id]


def test_transport_waits_for_confirmation_after_wake_up(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    client.rewake()
    first, _ = send_task(alpha, beta)
    second, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack"]
    assert summarise(client.confirm(first)) == ["record injected owed", "reserve", "publish INJECTED alpha"]
    assert beta.state(second, "worker") == "waiting"


def test_cancelled_call_receives_no_message(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    client.end_call(client.rewake(), "r")
    client.rewake()
    client.end_call(None, "r", gone=True)
    _, actions = send_task(alpha, beta)
    assert summarise(actions) == ["commit waiting", "ack", "reserve"]


# --- polls --------------------------------------------------------------------------------------


def test_polled_message_is_confirmed_by_client(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    call = client.poll()
    assert client.received(call) == [msg_id]
    offered = beta.results[call]
    assert isinstance(offered, Offered)
    beta.wait(60)
    beta.confirm(offered.cursor, "p")
    assert (beta.state(msg_id, "worker"), beta.row(msg_id, "worker").via) == ("injected", "poll")


def test_late_poll_confirmation_is_accepted(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    offered = beta.results[client.poll()]
    assert isinstance(offered, Offered)
    beta.wait(600)
    world.settle()
    assert alpha.sent_state(msg_id) == "unconfirmed(not-observed)"
    beta.confirm(offered.cursor, "p")
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


@pytest.mark.parametrize(("how", "state"), [("done", "injected"), ("interrupt", "injecting")])
def test_normal_end_of_turn_confirms_polled_messages(fleet: Fleet, how: str, state: str) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.poll()
    beta.run(ev.TurnEnded(beta.gid("worker"), None, how))
    assert beta.state(msg_id, "worker") == state


def test_polled_message_gets_automatic_reply_in_a_turn_of_its_own_host(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    beta.inject(send_task(alpha, beta)[0], "worker")
    msg_id, _ = send_task(alpha, beta, sender="lead")
    client.poll()
    beta.run(ReplyReminderRequested(beta.call(), beta.gid("worker")))
    beta.run(ev.TurnEnded(beta.gid("worker"), b"all is well", "done", (beta.new_id(), beta.new_id())))
    world.settle()
    assert (alpha.sent_state(msg_id), alpha.sent(msg_id).answer) == ("injected", "auto")


def test_disconnect_after_poll_leaves_message_unconfirmed(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.poll()
    client.end_call(None, gone=True)
    assert beta.state(msg_id, "worker") == "unconfirmed(not-observed)"
    assert client.received(client.poll("again")) == []


def test_blocking_poll_receives_message_while_agent_is_working(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    beta.run(ev.AgentSeen(beta.gid("worker"), "working"))
    call = client.poll(wait=True)
    msg_id, _ = send_task(alpha, beta)
    assert client.received(call) == [msg_id]


# --- rules for all delivery paths --------------------------------------------------------------


def test_poll_does_not_overtake_injection_from_same_sender(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    first, _ = send_task(alpha, beta)
    beta.run(ev.AgentReserved(beta.gid("worker"), first))
    second, _ = send_task(alpha, beta)
    other, _ = send_task(alpha, beta, sender="lead")
    assert client.received(client.poll()) == [other]
    beta.run(ev.Injected(gid=beta.gid("worker"), msg_id=first, outcome="submitted", via="tmux", detail=""))
    assert client.received(client.poll("q")) == [second]


def test_no_hook_delivery_while_store_is_failing(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    beta.store_broken = True
    call = client.hook()
    assert isinstance(beta.results[call], do.Fail)
    assert beta.state(msg_id, "worker") == "waiting"
    assert client.fetch() == []
    beta.store_broken = False
    beta.run(ev.StoreRecovered())
    assert client.fetch() == [msg_id]
    client.confirm(msg_id)
    assert beta.state(msg_id, "worker") == "injected"


def test_no_hook_delivery_while_clock_is_behind(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    world.clock.shift_wall(-120)
    assert client.fetch() == []
    world.clock.shift_wall(120)
    assert client.fetch() == [msg_id]


def test_drift_is_checked_before_hook_delivery() -> None:
    world, alpha, beta = pair_with_worktrees()
    client = HookClient(beta)
    msg_id = alpha.send("worker@beta", worktree=SNAPSHOT)
    world.settle()
    call = client.hook()
    assert (client.received(call), summarise(client.last)) == (None, ["checkdrift"])
    beta.finish_drift_check(STALE)
    assert (client.received(call), beta.row(msg_id, "worker").stale) == ([msg_id], NOTE)


def test_on_stale_drop_applies_to_hook_delivery() -> None:
    world, alpha, beta = pair_with_worktrees()
    client = HookClient(beta)
    msg_id = alpha.send("worker@beta", worktree=SNAPSHOT, on_stale="drop")
    world.settle()
    call = client.hook()
    beta.finish_drift_check(STALE)
    world.settle()
    assert (client.received(call), alpha.sent_state(msg_id)) == ([], "failed(stale-dropped)")


def test_no_hook_delivery_while_paused(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    set_paused(beta, beta.gid("worker"))
    msg_id, _ = send_task(alpha, beta)
    call = client.rewake()
    assert (client.fetch(), client.received(call)) == ([], None)
    set_paused(beta, beta.gid("worker"), on=False)
    assert client.received(call) == [msg_id]


def test_message_held_as_loop_is_not_returned_to_hook(fleet: Fleet) -> None:
    _, alpha, beta, client = fleet
    for _ in range(2):
        send_task(alpha, beta, body=b"thanks", sender="lead")
        client.fetch()
    again, _ = send_task(alpha, beta, body=b"thanks", sender="lead")
    assert (client.fetch(), beta.row(again, "worker").held) == ([], "loop")


def test_claim_is_acquired_only_at_hook_delivery(fleet: Fleet) -> None:
    _, _, beta, client = fleet
    small = beta.send("worker", claim="issue-1")
    other = beta.send("worker", claim="issue-2")
    assert not beta.claims
    assert client.fetch(max_messages=1) == [small]
    assert list(beta.claims) == ["issue-1"]
    assert client.fetch() == [other]


def test_expired_message_is_not_returned_to_hook(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta, expires_in_ms=1_000)
    world.clock.advance(2)
    assert (client.fetch(), beta.state(msg_id, "worker")) == ([], "expired")


def test_message_returned_to_hook_cannot_be_recalled(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    alpha.cancel(msg_id)
    world.settle()
    assert beta.state(msg_id, "worker") == "injecting"
    client.confirm(msg_id)
    world.settle()
    assert alpha.sent_state(msg_id) == "injected"


def test_stopping_agent_leaves_in_flight_message_unconfirmed(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    msg_id, _ = send_task(alpha, beta)
    client.fetch()
    waiting = client.rewake()
    stop(beta, beta.gid("worker"))
    world.settle()
    assert (alpha.sent_state(msg_id), client.received(waiting)) == ("unconfirmed(not-observed)", [])
    assert beta.gid("worker") not in beta.entities


def test_pull_client_receives_nothing_through_hook(fleet: Fleet) -> None:
    world, alpha, beta, _ = fleet
    msg_id = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert (HookClient(alpha, "lead").fetch(), alpha.state(msg_id, "lead")) == ([], "waiting")


def test_question_is_offered_to_push_agents_poll(fleet: Fleet) -> None:
    world, alpha, beta, client = fleet
    call = client.poll(wait=True)
    msg_id = send_question(alpha, "worker@beta", "lead")
    world.settle()
    assert (client.received(call), beta.state(msg_id, "worker")) == ([msg_id], "offered")


def test_hook_takes_one_task_at_a_time_except_for_urgent_ones(fleet):
    _, alpha, beta, client = fleet
    first, second, urgent = (send_task(alpha, beta, when=when)[0] for when in ("idle", "idle", "now"))
    assert (client.fetch(), client.fetch()) == ([first, urgent], [second])
