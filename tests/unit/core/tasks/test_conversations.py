"""A fresh task is written only into an empty conversation, and only the fleet's own conversations are discarded."""

import pytest

from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model.calls import Offered
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import AttachRequested, HookDeliveryRequested
from fleettrio.core.model.rows import NOT_FRESH, Conversation, InboxState, Renewal, SentState
from fleettrio.core.receipts.hold_reports import NOT_READY
from fleettrio.core.tasks.conversations import STANDOFF_MS
from fleettrio.wire.envelope import FRESH, decode_envelope
from tests.support.core.builders import agent, pair
from tests.support.core.models import Model
from tests.support.core.pools import ModelPool


class Worker(Model):
    """A model whose transport starts new conversations as `daemon.agents.renewal` does."""

    def __init__(self, world, host, name="worker", **changes):
        super().__init__(world, host, name, **{"conversation": Conversation.EMPTY, **changes})
        self.clears = 0

    def report(self, session, **facts):
        self.run(ev.ConversationReported(self.gid, session, **facts), ev.SessionSeen(self.gid, session))

    def clear(self):
        self.clears += 1
        self.report(f"session-{self.clears}", is_start=True, is_new=True)

    def is_due(self, msg_id):
        self.world.settle()
        return self.host.gateway.needs_new_conversation(self.host.row(msg_id, self.name), self.host.clock.now)

    def offer(self, msg_id):
        """Return the task's state after the transport has found the agent ready, without clearing."""
        self.world.settle()
        self.run(ev.AgentReserved(self.gid, msg_id))
        return self.host.row(msg_id, self.name).state

    def begin(self, msg_id):
        assert self.is_due(msg_id)
        if self.entity.conversation is Conversation.FLEET:
            self.clear()
        assert self.take(self.host.row(msg_id, self.name))
        assert self.host.row(msg_id, self.name).state is InboxState.INJECTED

    def hook(self, via, *, wait=False):
        """Return the messages that one of its calls gets."""
        self.world.settle()
        limits = {"whens": frozenset({"idle", "turn", "now"}), "max_chars": 9000, "max_messages": 9}
        request = HookDeliveryRequested(call=self.host.call(), session="s", gid=self.gid, via=via, wait=wait, **limits)
        results = [action.result for action in self.host.run(request) if isinstance(action, do.Resolve)]
        return [msg_id for result in results if isinstance(result, Offered) for msg_id, _ in result.keys]

    def restart(self):
        self.host.start()
        self.host.open()
        self.world.settle()


@pytest.fixture
def hosts():
    return pair()


@pytest.fixture
def alpha(hosts):
    return hosts[1]


@pytest.fixture
def worker(hosts):
    return Worker(hosts[0], hosts[2])


def failure(host, msg_id):
    return host.sent(msg_id).state, host.sent(msg_id).reason


def refusal(host, *to, **fields):
    host.send(*to, fresh=True, **fields)
    return next((result.reason for result in host.results.values() if isinstance(result, do.Fail)), None)


@pytest.mark.parametrize("restarts", [False, True])
def test_only_a_used_conversation_is_cleared_and_nothing_is_written_before(alpha, worker, restarts):
    worker.begin(alpha.send("worker@beta", fresh=True))
    worker.end(b"1")
    assert worker.clears == 0
    task = alpha.send("worker@beta", fresh=True)
    assert worker.offer(task) is InboxState.WAITING
    assert decode_envelope(alpha.sent(task).header).when == FRESH
    worker.clear()
    if restarts:
        worker.restart()
    worker.begin(task)
    worker.end(b"2")
    assert (worker.clears, outcome_of(alpha.sent(task))) == (1, Outcome.ANSWERED)


def test_an_agent_that_was_found_ready_still_gets_the_full_check(hosts, worker):
    beta = hosts[2]
    beta.gateway.decide(ev.AgentFoundReady(worker.gid), beta.clock.now)
    assert beta.state(beta.send("worker", fresh=True), "worker") == "waiting"


@pytest.mark.parametrize("cause", ["typed", "queued prompt", "resumed", "unconfirmed"])
def test_a_conversation_that_is_not_the_fleets_is_kept_across_a_restart(alpha, worker, cause):
    if cause == "resumed":
        worker.report("other", is_start=True)
    elif cause == "unconfirmed":
        worker.run(ev.ConversationChecked(worker.gid, is_empty=False))
    else:
        worker.run(ev.PromptTyped(worker.gid, "turn", is_queued=cause != "typed"))
    worker.restart()
    worker.wait(2)
    assert alpha.gateway.roster.remote_entities[worker.gid].renewal is Renewal.DOUBTFUL
    task = alpha.send("worker@beta", fresh=True)
    worker.offer(task)
    assert failure(alpha, task) == (SentState.FAILED, NOT_FRESH)
    worker.clear()
    worker.begin(alpha.send("worker@beta", fresh=True))


def test_a_repeated_start_does_not_make_a_conversation_new(worker):
    worker.clear()
    worker.run(ev.PromptTyped(worker.gid, "turn"))
    worker.report(worker.entity.session, is_start=True, is_new=True)
    assert worker.entity.conversation is Conversation.TYPED


@pytest.mark.parametrize(("session", "reason"), [("next", ""), ("worker", NOT_FRESH)])
def test_the_first_prompt_verifies_what_the_screen_showed(alpha, worker, session, reason):
    worker.run(ev.ConversationChecked(worker.gid, is_empty=True))
    assert worker.entity.session == ""
    worker.begin(task := alpha.send("worker@beta", fresh=True))
    worker.report(session, has_prompt=True)
    worker.end(b"done")
    assert (alpha.sent(task).reason, bool(alpha.sent(task).answered_by)) == (reason, not reason)


