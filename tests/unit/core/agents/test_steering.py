"""Who may see and steer an agent, and which turn an interrupt reaches."""

import pytest

from fleettrio.core.agents.steering import MAX_JOBS
from fleettrio.core.model import actions as do
from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.model.envelopes import control
from fleettrio.wire.bodies import SteerBody, SteeredBody
from fleettrio.wire.kinds import Kind
from tests.support.core.builders import TRACE, World, agent, fleet_of, gid_of

WORKER = gid_of("worker", "beta")
DONE = SteeredBody(result={})


class Fleet:
    """`worker` on beta, with alpha and gamma as other hosts."""

    def __init__(self, transport="tmux", **grants):
        self.world = World("alpha", "beta", "gamma")
        self.alpha, self.beta, self.gamma = self.world.hosts
        self.beta.entities[WORKER] = agent("worker", "beta", transport=transport)
        self.beta.start()
        for host in self.world.hosts:
            host.trust(fleet_of(("alpha", "beta", "gamma"), rev=2, grants=grants))
        self.world.open()

    def request(self, host, op, by="human", *, settle=True, **fields):
        call, body = host.call(), SteerBody(op=op, agent=WORKER, by=host.gid(by), **fields)
        host.run(ask.SteerRequested(call, self.beta.name, body, host.new_id(), TRACE))
        if settle:
            self.world.settle()
        return call

    def finish(self, response=DONE):
        self.beta.run(ev.Steered(self.beta.steers.pop(0).job, response))
        self.world.settle()

    def reason(self, host, op, by="human", **fields):
        """Return the reason for which a request is refused, or "" if it is carried out."""
        call = self.request(host, op, by, **fields)
        if self.beta.steers:
            self.finish()
        return host.results[call].reason

    def turn(self):
        return self.beta.results[self.request(self.beta, "turn")].result["turn"]

    def start_task(self, host, sender="human", turn=""):
        task = host.send("worker@beta", sender=sender, wants_reply=True)
        self.world.settle()
        self.beta.inject(task, "worker")
        self.beta.run(ev.AgentSeen(WORKER, "working", observed=True))
        if turn:
            self.beta.run(ev.TurnSeen(WORKER, turn), ev.HookDeliveryObserved(WORKER, (task,), turn))
        self.world.settle()
        return task

    def begin_write(self, host, when="idle"):
        task = host.send("worker@beta", wants_reply=True, when=when)
        self.world.settle()
        self.beta.ready(task, "worker")
        return task

    def recover_store(self):
        self.beta.store_broken = False
        self.beta.run(ev.StoreRecovered())
        self.world.settle()

    def end_turn(self, turn=""):
        self.beta.run(ev.TurnEnded(WORKER, None, "done", turn=turn), ev.AgentSeen(WORKER, "idle", observed=True))


@pytest.mark.parametrize(("op", "grant"), [("peek", "peek"), ("approve", "approve"), ("deny", "approve")])
def test_peek_and_decisions_need_an_operator_and_the_grant(op, grant):
    fleet = Fleet(alpha=[grant], gamma={"peek", "interrupt", "approve"} - {grant})
    assert fleet.reason(fleet.alpha, op) == ""
    assert fleet.reason(fleet.beta, op) == ""
    assert fleet.reason(fleet.alpha, op, "lead") == "not-a-person"
    assert fleet.reason(fleet.beta, op, "worker") == "not-a-person"
    assert fleet.reason(fleet.gamma, op) == "not-granted"


def test_a_host_cannot_name_another_hosts_operator():
    fleet = Fleet(alpha=["peek"])
    call, body = fleet.alpha.call(), SteerBody(op="peek", agent=WORKER, by=fleet.beta.gid("human"))
    fleet.alpha.run(ask.SteerRequested(call, fleet.beta.name, body, fleet.alpha.new_id(), TRACE))
    fleet.world.settle()
    assert fleet.alpha.results[call].reason == "not-a-person"


