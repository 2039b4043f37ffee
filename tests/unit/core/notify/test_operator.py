"""Operator notifications, unreported send failures and operator activity."""

from fleettrio.config.settings import NotifySection
from fleettrio.core.model import events as ev
from fleettrio.core.model.requests import AttachRequested, DetachRequested
from fleettrio.core.notify.failures import FailuresReported
from fleettrio.core.notify.operator import OperatorActed
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, World, agent, pair


def notifying_pair() -> tuple[World, Host, Host]:
    """Return `pair()` with the default notification kinds, which is all of them."""
    world, alpha, beta = pair(notify_on=NotifySection().on)
    for host in (alpha, beta):
        host.notified.clear()
    return world, alpha, beta


def pop_alerts(host: Host) -> list[tuple[str, str]]:
    """Remove and return the host's notifications as `(kind, text)`."""
    alerts = [(alert.what, alert.text) for alert in host.notified]
    host.notified.clear()
    return alerts


def kinds(host: Host) -> list[str]:
    return [what for what, _ in pop_alerts(host)]


def assert_alert(host: Host, kind: str, *parts: str) -> None:
    """Check that there is exactly one new notification, of this kind and containing all `parts`."""
    ((actual, text),) = pop_alerts(host)
    assert actual == kind
    assert [part for part in parts if part not in text] == []


def observe(host: Host, name: str, status: str) -> None:
    host.run(ev.AgentSeen(host.gid(name), status, observed=True))


def test_blocked_agent_notifies_at_most_once_in_ten_minutes() -> None:
    _, _, beta = notifying_pair()
    observe(beta, "worker", "blocked")
    assert_alert(beta, "blocked", "worker")
    for _ in range(3):
        observe(beta, "worker", "working")
        beta.wait(60)
        observe(beta, "worker", "blocked")
    assert "blocked" not in kinds(beta)
    observe(beta, "worker", "idle")
    beta.wait(600)
    observe(beta, "worker", "blocked")
    assert "blocked" in kinds(beta)


def test_rate_limit_is_per_agent() -> None:
    _, _, beta = notifying_pair()
    beta.run(AttachRequested(beta.call(), agent("other", "beta")))
    observe(beta, "worker", "blocked")
    observe(beta, "other", "blocked")
    assert kinds(beta) == ["blocked", "blocked"]


def test_only_configured_kinds_notify() -> None:
    world, alpha, beta = pair(notify_on=("reply",))
    observe(beta, "worker", "blocked")
    beta.send("human@alpha", sender="worker")
    world.settle()
    assert (kinds(beta), kinds(alpha)) == ([], ["reply"])


def test_agent_blocked_before_restart_does_not_notify_again() -> None:
    _, _, beta = notifying_pair()
    observe(beta, "worker", "blocked")
    beta.notified.clear()
    beta.start()
    observe(beta, "worker", "blocked")
    assert pop_alerts(beta) == []


def test_reply_notification_includes_show_command() -> None:
    world, alpha, beta = notifying_pair()
    task = alpha.send("worker@beta")
    world.settle()
    beta.inject(task, "worker")
    answer = beta.reply(task, "worker")
    world.settle()
    assert_alert(alpha, "reply", "worker@beta", f"fleettrio show {answer[-8:]}")


def test_message_delivered_to_waiting_call_does_not_notify() -> None:
    world, alpha, beta = notifying_pair()
    task = alpha.send("worker@beta")
    world.settle()
    beta.inject(task, "worker")
    alpha.await_answer(task)
    beta.reply(task, "worker")
    world.settle()
    alpha.pull("human", wait=True)
    beta.send("human@alpha", sender="worker")
    world.settle()
    assert pop_alerts(alpha) == []


def test_message_from_local_agent_notifies() -> None:
    _, _, beta = notifying_pair()
    short = beta.send("human", sender="worker")[-8:]
    assert_alert(beta, "reply", "worker@beta", f"fleettrio show {short}")


def test_message_for_agent_does_not_notify() -> None:
    world, alpha, beta = notifying_pair()
    beta.send("lead@alpha", sender="worker")
    world.settle()
    assert pop_alerts(alpha) == []


def test_failure_notifies_unless_returned_by_a_call() -> None:
    world, alpha, beta = notifying_pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    assert_alert(alpha, "failed", task[-8:], "lead@alpha", "worker@beta", "recipient-gone")
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.send("human@beta", sender="lead")  # the call itself returns the failure
    assert pop_alerts(alpha) == []


