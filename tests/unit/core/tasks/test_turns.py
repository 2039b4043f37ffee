"""Turn events from a harness: operator prompts, turn ends and reply reminders."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import Unanswered
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.events import HookDeliveryObserved, PromptTyped, TurnSeen
from fleettrio.core.model.requests import AttachRequested, ReplyReminderRequested
from fleettrio.core.model.rows import Spawnable
from fleettrio.core.tasks.tracker import SHARED_REPLY_HEADER
from fleettrio.ids import MsgId
from tests.support.core.builders import Host, agent, pair, summarise
from tests.support.core.hook_delivery import HookClient
from tests.support.core.spawning import hosts, launched, ready, spawn, spawned
from tests.support.core.turns import observe, start_task


def type_prompt(host: Host, name: str = "worker") -> None:
    host.last = host.run(PromptTyped(host.gid(name)))


def end_turn(host: Host, how: str = "done", output: bytes | None = b"all is well") -> None:
    gid = host.gid("worker")
    ids = tuple(host.new_id() for _ in range(host.gateway.open_task_count(gid)))
    host.last = host.run(ev.TurnEnded(gid, output, how, ids))


def reminders(host: Host) -> list[MsgId]:
    call = host.call()
    host.last = host.run(ReplyReminderRequested(call, host.gid("worker")))
    result = host.results[call]
    assert isinstance(result, Unanswered)
    return [row.msg_id for row in result.rows]


def set_reply_mode(host: Host, mode: str) -> None:
    """Reattach the worker with this reply mode."""
    host.run(AttachRequested(host.call(), agent("worker", host.name, reply=mode)))


# --- operator prompts


def test_operator_prompt_resets_hop_depth() -> None:
    world, alpha, beta = pair()
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(task, "worker")
    deep = beta.send("lead@alpha", sender="worker")
    world.settle()
    type_prompt(beta)
    reset = beta.send("lead@alpha", sender="worker")
    world.settle()
    assert (alpha.row(deep, "lead").depth, alpha.row(reset, "lead").depth) == (2, 1)


def test_no_auto_reply_if_operator_typed_during_turn() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    type_prompt(beta)
    end_turn(beta)
    world.settle()
    assert (alpha.sent(task).answer, alpha.sent(task).detail) == ("ended", END_DETAILS["typed"])


def test_task_delivered_with_operator_prompt_gets_no_auto_reply() -> None:
    world, alpha, beta = pair()
    hooks = HookClient(beta)
    type_prompt(beta)
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    hooks.fetch()
    hooks.confirm()
    end_turn(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_auto_reply_resumes_after_operator_turn() -> None:
    world, alpha, beta = pair()
    type_prompt(beta)
    end_turn(beta)
    task = start_task(world, alpha, beta)
    end_turn(beta)
    world.settle()
    assert alpha.sent(task).answer == "auto"


def test_silently_interrupted_operator_turn_does_not_affect_the_next_task() -> None:
    world, alpha, beta = pair()
    gid = beta.gid("worker")
    beta.run(TurnSeen(gid, "t1"), PromptTyped(gid, "t1"))
    task = start_task(world, alpha, beta)
    beta.run(TurnSeen(gid, "t2"), HookDeliveryObserved(gid, (task,), "t2"))
    beta.run(ev.TurnEnded(gid, b"answer", "done", (beta.new_id(),), "t2"))
    world.settle()
    assert alpha.sent(task).answer == "auto"


# --- turn ends


def test_idle_screen_after_reported_turn_end_does_not_end_next_task() -> None:
    world, alpha, beta = pair()
    first = start_task(world, alpha, beta)
    end_turn(beta)
    second = alpha.send("worker@beta", sender="lead")
    world.settle()
    beta.inject(second, "worker")
    observe(beta, "idle")
    beta.wait(3)
    world.settle()
    assert (alpha.sent(first).answer, alpha.sent(second).answer) == ("auto", "")


def test_reported_turn_end_after_idle_timeout_is_ignored() -> None:
    world, alpha, beta = pair()
    task = start_task(world, alpha, beta)
    observe(beta, "idle")
    beta.wait(3)
    end_turn(beta)
    world.settle()
    assert (summarise(beta.last), alpha.sent(task).answer) == ([], "ended")


def test_tasks_of_one_turn_get_a_reply_marked_as_shared() -> None:
    world, alpha, beta = pair()
    hooks = HookClient(beta)
    ids = [alpha.send("worker@beta", sender="lead", when="now") for _ in range(5)]
    world.settle()
    hooks.fetch(ends_turn=True)
    hooks.confirm()
    end_turn(beta)
    world.settle()
    assert [alpha.sent(msg_id).answer for msg_id in ids] == ["auto"] * 5
    assert set(alpha.bodies.values()) == {SHARED_REPLY_HEADER % 5 + b"all is well"}


def test_hook_delivery_confirmed_at_turn_end_gets_auto_reply() -> None:
    world, alpha, beta = pair()
    hooks = HookClient(beta)
    task = alpha.send("worker@beta", sender="lead")
    world.settle()
    hooks.fetch(ends_turn=True)
    beta.wait(60)
    hooks.confirm()
    end_turn(beta)
    world.settle()
    assert alpha.sent(task).answer == "auto"


# --- reply reminders


def test_agent_is_reminded_once_before_task_ends_unanswered() -> None:
    world, alpha, beta = pair()
    set_reply_mode(beta, "nag")
    task = start_task(world, alpha, beta)
    assert (reminders(beta), reminders(beta)) == ([task], [])
    end_turn(beta)
    world.settle()
    assert alpha.sent(task).answer == "ended"


def test_reply_after_reminder_answers_the_task() -> None:
    world, alpha, beta = pair()
    set_reply_mode(beta, "nag")
    task = start_task(world, alpha, beta)
    reminders(beta)
    reply = beta.reply(task, "worker")
    end_turn(beta)
    world.settle()
    assert (alpha.sent(task).answered_by, alpha.sent(task).answer) == (reply, "")


@pytest.mark.parametrize("mode", ["", "auto", "manual"])
def test_no_reminder_outside_nag_mode(mode: str) -> None:
    world, alpha, beta = pair()
    set_reply_mode(beta, mode)
    start_task(world, alpha, beta)
    assert reminders(beta) == []


def test_no_reminder_if_no_reply_is_wanted_or_operator_typed() -> None:
    world, alpha, beta = pair()
    set_reply_mode(beta, "nag")
    start_task(world, alpha, beta, wants_reply=False)
    assert reminders(beta) == []
    start_task(world, alpha, beta)
    type_prompt(beta)
    assert reminders(beta) == []


@pytest.mark.parametrize(("own", "profile", "is_auto"), [("", "manual", False), ("auto", "manual", True)])
def test_attach_reply_mode_overrides_profile(own: str, profile: str, is_auto: bool) -> None:
    world, alpha, beta = hosts()
    coder = Spawnable(name="coder", max_agents=2, transport="tmux", reply=profile)
    beta.gateway.spawns.profiles = {"coder": coder}
    spawn(alpha)
    world.settle()
    launched(beta)
    ready(beta)
    gid = spawned(beta)
    if own:
        known = beta.gateway.roster.entities[gid]
        beta.run(AttachRequested(beta.call(), agent(known.name, "beta", gid=gid, salt=known.salt, reply=own)))
    assert (beta.gateway.spawns.reply_mode(gid) == "auto") is is_auto
