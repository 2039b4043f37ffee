"""An interrupt ends a task also between its turns, and the task's requests end with it."""

import pytest

from fleettrio.core.agents.cascade import KEEP_MS
from fleettrio.core.model import events as ev
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.outcome import Outcome, outcome_of
from fleettrio.core.model.requests import SteerRequested
from fleettrio.wire.bodies import SteerBody, SteeredBody
from tests.support.core.builders import TRACE, World, fleet_of
from tests.support.core.models import Model

DONE = SteeredBody(result={})
HOSTS = ("alpha", "beta", "gamma")


class Chain:
    """`first` on beta is in the first turn of a task from alpha's `lead`. `second` is on `host`."""

    def __init__(self, host="gamma", **options):
        self.world = World(*HOSTS)
        self.alpha, self.beta, self.gamma = self.world.hosts
        self.world.open()
        self.first = Model(self.world, self.beta, "first", **options)
        self.second = Model(self.world, getattr(self, host), "second", role="pool", **options)
        self.task = self.alpha.send("first@beta", sender="lead")
        self.first.take()

    def steer(self, op="interrupt", host=None, by="lead", **fields):
        host = host or self.alpha
        call, body = host.call(), SteerBody(op=op, agent=self.first.gid, by=host.gid(by), **fields)
        host.run(SteerRequested(call, self.beta.name, body, host.new_id(), TRACE))
        self.world.settle()
        return host.results.get(call)

    def cancel(self):
        assert self.steer(task=self.task).result["tasks"] == [self.task]
        self.proceed()

    def proceed(self, seconds=1):
        """Let time pass, while the transports carry out every interrupt."""
        for _ in range(3):
            self.first.wait(seconds)
            for host in self.world.hosts:
                while host.steers:
                    steer = host.steers.pop(0)
                    host.run(ev.AgentSeen(steer.request.agent, "idle", True), ev.Steered(steer.job, DONE))
            self.world.settle()

    def delegate(self, to="second", **fields):
        request = self.first.send(to, **fields)
        self.first.end(b"Waiting.")
        return request

    @property
    def warnings(self):
        return [row for row in self.beta.ledger.values() if row.gid == self.beta.gid("human") and not row.wants_reply]


def is_interrupted(host, msg_id):
    row = host.sent(msg_id)
    return outcome_of(row) is Outcome.ENDED and row.detail == END_DETAILS["interrupt"]


@pytest.fixture(params=["beta", "gamma"], ids=["local", "remote"])
def chain(request):
    return Chain(request.param)


@pytest.fixture
def waiting():
    chain = Chain()
    chain.first.start("a")
    chain.first.end(b"Started.")
    return chain


def test_a_task_ends_between_turns_and_the_end_of_its_work_does_not_answer_it(waiting):
    waiting.cancel()
    waiting.first.notified("a")
    waiting.first.end(b"42")
    assert is_interrupted(waiting.alpha, waiting.task)
    assert waiting.steer(task=waiting.task).reason == "turn-over"


def test_only_its_sender_or_an_operator_with_the_grant_ends_a_waiting_task(waiting):
    for fields in ({"op": "turn"}, {"task": waiting.task}, {"turn": waiting.task}):
        assert waiting.steer(host=waiting.gamma, by="human", **fields).reason == "not-granted"
        assert waiting.steer(host=waiting.gamma, by="second", **fields).reason == "not-yours"
    waiting.beta.trust(fleet_of(HOSTS, rev=2, grants={"gamma": ["interrupt"]}))
    assert waiting.steer(host=waiting.gamma, by="human", task=waiting.task).reason == ""
    assert is_interrupted(waiting.alpha, waiting.task)


def test_an_interrupt_of_an_idle_agent_ends_the_callers_waiting_tasks_but_no_later_ones(waiting):
    def add(host):
        task = host.send("first@beta")
        waiting.first.take()
        waiting.first.start(task)
        waiting.first.end(b"Started.")
        return task

    _, own = add(waiting.gamma), add(waiting.alpha)
    turn = waiting.steer("turn", by="human").result["turn"]
    add(waiting.alpha)
    assert waiting.steer(by="human", turn=turn).result["tasks"] == [waiting.task, own]
    assert waiting.steer(by="human", turn=turn).reason == "turn-over"
    assert waiting.beta.gateway.open_task_count(waiting.first.gid) == 2