@pytest.mark.parametrize("turn", ["", "t1"])
def test_sender_interrupts_its_own_task_without_a_grant(turn):
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha, "lead", turn)
    assert fleet.reason(fleet.gamma, "interrupt", task=task) == "not-granted"
    assert fleet.reason(fleet.gamma, "turn") == "not-granted"
    assert fleet.reason(fleet.beta, "interrupt", "worker", turn=fleet.turn()) == "not-yours"
    call = fleet.request(fleet.alpha, "interrupt", "lead", task=task)
    fleet.finish()
    assert list(fleet.alpha.results[call].result["tasks"]) == [task]
    assert fleet.alpha.sent(task).answer == "ended"
    assert [(entry.what, entry.msg_id) for entry in fleet.beta.journal if entry.what == "interrupt"] == [
        ("interrupt", task)
    ]


def test_a_task_that_a_hook_has_just_taken_protects_the_turn():
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha, "lead", "t1")
    other = fleet.gamma.send("worker@beta", when="now")
    fleet.world.settle()
    limits = {"whens": frozenset({"now"}), "max_chars": 9_000, "max_messages": 1}
    fleet.beta.run(ask.HookDeliveryRequested(call=fleet.beta.call(), session="hook", gid=WORKER, via="hook", **limits))
    assert fleet.beta.state(other, "worker") == "injecting"
    assert fleet.reason(fleet.alpha, "interrupt", "lead", task=task) == "not-yours"


def test_agent_cannot_use_its_hosts_grant():
    fleet = Fleet(alpha=["interrupt"])
    fleet.start_task(fleet.gamma)
    assert fleet.reason(fleet.alpha, "interrupt", "lead", turn=fleet.turn()) == "not-yours"
    assert fleet.reason(fleet.alpha, "interrupt", turn=fleet.turn()) == ""


def test_reply_gives_no_right_to_interrupt_the_turn_that_reads_it():
    fleet = Fleet()
    question = fleet.beta.send("lead@alpha", sender="worker", wants_reply=True)
    fleet.world.settle()
    fleet.alpha.drain("lead")
    reply = fleet.alpha.reply(question, "lead")
    fleet.world.settle()
    fleet.beta.inject(reply, "worker")
    assert fleet.reason(fleet.alpha, "interrupt", "lead", task=reply) == "not-yours"


@pytest.mark.parametrize(("first", "second"), [("", ""), ("t1", "t2"), ("t1", "t1")])
def test_late_interrupt_never_reaches_a_later_turn(first, second):
    fleet = Fleet(alpha=["interrupt"])
    task = fleet.start_task(fleet.alpha, turn=first)
    calls = [
        fleet.request(fleet.alpha, "interrupt", settle=False, **name)
        for name in ({"turn": fleet.turn()}, {"task": task})
    ]
    delayed = fleet.alpha.pop_publishes()
    fleet.end_turn(first)
    later = fleet.start_task(fleet.alpha, turn=second)
    for publish in delayed:
        fleet.world.route(fleet.alpha, publish)
    fleet.world.settle()
    assert [fleet.alpha.results[call].reason for call in calls] == ["turn-over", "turn-over"]
    assert not fleet.beta.steers
    assert fleet.alpha.sent(later).answer == ""


def test_turn_keeps_its_task_but_not_its_id_across_a_restart():
    fleet = Fleet()
    task, turn = fleet.start_task(fleet.alpha, turn="t1"), fleet.turn()
    fleet.beta.start()
    fleet.beta.open()
    assert fleet.reason(fleet.beta, "interrupt", turn=turn) == "turn-over"
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == ""


def test_task_that_no_hook_has_reported_is_not_part_of_the_running_turn():
    fleet = Fleet()
    fleet.beta.run(ev.TurnSeen(WORKER, "typed"))
    task = fleet.start_task(fleet.alpha)
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == "not-started"


def test_turn_can_be_interrupted_after_its_task_was_answered():
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha, turn="t1")
    fleet.beta.reply(task, "worker")
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == ""
    assert fleet.beta.row(task, "worker").answer == "answered"


@pytest.mark.parametrize("response", [DONE, SteeredBody(reason="not-interrupted")])
def test_nothing_is_delivered_until_the_interrupt_has_finished(response):
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha)
    fleet.request(fleet.alpha, "interrupt", task=task)
    assert fleet.alpha.results[fleet.request(fleet.alpha, "interrupt", task=task)].reason == "busy"
    fleet.beta.deliveries.clear()
    later = fleet.beta.send("worker", when="now")
    assert not fleet.beta.deliveries
    fleet.finish(response)
    assert [action.row.msg_id for action in fleet.beta.deliveries] == [later]
    assert fleet.alpha.sent(task).answer == ("" if response.reason else "ended")