def test_loop_notifies_once() -> None:
    world, alpha, beta = notifying_pair()
    for _ in range(30):
        world.clock.advance(2)  # stay below the rate limit
        msg = alpha.send("worker@beta", sender="lead")
        world.settle()
        if beta.row(msg, "worker").held:
            break
        beta.inject(msg, "worker")
        observe(beta, "worker", "idle")
        beta.send("lead@alpha", sender="worker")
        world.settle()
        alpha.drain("lead")
    alerts = [text for what, text in pop_alerts(beta) if what == "loop"] + [
        t for w, t in pop_alerts(alpha) if w == "loop"
    ]
    assert len(alerts) == 1
    assert "lead@alpha" in alerts[0]
    assert "worker@beta" in alerts[0]
    assert "resume" in alerts[0]


def test_three_missed_heartbeats_notify_and_return_is_journalled() -> None:
    _, alpha, beta = notifying_pair()
    alpha.wait(10)
    assert pop_alerts(alpha) == []
    alpha.wait(6)
    assert_alert(alpha, "host", "beta")
    beta.open()
    heartbeats = [publish for publish in beta.pop_publishes() if publish.envelope.kind == "PRESENCE"]
    for publish in heartbeats:
        alpha.receive(beta.signed(publish))
    entries = [(note.peer, note.reason) for note in alpha.journal if note.what == "host"]
    assert entries == [("beta", "silent"), ("beta", "back")]


def test_leaving_host_notifies_immediately_and_only_once() -> None:
    world, alpha, beta = notifying_pair()
    beta.run(ev.Leaving())
    world.settle()
    assert_alert(alpha, "host", "beta")
    assert [(note.peer, note.reason) for note in alpha.journal if note.what == "host"] == [("beta", "left")]
    alpha.wait(700)
    assert [text for _, text in pop_alerts(alpha) if "beta" in text] == []


def test_broker_outage_is_reported_instead_of_individual_hosts() -> None:
    _, alpha, _ = notifying_pair()
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.wait(60)
    assert_alert(alpha, "host", "link lost")
    assert [note for note in alpha.journal if note.what == "host"] == []


# --- unreported failures


def unreported(host: Host, name: str) -> list[str]:
    return [row.msg_id for row in host.gateway.unreported_failures(host.gid(name))]


def send_then_fail(world: World, alpha: Host, beta: Host) -> MsgId:
    """Send a message from lead@alpha that fails after its call has returned."""
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.run(DetachRequested(beta.call(), beta.gid("worker"), forget=True))
    world.settle()
    return task


def test_failure_is_kept_until_reported_to_sender() -> None:
    world, alpha, beta = pair()
    task = send_then_fail(world, alpha, beta)
    assert unreported(alpha, "lead") == [task]
    assert unreported(alpha, "human") == []
    alpha.run(FailuresReported(alpha.gid("lead")))
    assert unreported(alpha, "lead") == []


def test_failure_is_reported_once_across_restarts() -> None:
    world, alpha, beta = pair()
    task = send_then_fail(world, alpha, beta)
    alpha.start()
    assert unreported(alpha, "lead") == [task]
    alpha.run(FailuresReported(alpha.gid("lead")))
    alpha.start()
    assert unreported(alpha, "lead") == []


def test_failure_returned_by_send_call_stays_reported_after_restart() -> None:
    _, alpha, _ = pair()
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.send("worker@beta", sender="lead")
    assert unreported(alpha, "lead") == []
    alpha.start()
    assert unreported(alpha, "lead") == []


def test_failure_returned_by_later_call_counts_as_reported() -> None:
    world, alpha, beta = pair()
    task = send_then_fail(world, alpha, beta)
    alpha.await_answer(task, "lead", until="delivered")
    assert unreported(alpha, "lead") == []
    alpha.start()
    assert unreported(alpha, "lead") == []


def test_failures_reported_out_of_order_stay_reported_after_restart() -> None:
    world, alpha, beta = pair()
    earlier = send_then_fail(world, alpha, beta)
    alpha.run(ev.SessionClosed(1, "link lost"))
    alpha.wait(1)
    alpha.send("human@beta", sender="lead")  # the call itself returns the failure
    assert unreported(alpha, "lead") == [earlier]
    alpha.run(FailuresReported(alpha.gid("lead")))
    alpha.start()
    assert unreported(alpha, "lead") == []


def test_failure_disproved_by_reply_is_not_reported() -> None:
    world, alpha, beta = pair()
    task = send_then_fail(world, alpha, beta)
    beta.run(AttachRequested(beta.call(), agent("worker", "beta")))
    row = alpha.sent(task)
    alpha.gateway.outbox.answered(row, task, alpha.clock.now)
    assert unreported(alpha, "lead") == []


# --- operator activity


def test_operator_activity_survives_restart() -> None:
    _, alpha, _ = pair()
    alpha.run(OperatorActed())
    at = alpha.gateway.operator_seen_at
    alpha.wait(3_600)
    alpha.start()
    assert alpha.gateway.operator_seen_at == at
    alpha.run(OperatorActed())
    assert alpha.gateway.operator_seen_at == alpha.clock.wall
