"""A worker reports that its task has failed."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import AttachRequested, FailureReported
from fleettrio.core.state.receipt_queue import MAX_SINGLE_DETAIL
from tests.support.core.builders import agent, pair
from tests.support.core.models import Model


def fail(host, task, name, text="no disk"):
    """Report a failure, and return the reason for which that is refused, if any."""
    actions = host.run(FailureReported(host.call(), host.row(task, name), text))
    return next((action.reason for action in actions if isinstance(action, do.Fail)), "")


def result(host, task):
    row = host.sent(task)
    return outcome_of(row), row.reason, row.detail


def pulled_task(*, is_local=False, **fields):
    world, alpha, beta = pair()
    beta.run(AttachRequested(beta.call(), agent("script", "beta", takes="pull", transport="pull")))
    beta.wait(2)
    world.settle()
    sender = beta if is_local else alpha
    task = sender.send("script@beta", **fields)
    world.settle()
    return world, sender, beta, task


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("before", ["offered", "lease over", "acknowledged"])
def test_a_pull_client_fails_a_task_once(before, is_local):
    world, sender, beta, task = pulled_task(is_local=is_local)
    cursor = beta.pull("script").cursor
    if before == "acknowledged":
        beta.confirm(cursor)
    elif before == "lease over":
        beta.wait(121)
    world.settle()
    assert (fail(beta, task, "script"), fail(beta, task, "script", "again")) == ("", "")
    world.settle()
    assert result(sender, task) == (Outcome.ENDED, "worker-failed", "no disk")
    assert beta.row(task, "script").state == "drained"


def test_a_failure_is_reported_after_a_restart_with_both_ends_of_a_long_text():
    world, alpha, beta, task = pulled_task()
    beta.pull("script")
    fail(beta, task, "script", f"Traceback {'x' * 5_000} KeyError")
    beta.pop_publishes()
    beta.start()
    beta.open()
    world.settle()
    detail = alpha.sent(task).detail
    assert (detail[:9], detail[-8:], "…" in detail) == ("Traceback", "KeyError", True)
    assert len(detail) <= MAX_SINGLE_DETAIL


def test_a_message_that_was_never_fetched_cannot_fail():
    _, _, beta, task = pulled_task()
    assert (fail(beta, task, "script"), beta.state(task, "script")) == ("not-taken", "waiting")


def test_a_message_that_wants_no_reply_is_only_acknowledged():
    world, alpha, beta, task = pulled_task(wants_reply=False)
    beta.pull("script")
    fail(beta, task, "script")
    world.settle()
    assert result(alpha, task) == (Outcome.DELIVERED, "", "")


@pytest.mark.parametrize("has_hooks", [False, True])
def test_the_final_message_of_a_model_that_reported_a_failure_is_no_answer(has_hooks):
    world, alpha, beta = pair()
    model = Model(world, beta, "model", has_hooks=has_hooks)
    task = alpha.send("model@beta")
    model.take()
    fail(beta, task, "model")
    model.end(b"I could not do it")
    assert result(alpha, task) == (Outcome.ENDED, "worker-failed", "no disk")
    assert model.entity.withdrawn == ()


@pytest.mark.parametrize(
    ("output", "how", "refusal", "reason"),
    [(b"ok", "done", "already-answered", ""), (None, "interrupt", "", "interrupted")],
)
def test_a_failure_does_not_replace_an_earlier_result(output, how, refusal, reason):
    world, alpha, beta = pair()
    model = Model(world, beta, "model")
    task = alpha.send("model@beta")
    model.take()
    model.end(output, how)
    assert fail(beta, task, "model") == refusal
    assert beta.row(task, "model").reason == reason
