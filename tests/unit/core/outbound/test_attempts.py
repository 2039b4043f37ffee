"""A task with attempts goes to another member when one fails it, and its sender gets one result."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.outage import Outage
from fleettrio.core.outbound.late_replies import CHECK_S, MAX_HOLD_S
from fleettrio.daemon.views.reruns import may_rerun
from fleettrio.daemon.views.status_text import sent_status_text
from fleettrio.wire.bodies import INTERRUPT, SteerBody, SteeredBody
from fleettrio.wire.envelope import Kind
from tests.support.core.builders import TRACE
from tests.support.core.pools import ModelPool, crash, kill, run

hosts = pytest.mark.parametrize("host", ["alpha", "beta"])


def started(host="beta", attempts=3, **fields):
    """Return a pool of `first` and `second`, and a task that `first` is working on."""
    pool = ModelPool(f"first@{host}", "second@beta")
    task = pool.send(attempts=attempts, **fields)
    pool.first.take()
    return pool, task


def remove(member):
    member.run(ask.DetachRequested(member.host.call(), member.gid, forget=True))


def report_failure(member):
    (task,) = member.host.gateway.tasks.of(member.gid)
    member.run(ask.FailureReported(member.host.call(), task.row, "no good"))


FAILURES = {
    "error": lambda member: member.end(None, "error"),
    "login": lambda member: member.fail("login"),
    "usage-limit": lambda member: member.fail("usage-limit", 3_600),
    "session-ended": kill,
    "worker-failed": report_failure,
}


@hosts
@pytest.mark.parametrize("reason", FAILURES)
def test_failed_task_is_answered_by_another_member(host, reason):
    pool, task = started(host)
    call = pool.alpha.await_answer(task, "lead")
    FAILURES[reason](pool.first)
    pool.wait(4)
    assert call not in pool.alpha.results
    run(pool.second)
    result = pool.alpha.results[call]
    assert ([row.key for row in result.rows], len(result.answers)) == ([(task, pool.second.gid)], 1)
    assert pool.attempts(task) == [(f"first@{host}", reason)]
    assert pool.first.entity.withdrawn == (() if reason == "worker-failed" else (task,))
    assert not pool.alpha.jobs


@pytest.mark.parametrize("reason", FAILURES)
def test_task_without_attempts_runs_once(reason):
    pool, task = started(attempts=1)
    FAILURES[reason](pool.first)
    pool.wait(5)
    assert (pool.holder(task), pool.second.queued()) == ("first", [])


def test_operator_hears_nothing_of_an_attempt():
    pool = ModelPool("first@beta", "second@beta")
    pool.alpha.send("role:pool", any=True, attempts=2)
    crash(pool.first)
    assert [row for row in pool.alpha.ledger.values() if row.gid == pool.alpha.gid("human")] == []
    crash(pool.second)
    assert len([row for row in pool.alpha.ledger.values() if row.gid == pool.alpha.gid("human")]) == 1


def test_parent_task_waits_for_the_last_attempt():
    pool = ModelPool("first@beta", "second@beta")
    parent = pool.join("parent@alpha")
    pool.alpha.send("parent", sender="lead")
    parent.take()
    task = parent.send("role:pool", any=True, attempts=2)
    parent.end(b"delegated")
    crash(pool.first)
    pool.wait(5)
    assert parent.queued() == []
    run(pool.second)
    assert [(row.kind, row.re) for row in parent.queued()] == [(Kind.REPLY, task)]


@pytest.mark.parametrize(("attempts", "last"), [(2, "second"), (9, "third")])
def test_task_ends_with_its_last_failure_when_attempts_or_members_run_out(attempts, last):
    pool, task = started(attempts=attempts)
    pool.join("third@beta")
    pool.first.end(None, "error")
    crash(pool.second)
    if last == "third":
        crash(pool.third)
    assert (pool.holder(task), pool.outcome(task)) == (last, "ended(error)")
    assert not pool.alpha.jobs


@pytest.mark.parametrize("loss", [kill, remove, lambda member: member.fail("login")])
def test_task_waits_for_a_busy_member_only_while_that_may_become_free(loss):
    pool, task = started()
    pool.send()
    pool.second.take()
    pool.first.end(None, "error")
    pool.wait(20, step=5)
    assert pool.holder(task) == "queued"
    loss(pool.second)
    pool.wait(4)
    assert (pool.holder(task), pool.outcome(task), pool.attempts(task)) == ("first", "ended(error)", [])


def test_task_that_expires_between_attempts_does_not_count_as_undelivered():
    pool, task = started(expires_in_ms=5_000)
    pool.send()
    pool.second.take()
    pool.first.end(None, "error")
    pool.wait(6)
    assert pool.outcome(task) == "ended(error)"


def test_task_in_the_inbox_of_the_last_member_ends_when_that_dies():
    pool, task = started()
    pool.first.end(None, "error")
    kill(pool.second)
    pool.wait(5)
    assert (pool.outcome(task), pool.beta.state(task, "second")) == ("ended(error)", "recalled")


def test_interrupt_is_no_failure():
    pool, task = started()
    pool.first.fail("usage-limit", 3_600)
    body = SteerBody(op=INTERRUPT, agent=pool.first.gid, by=pool.alpha.gid("lead"), task=task)
    pool.alpha.run(ask.SteerRequested(pool.alpha.call(), pool.beta.name, body, pool.alpha.new_id(), TRACE))
    pool.wait(4)
    assert (pool.outcome(task), pool.second.queued()) == ("ended(interrupted)", [])


@hosts
@pytest.mark.parametrize("how", ["detach", "forget", "detach during the delivery"])
def test_task_of_a_program_that_is_left_running_is_not_repeated(host, how):
    pool = ModelPool(f"first@{host}", "second@beta")
    first = pool.join(f"first@{host}", pid=1)
    task, is_delivered = pool.send(attempts=2), "delivery" not in how
    first.take() if is_delivered else first.host.ready(task, "first")
    first.run(ask.DetachRequested(first.host.call(), first.gid, how == "forget", may_be_running=True))
    if not is_delivered:
        first.host.finish_write(task, "first", "unconfirmed")
    pool.wait(16, step=4)
    row = pool.alpha.sent(task)
    assert (pool.holder(task), row.answer, may_rerun(row)) == ("first", "ended", False)
    assert how == "forget" or first.entity.withdrawn == ()


def test_cancelled_task_gets_no_further_attempt():
    pool, task = started()
    pool.alpha.cancel(task)
    pool.first.end(None, "error")
    assert pool.outcome(task) == "ended(error)"


def test_task_that_is_cancelled_between_attempts_names_the_member_that_had_it():
    pool, task = started()
    pool.send()
    pool.second.take()
    pool.first.end(None, "error")
    pool.alpha.cancel(task)
    text = sent_status_text(pool.alpha.sent(task), "role:pool", pool.alpha.gateway, pool.alpha.clock.now.wall)
    assert (pool.outcome(task), "first@beta" in text) == ("cancelled", True)


@hosts
@pytest.mark.parametrize("is_written", [False, True])
def test_member_that_is_killed_while_the_delivery_is_in_doubt(host, is_written):
    pool = ModelPool(f"first@{host}", "second@beta")
    task, first = pool.send(attempts=2), pool.first
    first.host.ready(task, "first")
    if not is_written:
        kill(first)
    first.host.finish_write(task, "first", "unconfirmed")
    if is_written:
        kill(first)
    pool.wait(1 if is_written else 11)
    assert (pool.holder(task), pool.attempts(task)) == ("second", [(f"first@{host}", "session-ended")])


# --- limits


def test_stalled_task_stays_until_another_member_is_free():
    pool, task = started()
    pool.send()
    pool.second.take()
    pool.first.fail("usage-limit", 3_600)
    pool.wait(20, step=5)
    assert pool.holder(task) == "first"
    pool.second.end(b"other")
    pool.wait(3)
    assert pool.holder(task) == "second"


@pytest.mark.parametrize("ending", ["transport", "hook", "restart"])
def test_retrying_task_moves_only_once_its_turn_has_ended(ending):
    pool, task = started()
    pool.first.run(ev.OutageSeen(pool.first.gid, Outage("overloaded", "529")))
    pool.wait(4)
    (steer,) = pool.beta.steers
    assert pool.holder(task) == "first"
    if ending == "restart":
        pool.restart(pool.beta)
    if ending == "transport":
        pool.first.run(ev.Steered(steer.job, SteeredBody(result={})))
    else:
        pool.first.end(None, "interrupt")
    assert (pool.holder(task), pool.attempts(task)) == ("second", [("first@beta", "overloaded")])


def test_withdrawal_does_not_interrupt_a_member_that_has_recovered():
    pool, task = started()
    pool.first.run(ev.OutageSeen(pool.first.gid, Outage("overloaded", "529")))
    pool.wait(1)
    pool.beta.run(ev.ModelResponded(pool.first.gid))
    pool.alpha.wait(2)
    assert Kind.STEER in [publish.envelope.kind for publish in pool.alpha.out]
    pool.world.settle()
    pool.first.end(b"done")
    assert (pool.beta.steers, pool.holder(task), pool.outcome(task)) == ([], "first", "answered")


def test_withdrawal_survives_a_cut_link_and_restarts():
    pool, task = started()
    pool.first.fail("usage-limit", 3_600)
    pool.wait(1)
    pool.alpha.wait(2)
    assert Kind.STEER in [publish.envelope.kind for publish in pool.alpha.pop_publishes()]
    pool.alpha.wait(120)
    assert pool.holder(task) == "first"
    pool.restart(pool.alpha)
    pool.restart(pool.beta)
    pool.wait(4)
    assert (pool.holder(task), pool.attempts(task)) == ("second", [("first@beta", "usage-limit")])


@hosts
@pytest.mark.parametrize("restarts", [False, True])
def test_task_returns_to_a_member_whose_limit_was_reset(host, restarts):
    pool, task = started(host)
    pool.first.fail("usage-limit", 30)
    pool.wait(4)
    pool.second.take()
    pool.second.fail("usage-limit", 3_600)
    for each in pool.world.hosts if restarts else ():
        pool.restart(each)
    pool.wait(40, step=2)
    assert pool.first.take().msg_id == task
    assert pool.first.entity.withdrawn == ()
    pool.first.end(b"done")
    assert (pool.results(), len(pool.attempts(task))) == ([b"done"], 2)


# --- late replies


@hosts
@pytest.mark.parametrize("when", ["running", "answered", "restarted"])
def test_late_reply_gives_no_second_result(host, when):
    pool, task = started(host)
    pool.first.end(None, "error")
    pool.second.take()
    if when != "running":
        pool.second.end(b"second")
    if when == "restarted":
        pool.restart(pool.alpha)
    late = pool.first.host.reply(task, "first", b"late")
    pool.wait(2)
    if when == "running":
        pool.second.wait(MAX_HOLD_S + 3 * CHECK_S)
        assert pool.results() == []
        pool.second.end(b"second")
        pool.wait(1)
    assert (pool.results(), pool.alpha.state(late, "lead")) == ([b"second"], "superseded")
    assert pool.holder(task) == "second"


@pytest.mark.parametrize("second", ["fails", "has failed", "is at its limit", "is busy"])
def test_late_reply_is_the_result_if_no_other_comes(second):
    pool, task = started()
    if second == "is busy":
        pool.send()
    pool.first.end(None, "error")
    pool.second.take()
    if second == "has failed":
        pool.second.end(None, "error")
    else:
        call = pool.alpha.await_answer(task, "lead")
    late = pool.beta.reply(task, "first", b"late")
    pool.wait(1)
    if second == "fails":
        pool.second.end(None, "error")
    if second == "is at its limit":
        pool.second.fail("usage-limit", 3_600)
    pool.second.wait(MAX_HOLD_S + 3 * CHECK_S if second.startswith("is") else 1)
    assert (pool.holder(task), pool.alpha.sent(task).answered_by) == ("first", late)
    assert second == "has failed" or pool.alpha.results[call].answers == ((late, pool.alpha.gid("lead")),)
    assert task not in pool.alpha.jobs


# --- faults


def test_attempts_survive_a_restart():
    pool, task = started(attempts=2)
    pool.join("third@beta")
    pool.restart(pool.alpha)
    pool.first.end(None, "error")
    pool.second.take()
    pool.restart(pool.alpha)
    pool.second.end(None, "error")
    assert (pool.outcome(task), pool.attempts(task)) == ("ended(error)", [("first@beta", "error")])


def test_attempt_whose_failure_could_not_be_stored_counts_once():
    pool, task = started("alpha")
    call = pool.alpha.await_answer(task, "lead")
    pool.alpha.store_broken = True
    pool.first.end(None, "error")
    pool.alpha.store_broken = False
    pool.alpha.run(ev.StoreRecovered())
    pool.wait(2)
    run(pool.second)
    assert (len(pool.alpha.results[call].answers), pool.attempts(task)) == (1, [("first@alpha", "error")])


def test_attempts_need_a_reply():
    pool = ModelPool("first@beta")
    pool.send(attempts=2, intent="warning")
    assert pool.alpha.results[max(pool.alpha.results)].reason == "usage"
