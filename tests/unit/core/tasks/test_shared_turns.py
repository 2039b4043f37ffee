"""A turn that receives messages from several senders: who gets its final message, and who may end it."""

import pytest

from fleettrio.core.model import events as ev
from fleettrio.core.model import requests as ask
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.tasks.tracker import SHARED_REPLY_HEADER
from fleettrio.daemon.hooks.turn_tracker import TurnTracker
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.wire.bodies import SteerBody, SteeredBody
from tests.support.core.builders import TRACE, World, agent, fleet_of, gid_of
from tests.support.core.hook_delivery import HookClient

WORKER = gid_of("worker", "beta")
ANSWER = SHARED_REPLY_HEADER % 2 + b"private"


class Turn:
    """A turn of `worker` on beta. Without a name, the agent has no hooks."""

    def __init__(self, name, **grants):
        self.name, self.world = name, World("desk", "beta", "guest")
        self.desk, self.beta, self.guest = self.world.hosts
        self.desk.entities[gid_of("lead", "desk")] = agent("lead", "desk", takes="pull", transport="pull")
        for host in self.world.hosts:
            host.start()
        for host in self.world.hosts:
            host.trust(fleet_of(("desk", "beta", "guest"), rev=2, grants=grants))
        self.world.open()

    def receive(self, host, when="now", sender="human", wants_reply=True):
        task = host.send("worker@beta", sender=sender, wants_reply=wants_reply, when=when)
        self.world.settle()
        self.beta.inject(task, "worker")
        self.beta.run(ev.AgentSeen(WORKER, "working", observed=True))
        if self.name:
            self.beta.run(ev.TurnSeen(WORKER, self.name), ev.HookDeliveryObserved(WORKER, (task,), self.name))
        self.world.settle()
        return task

    def send(self, host, when="idle", wants_reply=True):
        msg_id = host.send("worker@beta", wants_reply=wants_reply, when=when)
        self.world.settle()
        return msg_id

    def report(self, *ids):
        seen = ev.AgentSeen(WORKER, "working", observed=True)
        self.beta.run(seen, ev.TurnSeen(WORKER, self.name), ev.HookDeliveryObserved(WORKER, ids, self.name))
        self.world.settle()

    def end(self):
        ids = tuple(self.beta.new_id() for _ in range(self.beta.gateway.open_task_count(WORKER)))
        self.beta.run(
            ev.TurnEnded(WORKER, b"private", "done", ids, self.name), ev.AgentSeen(WORKER, "idle", observed=True)
        )
        self.world.settle()

    def steer(self, host, op, by="human", **fields):
        """Return the reason for which a request is refused, or "" if it is carried out."""
        call, body = host.call(), SteerBody(op=op, agent=WORKER, by=host.gid(by), **fields)
        host.run(ask.SteerRequested(call, self.beta.name, body, host.new_id(), TRACE))
        self.world.settle()
        if self.beta.steers:
            self.beta.run(ev.Steered(self.beta.steers.pop().job, SteeredBody(result={})))
            self.world.settle()
        return host.results[call].reason


def replies(host, task):
    return [host.bodies[key] for key, row in host.ledger.items() if row.re == task]


with_and_without_hooks = pytest.mark.parametrize("name", ["t1", ""])


def test_an_unreported_task_of_its_own_does_not_give_a_sender_another_hosts_turn():
    turn = Turn("")
    for host in (turn.guest, turn.desk):  # no hook reports either
        turn.receive(host)
    turn.name = "t1"
    joined = turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])


@with_and_without_hooks
def test_joining_sender_does_not_get_the_output_of_a_failed_turn(name):
    turn = Turn(name)
    first, joined = turn.receive(turn.desk, "idle"), turn.receive(turn.guest)
    turn.beta.run(ev.TurnEnded(WORKER, b"private", "error", (), name, "overloaded"))
    turn.world.settle()
    details = turn.desk.sent(first).detail, turn.guest.sent(joined).detail
    assert [("overloaded" in one, "private" in one) for one in details] == [(True, True), (True, False)]


@with_and_without_hooks
def test_joining_sender_gets_a_reason_and_the_first_task_its_answer(name):
    turn = Turn(name, guest=["interrupt", "approve", "own"])
    first, joined = turn.receive(turn.desk, "idle"), turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.desk, first), replies(turn.guest, joined)) == ([ANSWER], [])
    assert (turn.guest.sent(joined).answer, turn.guest.sent(joined).detail) == ("ended", END_DETAILS["joined"])