@pytest.mark.parametrize("via", ["hook", "rewake", "poll"])
def test_no_call_takes_a_fresh_task_or_overtakes_it(alpha, worker, via):
    task = alpha.send("worker@beta", fresh=True)
    alpha.send("worker@beta")
    assert worker.is_due(task)
    worker.run(ev.AgentNotReady(worker.gid, task, "busy", "idle"))
    assert worker.hook(via) == []


def test_no_wake_up_overlaps_the_start_of_a_conversation(hosts, alpha, worker):
    task = alpha.send("worker@beta", fresh=True)
    assert worker.is_due(task)
    other = hosts[2].send("worker")
    assert worker.hook("rewake") == []
    worker.run(ev.AgentNotReady(worker.gid, task, "busy", "idle"))
    assert worker.hook("rewake") == [other]
    assert worker.entity.conversation is Conversation.FLEET


def test_it_waits_for_an_open_task_and_its_sender_is_told(alpha, worker):
    worker.begin(alpha.send("worker@beta", fresh=True))
    worker.start("subagent")
    worker.end(b"Started.")
    task = alpha.send("worker@beta", fresh=True)
    worker.wait(60)
    assert not worker.is_due(task)
    assert alpha.gateway.outbox.progress_note((task, worker.gid)) == NOT_READY
    worker.notified("subagent")
    worker.end(b"done")
    worker.begin(task)


@pytest.mark.parametrize("by_setting", [False, True])
def test_a_task_that_the_open_one_waits_for_does_not_wait(hosts, alpha, by_setting):
    worker, helper = Worker(hosts[0], hosts[2], fresh=by_setting), Worker(hosts[0], alpha, "helper")
    worker.wait(2)
    worker.begin(alpha.send("worker@beta", fresh=True))
    worker.send("helper@alpha")
    worker.end(b"Asked.")
    unrelated = alpha.send("worker@beta", fresh=True)
    helper.take()
    question = helper.send("worker@beta", fresh=not by_setting)
    if by_setting:
        assert worker.offer(question) is InboxState.INJECTING
    else:
        assert failure(alpha, question) == (SentState.FAILED, NOT_FRESH)
    assert worker.host.state(unrelated, "worker") == "waiting"


def test_two_agents_that_hold_each_others_requests_do_not_wait_for_ever(hosts, alpha):
    one, two = Worker(hosts[0], hosts[2], "one"), Worker(hosts[0], alpha, "two")
    one.wait(2)
    one.begin(hosts[2].send("one", fresh=True, trace_id="1" * 32))
    two.begin(alpha.send("two", fresh=True, trace_id="2" * 32))
    requests = {one: one.send("two@alpha", fresh=True), two: two.send("one@beta", fresh=True)}
    one.end(b"Asked.")
    two.end(b"Asked.")
    one.wait(STANDOFF_MS / 1000 - 5)
    assert not any(each.host.sent(request).reason == NOT_FRESH for each, request in requests.items())
    one.wait(10)
    assert any(each.host.sent(request).reason == NOT_FRESH for each, request in requests.items())


def test_the_setting_applies_to_tasks_that_start_a_turn(hosts, alpha):
    worker = Worker(hosts[0], hosts[2], fresh=True)
    options = [{}, {"when": "turn"}, {"when": "now"}, {"wants_reply": False}]
    assert [worker.is_due(alpha.send("worker@beta", **each)) for each in options] == [True, True, False, False]


def test_a_command_needs_no_new_conversation(hosts, alpha):
    worker = Worker(hosts[0], hosts[2], transport="process", conversation=Conversation.UNTRACKED)
    assert worker.offer(alpha.send("worker@beta", fresh=True)) is InboxState.INJECTING


@pytest.mark.parametrize("changes", [{"takes": "pull"}, {"harness": "line"}])
def test_an_agent_that_cannot_start_a_conversation_refuses_at_once(hosts, alpha, changes):
    Worker(hosts[0], hosts[2], conversation=Conversation.UNTRACKED, **changes)
    assert refusal(alpha, "worker@beta") == refusal(hosts[2], "worker") == NOT_FRESH


def test_a_queued_task_fails_if_its_agent_becomes_a_pull_client(hosts, alpha, worker):
    beta, task = hosts[2], alpha.send("worker@beta", fresh=True)
    assert worker.is_due(task)
    worker.run(AttachRequested(beta.call(), agent("worker", "beta", takes="pull")))
    assert beta.drain("worker") == []
    hosts[0].settle()
    assert failure(alpha, task) == (SentState.FAILED, NOT_FRESH)


def test_a_pool_passes_over_the_members_that_cannot_or_must_not():
    pool = ModelPool("plain@beta")
    assert refusal(pool.alpha, "role:pool", sender="lead", any=True) == NOT_FRESH
    kept = pool.join("kept@beta", conversation=Conversation.TYPED)
    pool.wait(10)
    alone = pool.send(fresh=True)
    kept.run(ev.AgentReserved(kept.gid, alone))
    assert pool.outcome(alone) == f"failed({NOT_FRESH})"

    pool.join("able@beta", conversation=Conversation.EMPTY)
    tasks = [pool.send(fresh=True) for _ in range(2)]
    kept.run(ev.AgentReserved(kept.gid, kept.queued()[0].msg_id))
    pool.wait(10)
    for _ in tasks:
        assert kept.queued() == pool.plain.queued() == []
        pool.able.run(ev.ConversationChecked(pool.able.gid, is_empty=True))
        pool.able.take()
        pool.able.end(b"done")
        pool.wait(1)
    assert [outcome_of(pool.alpha.sent(task)) for task in tasks] == [Outcome.ANSWERED] * 2