def test_command_is_interrupted_before_its_delivery_is_reported():
    fleet = Fleet("process")
    task = fleet.alpha.send("worker@beta", wants_reply=True)
    fleet.world.settle()
    fleet.beta.ready(task, "worker")
    call = fleet.request(fleet.alpha, "interrupt", task=task)
    fleet.finish(SteeredBody(reason="turn-over"))
    assert fleet.alpha.results[call].reason == "not-started"
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == ""
    fleet.beta.finish_write(task, "worker")
    fleet.world.settle()
    assert fleet.alpha.sent(task).answer == "ended"


@pytest.mark.parametrize("turn", ["", "t1"])
def test_interrupt_is_refused_while_a_message_is_being_typed(turn):
    fleet = Fleet()
    fleet.start_task(fleet.gamma, turn=turn)
    task = fleet.begin_write(fleet.gamma, "now")
    assert fleet.reason(fleet.beta, "turn") == "not-started"
    assert fleet.reason(fleet.gamma, "interrupt", task=task) == "not-started"
    fleet.beta.finish_write(task, "worker")
    assert fleet.reason(fleet.beta, "interrupt", turn=fleet.turn()) == ""


def test_message_for_an_idle_agent_starts_a_turn_even_if_the_end_of_the_last_was_not_reported():
    fleet = Fleet()
    first, turn = fleet.start_task(fleet.alpha, turn="t1"), fleet.turn()
    second = fleet.start_task(fleet.gamma)
    assert fleet.reason(fleet.beta, "interrupt", turn=turn) == "turn-over"
    fleet.beta.run(ev.TurnSeen(WORKER, "t1"), ev.HookDeliveryObserved(WORKER, (first,), "t1"))  # a late hook
    assert fleet.reason(fleet.alpha, "interrupt", task=first) == "turn-over"
    fleet.beta.run(ev.TurnSeen(WORKER, "t2"), ev.HookDeliveryObserved(WORKER, (second,), "t2"))
    assert fleet.reason(fleet.gamma, "interrupt", task=second) == ""


def test_turn_keeps_a_message_that_a_hook_reported_before_the_transport():
    fleet = Fleet()
    task = fleet.begin_write(fleet.alpha)
    fleet.beta.run(ev.TurnSeen(WORKER, "t1"), ev.HookDeliveryObserved(WORKER, (task,), "t1"))
    turn = fleet.turn()
    fleet.beta.finish_write(task, "worker")
    assert fleet.turn() == turn
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == ""


def test_late_confirmation_of_a_polled_message_gives_no_right_to_the_running_turn():
    fleet = Fleet()
    task = fleet.alpha.send("worker@beta", wants_reply=True)
    fleet.world.settle()
    offered = fleet.beta.pull("worker")
    fleet.beta.run(ev.AgentSeen(WORKER, "working", observed=True))
    fleet.beta.confirm(offered.cursor)
    assert fleet.beta.state(task, "worker") == "injected"
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == "turn-over"


def test_write_that_was_rolled_back_leaves_no_turn():
    fleet = Fleet("process")
    task = fleet.alpha.send("worker@beta", wants_reply=True)
    fleet.world.settle()
    fleet.beta.store_broken = True
    commit = fleet.beta.gateway.decide(ev.AgentReserved(WORKER, task), fleet.world.clock.now)
    assert fleet.turn()
    fleet.beta.perform(commit)
    assert fleet.reason(fleet.beta, "turn") == "no-turn"


@pytest.mark.parametrize("is_reported", [True, False])
def test_interrupt_during_a_store_failure_succeeds_and_its_task_ends_after_recovery(is_reported):
    fleet = Fleet("process")
    task = fleet.begin_write(fleet.alpha)
    if is_reported:
        fleet.beta.finish_write(task, "worker")
    fleet.beta.store_broken = True
    assert fleet.reason(fleet.beta, "interrupt", task=task) == ""
    if not is_reported:
        fleet.beta.finish_write(task, "worker")
    assert fleet.beta.row(task, "worker").answer == ""
    fleet.recover_store()
    assert (fleet.alpha.sent(task).answer, fleet.alpha.sent(task).detail) == ("ended", END_DETAILS["interrupt"])


