"""Paused messages are accepted and stored, but not delivered until an operator resumes them."""

import msgspec
import pytest

from fleettrio.core.control.pause import NOTHING_TO_RESUME
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.envelopes import control
from fleettrio.core.model.requests import AttachRequested
from fleettrio.core.model.rows import SentState
from fleettrio.daemon.views.status_text import sent_status_text
from fleettrio.ids import TraceId
from fleettrio.wire.bodies import PauseBody
from fleettrio.wire.envelope import Kind
from tests.support.core.asks import send_question, start_listening
from tests.support.core.builders import TRACE, Clock, Host, World, agent, fleet_of, pair, summarise
from tests.support.core.loops import agent_pair, deliver, ping_pong
from tests.support.core.pauses import set_paused


def test_paused_message_is_queued_and_delivered_on_resume() -> None:
    world, alpha, beta = pair()
    set_paused(beta, beta.gid("worker"))
    msg_id = alpha.send("worker@beta")
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"
    assert not beta.deliveries
    set_paused(beta, beta.gid("worker"), on=False)
    assert deliver(world, beta, msg_id, "worker")
    assert alpha.sent_state(msg_id) == "injected"


@pytest.mark.parametrize("what", ["agent", "sender", "here", "there", "trace", "all"])
def test_each_target_type_holds_only_matching_messages(what: str) -> None:
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("other", "beta")))
    target = {
        "agent": beta.gid("worker"),
        "sender": alpha.gid("human"),
        "here": "beta",
        "there": "alpha",
        "trace": TRACE,
        "all": "all",
    }[what]
    set_paused(beta, target)
    msg_id = alpha.send("worker@beta")
    world.settle()
    assert not beta.deliveries
    from_worker = beta.send("other", sender="worker", trace_id=TraceId("9" * 32))
    if what in ("agent", "here", "all"):  # messages from a paused agent are held too
        assert not beta.deliveries
    else:
        assert deliver(world, beta, from_worker, "other")
    set_paused(beta, target, on=False)
    assert deliver(world, beta, msg_id, "worker")


def test_pause_stops_reserved_delivery_but_not_write_in_progress() -> None:
    world, alpha, beta = pair()
    first, second = alpha.send("worker@beta"), alpha.send("worker@beta")
    world.settle()
    beta.ready(first, "worker")
    set_paused(beta, beta.gid("worker"))
    beta.finish_write(first, "worker")
    assert beta.state(first, "worker") == "injected"
    assert beta.state(second, "worker") == "waiting"
    set_paused(beta, beta.gid("worker"), on=False)
    set_paused(beta, beta.gid("worker"))
    beta.ready(second, "worker")
    assert beta.state(second, "worker") == "waiting"


def test_pause_survives_restart() -> None:
    world, alpha, beta = pair()
    set_paused(beta, "all")
    beta.start()
    beta.open()
    msg_id = alpha.send("worker@beta")
    world.settle()
    assert not beta.deliveries
    set_paused(beta, "all", on=False)
    assert deliver(world, beta, msg_id, "worker")
    beta.start()
    assert not list(beta.gateway.pauses)


def test_paused_message_can_expire_or_be_recalled() -> None:
    world, alpha, beta = pair()
    set_paused(beta, beta.gid("worker"))
    first = alpha.send("worker@beta", expires_in_ms=60_000)
    second = alpha.send("worker@beta")
    world.settle()
    alpha.cancel(second)
    world.settle()
    assert alpha.sent_state(second) == "recalled"
    beta.wait(61)
    world.settle()
    assert alpha.sent_state(first) == "expired"


def test_waiting_calls_receive_messages_only_after_resume() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    assert deliver(world, beta, task, "worker")
    set_paused(alpha, alpha.gid("lead"))
    waiting = alpha.await_answer(task, "lead")
    answer = beta.reply(task, "worker")
    other = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert alpha.pull("lead", wait=True) is None
    assert waiting not in alpha.results
    set_paused(alpha, alpha.gid("lead"), on=False)
    assert [alpha.state(m, "lead") for m in (answer, other)] == ["offered", "offered"]
    assert waiting in alpha.results