@with_and_without_hooks
def test_host_that_may_peek_shares_the_answer(name):
    turn = Turn(name, guest=["peek"])
    first, joined = turn.receive(turn.desk, "idle"), turn.receive(turn.guest)
    turn.end()
    assert replies(turn.desk, first) == replies(turn.guest, joined) == [ANSWER]


@with_and_without_hooks
@pytest.mark.parametrize("wants_reply", [True, False])
def test_turn_stays_private_without_an_open_task(name, wants_reply):
    turn = Turn(name)
    first = turn.receive(turn.desk, "idle", wants_reply=wants_reply)
    if wants_reply:
        turn.beta.reply(first, "worker")
    joined = turn.receive(turn.guest)
    assert turn.steer(turn.guest, "interrupt", task=joined) == "not-granted"
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).answer) == ([], "ended")


def test_turn_stays_private_across_a_restart():
    turn = Turn("t1")
    turn.receive(turn.desk, "idle", wants_reply=False)
    joined = turn.receive(turn.guest)
    turn.beta.start()
    turn.beta.open()
    turn.end()
    turn.beta.wait(11)
    turn.world.settle()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).answer) == ([], "ended")


@with_and_without_hooks
def test_urgent_task_for_an_idle_agent_has_its_own_turn(name):
    turn = Turn(name)
    turn.receive(turn.desk, "idle")
    turn.end()
    task = turn.receive(turn.guest)
    turn.end()
    assert replies(turn.guest, task) == [b"private"]


@with_and_without_hooks
def test_joining_sender_cannot_end_the_first_task(name):
    turn = Turn(name, guest=["peek"])
    first, joined = turn.receive(turn.desk, "idle"), turn.receive(turn.guest)
    assert turn.steer(turn.guest, "interrupt", task=joined) == "not-granted"
    assert turn.steer(turn.guest, "turn") == "not-granted"
    turn.end()
    assert replies(turn.desk, first) == [ANSWER]


def test_first_sender_cannot_end_a_task_that_joined():
    turn = Turn("t1")
    first, _ = turn.receive(turn.guest, "idle"), turn.receive(turn.desk)
    assert turn.steer(turn.guest, "interrupt", task=first) == "not-granted"


@with_and_without_hooks
def test_agent_cannot_end_its_operators_task_but_the_operator_can_end_both(name):
    turn = Turn(name)
    turn.receive(turn.desk, "idle")
    joined = turn.receive(turn.desk, sender="lead")
    assert turn.steer(turn.desk, "interrupt", "lead", task=joined) == "not-yours"
    assert turn.steer(turn.desk, "interrupt", task=joined) == ""


def test_sender_cannot_end_a_turn_that_the_operator_typed():
    turn = Turn("t1")
    turn.beta.run(ev.TurnSeen(WORKER, "t1"), ev.PromptTyped(WORKER, turn="t1"))
    assert turn.steer(turn.guest, "interrupt", task=turn.receive(turn.guest)) == "not-granted"


def test_local_setting_overrides_every_steering_grant():
    turn = Turn("t1", guest=["peek", "interrupt", "approve"])
    turn.beta.allows_steering = False
    turn.beta.start()
    turn.beta.open()
    turn.receive(turn.desk, "idle")
    joined = turn.receive(turn.guest)
    assert {turn.steer(turn.guest, op) for op in ("peek", "turn", "approve", "deny")} == {"steering-off"}
    assert turn.steer(turn.beta, "peek") == ""
    turn.end()
    assert replies(turn.guest, joined) == []
    turn.name = "t2"
    assert turn.steer(turn.guest, "interrupt", task=turn.receive(turn.guest, "idle")) == ""


def restart(turn):
    turn.beta.start()
    turn.beta.open()
    turn.world.settle()


def test_operators_turn_stays_private_after_a_restart():
    turn = Turn("t1", guest=["peek"])
    turn.beta.run(ev.AgentSeen(WORKER, "working", True), ev.TurnSeen(WORKER, "t1"), ev.PromptTyped(WORKER, turn="t1"))
    restart(turn)
    joined = turn.receive(turn.guest)
    assert turn.steer(turn.guest, "interrupt", task=joined) == "not-granted"
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["typed"])
    restart(turn)
    continued = turn.receive(turn.guest)  # a hook can continue the turn under the same name
    turn.end()
    assert replies(turn.guest, continued) == [b"private"]


def test_a_task_of_the_operators_finished_turn_does_not_own_the_next_after_a_restart():
    turn = Turn("t1")
    turn.receive(turn.desk, "idle")
    turn.beta.run(ev.PromptTyped(WORKER, turn="t1"))
    restart(turn)
    turn.beta.run(ev.TurnSeen(WORKER, "t1"))
    turn.end()
    turn.name = "t2"
    own = turn.receive(turn.guest)
    turn.end()
    assert replies(turn.guest, own) == [b"private"]