def test_ending_a_waiting_task_leaves_the_turn_of_another_alone(waiting):
    other = waiting.gamma.send("first@beta")
    waiting.first.take()
    waiting.cancel()
    waiting.first.end(b"42")
    assert outcome_of(waiting.gamma.sent(other)) is Outcome.ANSWERED


def test_interrupting_an_agent_that_its_subagent_has_blocked_ends_the_task(waiting):
    waiting.first.run(ev.AgentSeen(waiting.first.gid, "blocked", True))
    turn = waiting.steer("turn", waiting.beta, "human").result["turn"]
    waiting.steer(host=waiting.beta, by="human", turn=turn)
    waiting.proceed()
    assert is_interrupted(waiting.alpha, waiting.task)


def test_an_interrupt_waits_for_a_turn_that_is_starting(chain):
    chain.delegate()
    chain.second.take()
    chain.second.end(b"6 x 7")
    chain.beta.ready(chain.first.queued()[0].msg_id, "first")
    assert chain.steer(task=chain.task).reason == "not-started"


def test_a_task_that_begins_to_wait_during_the_interrupt_still_ends(chain):
    request = chain.first.send("second")
    assert chain.steer(task=chain.task) is None
    chain.first.end(b"Waiting.")
    chain.first.run(ev.Steered(chain.beta.steers.pop().job, SteeredBody(reason="turn-over")))
    chain.proceed()
    assert is_interrupted(chain.alpha, chain.task)
    assert outcome_of(chain.beta.sent(request)) is Outcome.CANCELLED


def test_an_interrupt_that_misses_a_shared_turn_ends_only_the_task_that_it_names(chain):
    joined = chain.alpha.send("first@beta", sender="lead", when="now")
    chain.world.settle()
    chain.beta.inject(joined, "first")
    chain.first.run(ev.HookDeliveryObserved(chain.first.gid, (joined,), chain.first.turn))
    chain.first.start("subagent")
    assert chain.steer(task=joined) is None
    chain.first.end(b"Waiting.")
    chain.first.run(ev.Steered(chain.beta.steers.pop().job, SteeredBody(reason="turn-over")))
    chain.proceed()
    assert (is_interrupted(chain.alpha, joined), chain.alpha.sent(chain.task).answer) == (True, "")


@pytest.mark.parametrize("is_pool", [False, True])
def test_an_undelivered_request_is_recalled(chain, is_pool):
    requests = [chain.first.send("role:pool", any=is_pool), chain.delegate("role:pool", any=is_pool)]
    chain.cancel()
    assert [outcome_of(chain.beta.sent(request)) for request in requests] == [Outcome.CANCELLED] * 2
    assert (chain.second.queued(), chain.first.queued(), chain.warnings) == ([], [], [])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_running_request_of_a_pool_is_interrupted(chain, restarts):
    chain.beta.send("role:pool", any=True)
    chain.second.take()
    request = chain.delegate("role:pool", any=True)
    chain.second.end(b"42")
    chain.first.wait(2)
    assert chain.second.take().msg_id == request
    if restarts:
        chain.beta.start()
        chain.beta.open()
    chain.cancel()
    assert is_interrupted(chain.beta, request)
    assert chain.first.queued() == []


@pytest.mark.parametrize("has_hooks", [False, True])
@pytest.mark.parametrize("reports_first", [False, True])
def test_an_interrupt_in_a_turn_goes_down_a_chain(has_hooks, reports_first):
    chain = Chain(has_hooks=has_hooks)
    third = Model(chain.world, chain.alpha, "third", has_hooks=has_hooks)
    request = chain.first.send("second")
    chain.second.take()
    last = chain.second.send("third")
    chain.second.end(b"Waiting.")
    third.take()
    chain.steer(task=chain.task)
    if reports_first:
        chain.first.end(None, "interrupt")
    chain.proceed()
    chain.proceed()
    assert all(map(is_interrupted, chain.world.hosts, (chain.task, request, last), strict=True))
    assert (chain.first.queued(), chain.second.queued(), chain.warnings) == ([], [], [])