def test_remote_pause_with_grant_succeeds() -> None:
    world, alpha, beta = pair(reporters=["alpha"])
    msg_id, _ = set_paused(alpha, beta.gid("worker"), at="beta")
    world.settle()
    assert alpha.sent_state(msg_id) == "done"
    assert [pause.by for pause in beta.gateway.pauses] == ["human@alpha"]
    msg_id, _ = set_paused(alpha, beta.gid("worker"), at="beta", on=False)
    world.settle()
    assert (alpha.sent_state(msg_id), list(beta.gateway.pauses)) == ("done", [])


def test_remote_pause_without_grant_is_refused() -> None:
    world, alpha, beta = pair()
    msg_id, _ = set_paused(alpha, "all", at="beta")
    world.settle()
    assert alpha.sent_state(msg_id) == "failed(refused: not-authorised at beta)"
    assert alpha.gateway.roster.peers[beta.name].refuses_us == ""  # a missing grant does not imply distrust
    assert not list(beta.gateway.pauses)


def test_pause_is_published_for_offline_host() -> None:
    _, alpha, _ = pair(reporters=["alpha"])
    alpha.wait(60)
    _, actions = set_paused(alpha, "all", at="beta")
    assert any(isinstance(action, do.Publish) for action in actions)


def test_agent_can_pause_agent_but_cannot_pause_all_or_resume() -> None:
    _, alpha, _ = pair()
    assert "fail 3 not-a-person" in summarise(set_paused(alpha, "all", sender="lead")[1])
    set_paused(alpha, alpha.gid("lead"), sender="lead")
    assert [pause.target for pause in alpha.gateway.pauses] == [alpha.gid("lead")]
    assert "fail 3 not-a-person" in summarise(set_paused(alpha, alpha.gid("lead"), on=False, sender="lead")[1])
    assert list(alpha.gateway.pauses)


@pytest.mark.parametrize("target", ["", "#", "A B", "x" * 128])
def test_invalid_target_is_refused(target: str) -> None:
    _, alpha, beta = pair(reporters=["alpha"])
    envelope = control(alpha.gateway.settings.me, Kind.PAUSE, beta.name, trace_id=TRACE, now=alpha.clock.now)
    envelope = msgspec.structs.replace(envelope, msg_id=alpha.new_id())
    actions = beta.receive(alpha.sign(envelope, PauseBody(target=target, on=True).to_bytes()))
    assert "reject" in summarise(actions)
    assert not list(beta.gateway.pauses)


def test_resuming_trace_releases_loop_and_resets_depth() -> None:
    world, alpha, beta = agent_pair()
    _, held = ping_pong(world, alpha, beta)
    for host in (alpha, beta):
        set_paused(host, beta.row(held, "two").trace_id, on=False)
    assert (beta.row(held, "two").held, beta.row(held, "two").depth) == ("", 0)
    assert deliver(world, beta, held, "two")
    assert beta.gateway.components.depths.next_hop(beta.gid("two")).depth == 1
    assert ping_pong(world, alpha, beta)[0] == 50


def test_active_pauses_are_limited_to_256() -> None:
    _, alpha, _ = pair()
    for number in range(256):
        set_paused(alpha, f"{number:032x}")
    assert "fail 3 too-many" in summarise(set_paused(alpha, "f" * 32)[1])
    assert "resolve done" in summarise(set_paused(alpha, "all", on=False)[1])
    assert not list(alpha.gateway.pauses)


def test_sender_of_queued_message_is_notified_of_loop_hold_and_release() -> None:
    world, alpha, beta = pair()
    first = beta.send("lead@alpha", sender="worker", body=b"same")
    world.settle()
    assert beta.sent_state(first) == "held"
    for _ in range(2):
        again = beta.send("lead@alpha", sender="worker", body=b"same", trace_id=beta.sent(first).trace_id)
    world.settle()
    assert [beta.sent_state(msg_id) for msg_id in (first, again)] == ["held(loop)", "held(loop)"]
    set_paused(alpha, "all", on=False)
    world.settle()
    assert [beta.sent_state(msg_id) for msg_id in (first, again)] == ["held", "held"]
    assert beta.sent(first).detail == ""