@pytest.mark.parametrize("is_ended", [False, True])
def test_queued_prompt_is_remembered_until_the_next_turn(is_ended):
    turn = Turn("t1")
    turn.beta.run(ev.TurnSeen(WORKER, "t1"), ev.PromptTyped(WORKER, "t1", is_queued=True))
    if is_ended:
        turn.end()
    restart(turn)
    gateway = turn.beta.gateway
    hooks = TurnTracker.from_store(WORKER, "", gateway)
    if not is_ended:
        turn.beta.run(*hooks.observe(HookEvent(kind=EventType.TURN_ENDED, name="", turn="t1"), 1.0).events)
        turn.end()
    turn.beta.run(*hooks.observe(HookEvent(kind=EventType.TOOL_USE, name="", turn="t2"), 2.0).events)
    turn.name = "t2"
    joined = turn.receive(turn.guest)
    turn.end()
    assert (turn.guest.sent(joined).detail, gateway.has_queued_prompt(WORKER)) == (END_DETAILS["typed"], False)


@with_and_without_hooks
@pytest.mark.parametrize("wants_reply", [False, True])
def test_another_hosts_turn_stays_private_after_a_restart(name, wants_reply):
    turn = Turn(name)
    turn.beta.run(ask.AttachRequested(turn.beta.call(), agent("worker", "beta", harness="claude")))
    turn.receive(turn.desk, "idle", wants_reply=wants_reply)
    restart(turn)
    joined = turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])
    turn.name = name and "t2"
    own = turn.receive(turn.guest)
    turn.end()
    assert replies(turn.guest, own) == [b"private"]


@pytest.mark.parametrize("is_idle", [False, True])
def test_a_now_task_behind_another_hosts_unreported_task_is_answered_only_if_the_agent_was_idle(is_idle):
    turn = Turn("t0")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"))
    turn.name = ""
    turn.receive(turn.desk)  # no hook reports it
    if is_idle:
        turn.name = "t0"
        turn.end()
    turn.name = "t1"
    task = turn.receive(turn.guest)
    turn.end()
    expected = ([b"private"], "") if is_idle else ([], END_DETAILS["joined"])
    assert (replies(turn.guest, task), turn.guest.sent(task).detail) == expected


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("wants_reply", [False, True])
@pytest.mark.parametrize("reported", ["joined first", "only joined", "in order"])
def test_the_order_of_reports_does_not_decide_whose_turn_it_is(reported, wants_reply, restarts):
    turn = Turn("t0")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"))
    turn.end()
    turn.name = ""
    first, joined = turn.receive(turn.desk, "now", wants_reply=wants_reply), turn.receive(turn.guest)
    if restarts:
        restart(turn)
    turn.name = "t1"
    for msg_id in {"joined first": (joined, first), "only joined": (joined,), "in order": (first, joined)}[reported]:
        turn.report(msg_id)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])
    assert replies(turn.desk, first) == ([ANSWER] if wants_reply and reported != "only joined" else [])


def test_two_hooks_that_waited_for_a_stalled_daemon_give_the_turn_to_neither_host():
    turn = Turn("t1")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"), ev.AgentSeen(WORKER, "working", observed=True))
    first, second = turn.send(turn.desk, "turn"), turn.send(turn.guest, "turn")
    client = HookClient(turn.beta)
    assert [client.fetch(ends_turn=True) for _ in range(2)] == [[first], [second]]
    turn.report(first, second)
    turn.end()
    assert (replies(turn.desk, first), replies(turn.guest, second)) == ([], [])
    assert (turn.desk.sent(first).detail, turn.guest.sent(second).detail) == (END_DETAILS["joined"],) * 2


def test_a_turn_that_two_hosts_lead_answers_neither():
    turn = Turn("t1")
    first = turn.receive(turn.desk, "idle")
    second = turn.receive(turn.guest, "idle")  # the transport took the agent for idle
    turn.end()
    assert (turn.desk.sent(first).detail, turn.guest.sent(second).detail) == (END_DETAILS["joined"],) * 2