def test_a_request_that_is_delivered_despite_its_recall_is_interrupted(chain):
    request, second = chain.delegate(), chain.second
    second.host.ready(request, "second")
    chain.cancel()
    second.run(ev.AgentSeen(second.gid, "working", True), ev.Injected(second.gid, request, "submitted", "tmux"))
    chain.proceed()
    second.run(ev.TurnSeen(second.gid, "t"), ev.HookDeliveryObserved(second.gid, (request,), "t"))
    chain.proceed(15)
    assert is_interrupted(chain.beta, request)


def test_a_recall_that_cannot_be_stored_waits_for_the_store(chain):
    request = chain.delegate()
    chain.steer(host=chain.beta, by="human", task=chain.task)
    chain.beta.store_broken = True
    for _ in range(2):
        chain.beta.expire()
    assert chain.beta.gateway.next_deadline() > chain.beta.clock.mono
    chain.beta.store_broken = False
    chain.beta.run(ev.StoreRecovered())
    chain.beta.open()
    chain.proceed()
    assert outcome_of(chain.beta.sent(request)) is Outcome.CANCELLED


@pytest.mark.parametrize("disk_is_full", [False, True])
def test_an_offline_host_is_reported_and_asked_until_it_responds(disk_is_full):
    chain = Chain()
    request = chain.delegate()
    chain.second.take()
    chain.gamma.run(ev.SessionClosed(1, "link lost"))
    chain.beta.store_broken = disk_is_full
    chain.steer(host=chain.beta, by="human", task=chain.task)
    chain.beta.store_broken = False
    if disk_is_full:
        chain.beta.run(ev.StoreRecovered())
    chain.beta.start()
    chain.beta.open()
    chain.proceed(60)
    assert (outcome_of(chain.beta.sent(request)), len(chain.warnings)) == (Outcome.DELIVERED, 1)
    chain.gamma.open()
    chain.proceed()
    assert is_interrupted(chain.beta, request)
    chain.world.clock.advance(KEEP_MS / 1000)
    chain.beta.expire()
    assert not chain.beta.jobs


def test_a_shared_turn_goes_on_and_its_reply_wakes_nobody(chain):
    request, second = chain.delegate(), chain.second
    second.take()
    other = second.host.send("second", when="now")
    second.host.inject(other, "second")
    second.run(ev.HookDeliveryObserved(second.gid, (other,), second.turn))
    chain.cancel()
    assert (outcome_of(chain.beta.sent(request)), len(chain.warnings)) == (Outcome.DELIVERED, 1)
    chain.beta.deliveries.clear()
    second.end(b"42")
    chain.proceed()
    assert (outcome_of(chain.beta.sent(request)), chain.first.queued()) == (Outcome.ANSWERED, [])
    assert not [each for each in chain.beta.deliveries if each.row.gid == chain.first.gid]


def test_a_reply_that_is_already_queued_wakes_nobody(chain):
    chain.delegate()
    chain.second.take()
    chain.second.end(b"6 x 7")
    (reply,) = chain.first.queued()
    assert chain.steer(task=chain.task).reason == ""
    chain.beta.ready(reply.msg_id, "first")
    chain.proceed()
    assert chain.beta.state(reply.msg_id, "first") == "recalled(task-interrupted)"


def test_a_note_to_an_operator_stays_and_a_fetched_request_is_reported():
    chain = Chain()
    other = Model(chain.world, chain.alpha, "script", takes="pull", transport="pull")
    note, request = chain.first.send("human@gamma"), chain.delegate("script", is_call=True)
    chain.alpha.drain(other.name)
    chain.cancel()
    assert (chain.gamma.state(note, "human"), len(chain.warnings)) == ("waiting", 1)
    assert outcome_of(chain.beta.sent(request)) is Outcome.DELIVERED


def test_the_turn_in_which_the_sender_cancels_is_not_interrupted_by_the_question_that_started_it():
    chain = Chain()
    chain.first.end(b"Done.")
    boss = Model(chain.world, chain.alpha, "boss")
    boss.run(ev.AgentSeen(boss.gid, "working", True))
    chain.task = boss.send("first@beta")
    boss.end(b"Sent.")
    boss.wait(2)
    chain.first.take()
    question = chain.delegate("boss")
    boss.take()
    assert chain.steer(by="boss", task=chain.task).reason == ""
    chain.proceed()
    boss.end(b"Never mind.")
    chain.proceed()
    assert (outcome_of(chain.beta.sent(question)), chain.first.queued()) == (Outcome.ANSWERED, [])
