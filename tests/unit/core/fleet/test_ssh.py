"""Messages outlast an outage of an ssh link, fail-fast requests name it, and the operator hears of it once."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.errors import NO_BROKER
from fleettrio.states import LINK_NEEDS_OPERATOR, link_advice, link_text
from tests.support.core import spawning
from tests.support.core.builders import fleet_of, pair
from tests.support.core.ssh import LINK_DOWN, linked, reconnect, set_link
from tests.support.core.turns import start_task

HOUR_S, DAY_MS = 3_600, 86_400_000
WEEKEND_S = 64 * HOUR_S


def result(host):
    return host.results[max(host.results)]


def lifetime_ms(host, msg_id):
    (row,) = (row for row in host.gateway.outbox.rows.values() if row.msg_id == msg_id)
    return row.expires_at - row.ts


def sleep(world, seconds):
    world.clock.advance(seconds)
    for host in world.hosts:
        host.expire()


# --- sending


@pytest.mark.parametrize("restarts", [False, True])
def test_member_queues_by_default_and_delivers_after_a_weekend(restarts):
    world, alpha, beta = linked()
    beta.start() if restarts else beta.run(LINK_DOWN)
    msg_id = beta.send("lead@alpha")
    assert [row.state for row in result(beta).rows] == ["queued"]
    sleep(world, WEEKEND_S)
    beta.start()
    reconnect(world)
    assert alpha.drain("lead") == [msg_id]


@pytest.mark.parametrize("options", [{}, {"any": True}])
def test_task_for_a_push_agent_outlasts_a_weekend(options):
    world, alpha, beta = linked()
    alpha.start()  # it knows from its store that beta is behind a link
    msg_id = alpha.send("worker@beta", **options)
    assert alpha.sent_state(msg_id) == "queued"
    sleep(world, WEEKEND_S)
    reconnect(world)
    alpha.wait(2)
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def test_reply_written_at_night_arrives_after_a_weekend():
    world, alpha, beta = linked()
    task = start_task(world, alpha, beta)
    beta.run(LINK_DOWN)
    reply = beta.reply(task, "worker")
    sleep(world, WEEKEND_S)
    reconnect(world)
    assert alpha.sent(task).answered_by == reply


def test_prompt_of_a_spawn_has_the_long_lifetime():
    _, alpha, _ = linked(profiles=spawning.PROFILES)
    spawning.spawn(alpha, brief=b"work")
    (prompt,) = (row for row in alpha.outbox.values() if row.kind == "SEND")
    assert prompt.expires_at - prompt.ts == 14 * DAY_MS


def test_the_senders_choices_are_kept():
    _, alpha, beta = linked()
    assert lifetime_ms(alpha, alpha.send("worker@beta", expires_in_ms=5_000)) == 5_000
    assert lifetime_ms(alpha, alpha.send("worker@beta", when="now")) == 600_000
    beta.run(LINK_DOWN)
    assert beta.sent_state(beta.send("lead@alpha", queue=False)) == "failed(broker-unreachable)"


def test_messages_that_cross_no_link_keep_their_defaults():
    _, alpha, beta, _ = linked("alpha", "gamma")
    assert lifetime_ms(beta, beta.send("worker")) == DAY_MS // 3
    alpha.run(ev.SessionClosed(1, "lost"))
    assert alpha.sent_state(alpha.send("human@gamma")) == "failed(broker-unreachable)"
    _, alpha, _ = pair()
    assert lifetime_ms(alpha, alpha.send("worker@beta")) == DAY_MS // 3


# --- fail-fast requests


def fail_fast(host, to):
    host.send(f"human@{to}", live=True)
    live = result(host)
    spawning.spawn(host, to)
    assert (live.code, result(host).code) == (NO_BROKER, NO_BROKER)
    assert live.message == result(host).message
    return result(host)


@pytest.mark.parametrize("state", ["retrying", "needs-login", "host-key", "broken", "off"])
@pytest.mark.parametrize("opener", ["alpha", "beta"])
def test_opener_fails_at_once_with_the_state_of_its_link(opener, state):
    _, alpha, beta = linked(opener, profiles=spawning.PROFILES)
    host, other = (alpha, "beta") if opener == "alpha" else (beta, "alpha")
    set_link(host, state)
    beta.run(LINK_DOWN)
    failure = fail_fast(host, other)
    assert link_text(other, state) in failure.message
    assert failure.hint == link_advice(f"me@{other}", state)


@pytest.mark.parametrize("opener", ["alpha", "beta"])
def test_other_end_names_the_opener(opener):
    world, alpha, beta = linked(opener, profiles=spawning.PROFILES)
    beta.start()
    beta.run(LINK_DOWN)
    sleep(world, 20)
    assert opener in fail_fast(beta if opener == "alpha" else alpha, opener).hint


def test_link_that_is_off_does_not_hide_a_host_with_another_route():
    world, alpha, beta = linked()
    set_link(alpha, "off")
    reconnect(world)
    msg_id = alpha.send("worker@beta", live=True)
    world.settle()
    assert beta.state(msg_id, "worker") == "waiting"


def test_revoked_host_does_not_blame_a_link_for_the_silence_of_others():
    world, *_, gamma = linked("alpha", "gamma")
    world.clock.advance(HOUR_S)
    wall = world.clock.now.wall
    assert gamma.gateway.ssh.outage("beta", wall)
    gamma.trust(fleet_of(("alpha", "beta", "gamma"), revoked=["gamma"], rev=2))
    assert gamma.gateway.ssh.outage("beta", wall) is None


def test_revocation_is_named_before_the_link():
    _, alpha, _ = linked()
    set_link(alpha, "retrying")
    alpha.trust(fleet_of(("alpha", "beta"), revoked=["beta"], rev=2))
    spawning.stop(alpha, spawning.spawned(alpha))
    assert result(alpha).reason == "host-revoked"


@pytest.mark.parametrize(("cause", "shown"), [("", "ssh-silent"), ("login-refused", "login-refused")])
def test_other_failures_are_not_taken_for_a_link_that_is_down(cause, shown):
    _, _, beta = linked()
    beta.run(ev.SessionClosed(1, "reset", cause))
    assert beta.gateway.link.close_cause == shown


# --- notifications


@pytest.mark.parametrize("state", sorted(LINK_NEEDS_OPERATOR))
@pytest.mark.parametrize("opener", ["alpha", "beta"])
def test_link_that_needs_the_operator_is_reported_once_per_outage(opener, state):
    world, alpha, beta = linked(opener, notify_on=["host"])
    host = alpha if opener == "alpha" else beta
    beta.run(LINK_DOWN)
    for each in ("retrying", state, "retrying", state, "up", state):
        set_link(host, each, "secret")
        host.wait(700 * (each != "retrying"))
    (notification,) = host.notified
    assert state in notification.text
    assert "secret" not in notification.text
    set_link(host, "up")
    reconnect(world)
    set_link(host, state)
    assert len(host.notified) == 2


def test_link_notifications_follow_the_settings():
    _, alpha, _ = linked(notify_on=["reply"])
    set_link(alpha, "broken")
    assert not alpha.notified


@pytest.mark.parametrize("opener", ["alpha", "beta"])
@pytest.mark.parametrize(("state", "count"), [("retrying", 1), ("off", 0)])
def test_only_the_opener_reports_a_lasting_outage(opener, state, count):
    _, alpha, beta = linked(opener, notify_on=["host"])
    host, other = (alpha, beta) if opener == "alpha" else (beta, alpha)
    set_link(host, state)
    beta.run(LINK_DOWN)
    host.wait(HOUR_S)
    other.wait(HOUR_S)
    assert (len(host.notified), len(other.notified)) == (count, 0)


def test_link_is_not_blamed_for_a_host_whose_heartbeats_are_refused():
    world, *_, gamma = linked("alpha", "gamma")
    world.clock.advance(HOUR_S)
    gamma.gateway.roster.note_refusal("beta", by_us="key-generation")
    assert gamma.gateway.ssh.outage("beta", world.clock.now.wall) is None