@pytest.mark.parametrize("is_shown", [False, True])
def test_a_task_for_a_busy_agent_owns_the_next_turn_only_if_the_transcript_shows_that(is_shown):
    turn = Turn("t1")
    turn.receive(turn.desk, "idle")
    task = turn.send(turn.guest, "now")
    turn.beta.inject(task, "worker")  # the client queues it
    turn.end()
    turn.name = "t2"
    turn.report(task)
    first = task if is_shown else None
    turn.beta.run(ev.TurnEnded(WORKER, b"its own", "done", (turn.beta.new_id(),), "t2", first_task=first))
    turn.world.settle()
    expected = ([b"its own"], "") if is_shown else ([], END_DETAILS["joined"])
    assert (replies(turn.guest, task), turn.guest.sent(task).detail) == expected


@pytest.mark.parametrize("sender", ["guest", "desk"])
def test_a_wake_up_behind_another_hosts_unseen_message_leads_no_turn(sender):
    turn = Turn("t0")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"))
    turn.name = ""
    turn.receive(turn.desk, wants_reply=False)  # it begins t1, of which no hook reports
    turn.name = "t0"
    turn.end()  # a late hook, after which the agent seems idle
    task = turn.send(host := getattr(turn, sender))
    assert HookClient(turn.beta).fetch(via="rewake") == [task]
    turn.name = "t1"
    turn.report(task)
    turn.end()
    assert replies(host, task) == ([b"private"] if host is turn.desk else [])


def test_a_reply_does_not_put_its_hosts_task_ahead_of_another_hosts():
    turn = Turn("t1")
    turn.beta.run(ev.AgentSeen(WORKER, "blocked", observed=True))
    note = turn.beta.send("human@guest", sender="worker", wants_reply=False)
    turn.world.settle()
    reply = turn.guest.reply(note, "human")
    turn.world.settle()
    first, second = turn.send(turn.desk, "now"), turn.send(turn.guest, "now")
    assert HookClient(turn.beta).fetch(ends_turn=True) == [reply, first, second]
    turn.report(reply, first, second)
    turn.end()
    assert (replies(turn.guest, second), turn.guest.sent(second).detail) == ([], END_DETAILS["joined"])


def test_the_transport_writes_nothing_if_a_hook_has_taken_a_message_since_its_check():
    turn = Turn("t1")
    turn.beta.run(ev.AgentSeen(WORKER, "idle", observed=True))
    checked = turn.send(turn.guest)
    taken = turn.send(turn.desk, "turn")
    assert HookClient(turn.beta).fetch(whens=frozenset({"turn"}), ends_turn=True) == [taken]
    turn.beta.ready(checked, "worker")
    assert turn.beta.state(checked, "worker") == "waiting"
    turn.report(taken)
    turn.end()
    turn.beta.inject(checked, "worker")
    turn.name = "t2"
    turn.report(checked)
    turn.end()
    assert replies(turn.desk, taken) == replies(turn.guest, checked) == [b"private"]


@pytest.mark.parametrize(
    ("sender", "grants", "is_needed"), [("guest", [], True), ("guest", ["peek"], False), ("desk", [], False)]
)
def test_only_a_task_that_may_not_read_the_turn_needs_an_explicit_reply(sender, grants, is_needed):
    turn = Turn("t1", guest=grants)
    turn.receive(turn.desk, "idle")
    task = turn.send(getattr(turn, sender), "now")
    turn.beta.ready(task, "worker")
    tracker = turn.beta.gateway.components.task_tracker
    assert tracker.needs_explicit_reply(turn.beta.ledger[task, WORKER]) is is_needed


def test_a_guess_that_its_unreported_task_began_a_turn_does_not_give_a_host_that_turn():
    turn = Turn("t0")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"))
    turn.name = ""
    turn.receive(turn.guest)  # no hook reports it
    turn.name = "t1"
    turn.receive(turn.desk)
    joined = turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("sender", ["guest", "desk"])
def test_a_turn_that_either_of_two_hosts_may_have_begun_answers_neither(restarts, sender):
    turn = Turn("t0")
    turn.beta.run(ask.AttachRequested(turn.beta.call(), agent("worker", "beta", harness="claude")))
    turn.beta.run(ev.TurnSeen(WORKER, "t0"))
    turn.end()
    turn.name = ""
    turn.receive(turn.guest, "idle")  # no hook reports it
    turn.name = "t1"
    turn.receive(turn.desk, wants_reply=False)
    if restarts:
        restart(turn)
    host = getattr(turn, sender)
    joined = turn.receive(host)
    turn.end()
    assert (replies(host, joined), host.sent(joined).detail) == ([], END_DETAILS["joined"])


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("via", ["poll", "hook"])
@pytest.mark.parametrize("sender", ["guest", "desk"])
def test_a_task_that_is_fetched_during_a_notes_turn_is_answered_only_for_that_host(restarts, via, sender):
    turn = Turn("t1")
    turn.beta.run(ask.AttachRequested(turn.beta.call(), agent("worker", "beta", harness="claude")))
    turn.receive(turn.desk, "idle", wants_reply=False)
    if restarts:
        restart(turn)
    host = getattr(turn, sender)
    task = turn.send(host)
    client = HookClient(turn.beta)
    assert client.received(client.poll() if via == "poll" else client.hook()) == [task]
    turn.report(task)
    turn.end()
    expected = ([b"private"], "") if host is turn.desk else ([], END_DETAILS["joined"])
    assert (replies(host, task), host.sent(task).detail) == expected