def test_decision_is_reported_even_if_it_cannot_be_journaled():
    fleet = Fleet()
    fleet.beta.store_broken = True
    call = fleet.request(fleet.beta, "approve", request="r1")
    fleet.finish()
    assert (fleet.beta.results[call], fleet.beta.resolved[call]) == (DONE, 1)


@pytest.mark.parametrize("response", [DONE, SteeredBody(reason="turn-over")])
def test_agent_that_restarts_during_an_interrupt_gets_its_next_task(response):
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha)
    fleet.request(fleet.alpha, "interrupt", task=task)
    fleet.beta.run(ev.AgentSeen(WORKER, "away"), ev.AgentSeen(WORKER, "idle"))
    later = fleet.beta.send("worker", wants_reply=True)
    fleet.finish(response)
    fleet.beta.inject(later, "worker")
    assert fleet.alpha.sent(task).detail == END_DETAILS["session"]
    assert (fleet.beta.state(later, "worker"), fleet.beta.row(later, "worker").answer) == ("injected", "")


def test_interrupt_of_an_agent_that_is_removed_meanwhile_completes():
    fleet = Fleet()
    task = fleet.start_task(fleet.alpha)
    call = fleet.request(fleet.alpha, "interrupt", task=task)
    fleet.beta.run(ask.DetachRequested(fleet.beta.call(), WORKER, forget=True))
    fleet.finish()
    assert (fleet.alpha.results[call].reason, fleet.alpha.sent(task).answer) == ("", "ended")
    assert fleet.reason(fleet.alpha, "interrupt", task=task) == "recipient-gone"


def test_duplicate_request_is_carried_out_once():
    fleet = Fleet(alpha=["approve"])
    fleet.request(fleet.alpha, "approve", request="r1", settle=False)
    [publish] = fleet.alpha.pop_publishes()
    for _ in range(2):
        fleet.beta.receive(fleet.alpha.signed(publish))
    assert len(fleet.beta.steers) == 1


def test_only_the_host_that_was_asked_can_respond():
    fleet = Fleet(alpha=["peek"])
    call = fleet.request(fleet.alpha, "peek", settle=False)
    [publish] = fleet.alpha.pop_publishes()
    me, now = fleet.gamma.gateway.settings.me, fleet.world.clock.now
    envelope = control(me, Kind.STEERED, fleet.alpha.name, trace_id=TRACE, now=now, re=publish.envelope.msg_id)
    fleet.alpha.receive(fleet.gamma.signed(fleet.gamma.gateway.links.publish(None, envelope, DONE.to_bytes())))
    fleet.alpha.wait(6)
    assert isinstance(fleet.alpha.results[call], do.Fail)
    assert (fleet.alpha.results[call].code, fleet.alpha.results[call].reason) == (8, "host-silent")


def test_refusals_of_requests_that_cannot_be_served():
    fleet = Fleet(alpha=["peek", "interrupt"])
    assert fleet.reason(fleet.alpha, "turn") == "no-turn"
    assert fleet.reason(fleet.alpha, "rewind") == "unknown-kind"
    calls = [fleet.request(fleet.alpha, "peek") for _ in range(MAX_JOBS + 1)]
    assert fleet.alpha.results[calls[-1]].reason == "busy"


@pytest.mark.parametrize("where", ["alpha", "beta"])
@pytest.mark.parametrize(("by", "waits", "expected"), [("human", False, 1), ("human", True, 0), ("sender", False, 0)])
def test_a_sender_is_warned_of_an_interrupt_unless_it_already_knows(where, by, waits, expected):
    fleet = Fleet(gamma=["interrupt"])
    host = getattr(fleet, where)
    task = fleet.start_task(host)
    if waits:
        host.run(ask.WaitRequested(host.call(), 1, host.gid("human"), (host.sent(task),), "answer"))
    assert fleet.reason(host if by == "sender" else fleet.gamma, "interrupt", turn=fleet.turn()) == ""
    host.wait(60)
    warnings = list(host.gateway.ledger.queue(host.gid("human")))
    assert [(row.trace_id, row.wants_reply) for row in warnings] == [(host.sent(task).trace_id, False)] * expected