@pytest.mark.parametrize("target", ["all", "worker"])
def test_resume_reports_released_count_or_that_nothing_was_paused(target: str) -> None:
    world, _, beta = pair()
    for is_paused in (True, False):
        what = beta.gid("worker") if target == "worker" else target
        if is_paused:
            set_paused(beta, what)
        msg_id, _ = set_paused(beta, what, on=False)
        world.settle()
        detail = beta.sent(msg_id).detail
        assert ("0" in detail.split()) if is_paused else (detail == NOTHING_TO_RESUME)


def test_question_to_paused_agent_fails_immediately() -> None:
    world, alpha, beta = pair()
    start_listening(alpha)
    set_paused(alpha, alpha.gid("lead"))
    question = send_question(beta)
    world.settle()
    assert beta.sent_state(question) == "failed(no-waiter)"
    assert alpha.row(question, "lead").detail == "paused"
    set_paused(alpha, alpha.gid("lead"), on=False)
    again = send_question(beta)
    world.settle()
    assert beta.sent_state(again) == "held"


def set_clock_behind(world: World, host: Host, seconds: float) -> None:
    """Give `host` its own clock, `seconds` behind that of the other hosts."""
    behind = Clock()
    behind.wall, behind.mono = world.clock.wall - round(seconds * 1000), world.clock.mono
    host.clock = behind


@pytest.mark.parametrize("grants", [["pause"], ["send"]])
def test_host_with_slow_clock_gets_pause_receipt(grants: list[str]) -> None:
    world, alpha, beta = pair()
    beta.trust(fleet_of(("alpha", "beta"), grants={"alpha": grants}))
    set_clock_behind(world, alpha, 120)
    msg_id, _ = set_paused(alpha, beta.gid("worker"), at="beta")
    world.settle()
    assert alpha.sent_state(msg_id) == ("done" if grants == ["pause"] else "failed(refused: not-authorised at beta)")


def test_status_text_reports_clock_skew_of_unresponsive_host() -> None:
    world, alpha, beta = pair()
    set_clock_behind(world, alpha, 120)
    beta.run(ev.HeartbeatDue())
    world.settle()
    alpha.clock.advance(300)
    msg_id = alpha.send("worker@beta")
    world.settle()
    sent = msgspec.structs.replace(alpha.sent(msg_id), state=SentState.CONFIRMED)
    assert "120 s" in sent_status_text(sent, "worker@beta", alpha.gateway, alpha.clock.now.wall)


@pytest.mark.parametrize(
    ("what", "host_is_paused", "agent_is_paused"),
    [("agent", False, True), ("beta", True, True), ("all", True, True), ("alpha", False, False), (TRACE, False, False)],
)
def test_peers_learn_at_once_of_the_pauses_of_a_hosts_own_agents(what, host_is_paused, agent_is_paused) -> None:
    world, alpha, beta = pair()
    gid = beta.gid("worker")

    def seen() -> list[bool]:
        beta.expire()
        world.settle()
        return [alpha.gateway.pauses.on_peer("beta", target) is not None for target in ("", gid)]

    target = gid if what == "agent" else what
    set_paused(beta, target)
    assert seen() == [host_is_paused, agent_is_paused]
    set_paused(beta, target, on=False)
    assert seen() == [False, False]


def test_heartbeat_that_announces_a_pause_does_not_wait_for_its_commit() -> None:
    """A later heartbeat could overtake it, and peers would then refuse it as stale."""
    _, _, beta = pair()

    def heartbeats(actions) -> int:
        return sum(isinstance(each, do.Publish) and each.envelope.to.endswith("._gateway") for each in actions)

    beta.pop_publishes()
    set_paused(beta, "all")
    assert heartbeats(beta.pop_publishes()) == 0
    assert heartbeats(beta.expire()) == 1