@pytest.mark.parametrize(("via", "when"), [("rewake", "idle"), ("rewake", "turn"), ("hook", "turn")])
def test_a_task_behind_another_hosts_note_gets_a_turn_of_its_own(via, when):
    turn = Turn("t1")
    turn.beta.run(ev.AgentSeen(WORKER, "idle", observed=True))
    note = turn.send(turn.desk, when, wants_reply=False)
    task = turn.send(turn.guest, when)
    later = turn.send(turn.guest, when, wants_reply=False)
    client = HookClient(turn.beta)
    for turn.name, msg_id in (("t1", note), ("t2", task), ("t3", later)):
        assert client.fetch(via=via, ends_turn=via == "hook") == [msg_id]
        turn.report(msg_id)
        turn.end()
    assert replies(turn.guest, task) == [b"private"]


def test_a_hook_takes_nothing_from_another_host_while_a_write_is_in_flight():
    turn = Turn("t1")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"), ev.AgentSeen(WORKER, "idle", observed=True))
    client = HookClient(turn.beta)
    first = turn.send(turn.desk, "now")
    turn.beta.ready(first, "worker")
    joined = turn.send(turn.guest, "now")
    assert client.fetch(ends_turn=True) == []
    turn.beta.run(ev.Injected(WORKER, first, "submitted", "tmux"))
    assert client.fetch() == [joined]
    turn.report(joined)
    turn.report(first)
    turn.end()
    assert (replies(turn.desk, first), replies(turn.guest, joined)) == ([ANSWER], [])


def test_a_hooks_unreported_message_may_have_begun_the_turn_after_one_whose_end_was_missed():
    turn = Turn("t1")
    turn.receive(turn.guest, "idle", wants_reply=False)
    first = turn.send(turn.desk, "turn", wants_reply=False)
    joined = turn.send(turn.guest, "now")
    assert HookClient(turn.beta).fetch() == [first, joined]
    turn.name = "t2"
    turn.report(joined)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])


def test_a_wake_up_that_started_no_turn_takes_no_answer_from_the_next_task():
    turn = Turn("t1")
    turn.beta.run(ev.TurnSeen(WORKER, "t0"), ev.AgentSeen(WORKER, "idle", observed=True))
    lost = turn.send(turn.desk, wants_reply=False)
    assert HookClient(turn.beta).fetch(via="rewake") == [lost]
    turn.beta.wait(11)
    task = turn.receive(turn.guest)
    turn.end()
    assert replies(turn.guest, task) == [b"private"]


def test_a_turn_that_a_reply_for_another_hosts_failed_task_began_stays_private():
    turn = Turn("t1")
    first = turn.receive(turn.desk, "idle")
    request = turn.beta.send("human@guest", sender="worker")
    turn.beta.run(ev.TurnEnded(WORKER, None, "interrupt", (turn.beta.new_id(),), "t1"))
    turn.beta.run(ev.AgentSeen(WORKER, "idle", observed=True))
    turn.world.settle()
    assert turn.desk.sent(first).answer == "ended"
    turn.name, reply = "t2", turn.guest.reply(request, "human")
    turn.world.settle()
    turn.beta.inject(reply, "worker")
    turn.report(reply)
    joined = turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])


def test_a_reply_does_not_give_its_host_the_answer_to_another_hosts_task():
    turn = Turn("t1")
    request = turn.beta.send("human@guest", sender="worker")
    turn.world.settle()
    turn.guest.reply(request, "human")
    turn.world.settle()
    (reply,) = (msg_id for (msg_id, _), row in turn.beta.ledger.items() if row.re == request and row.gid == WORKER)
    turn.beta.inject(reply, "worker")
    turn.report(reply)
    turn.receive(turn.desk)
    joined = turn.receive(turn.guest)
    turn.end()
    assert (replies(turn.guest, joined), turn.guest.sent(joined).detail) == ([], END_DETAILS["joined"])
