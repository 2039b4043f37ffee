"""Agents that delegate, with nobody watching: every task ends, and no exchange goes on for ever."""

import secrets

import pytest

from fleettrio.core.model.endings import END_DETAILS
from fleettrio.testing.settling import settle
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call, inbox, send, view, wait_state
from tests.support.e2e.hooked_agent import HookedAgent


@pytest.fixture
def start(fleet, room):
    """Start a fake Claude Code with a unique name and a scripted model. All are removed afterwards."""
    started = []

    def start(host, model, *options, **fields):
        name = f"agent-{secrets.token_hex(3)}"
        started.append(HookedAgent.start(room, fleet[host], name, *options, model=model, **fields))
        return started[-1]

    yield start
    for agent in started:
        agent.end()
        call(agent.host, "detach", name=agent.name, forget=True)


def answer_to(host, task):
    """Wait for a task's reply, and return its first line."""
    wait_state(host, task, "answered")
    (reply,) = wait_until("the reply is listed", lambda: [each for each in inbox(host) if each.re == task])
    return host.ok("show", reply.msg_id, "--body").text.splitlines()[0]


def delegating(to, *options):
    """Return a model that passes `job` on and ends its turn. It then reports the reply, or that there is none."""
    return f"""
        job) fleettrio send {to} job {" ".join(options)} >&2; echo Waiting.;;
        result*) echo "$body" | head -1;;
        *) echo "result: none";;
    """


def assert_at_rest(fleet, *agents):
    for agent in agents:
        agent.wait_status("idle")
    settle(fleet)
    assert [call(agent.host, "peek", agent=agent.name).queued for agent in agents] == [0] * len(agents)


def test_a_note_to_the_operator_does_not_hold_the_task(fleet, start):
    worker = start("beta", "job) fleettrio send human@alpha note >&2; fleettrio send human note >&2; echo 42;;")
    assert fleet["alpha"].ok("send", worker.name, "job", "--wait").text.strip() == "42"
    assert [event["code"] for event in worker.events("command")] == [0]


@pytest.mark.release
@pytest.mark.parametrize("option", ["--wait", ""], ids=["in-a-call", "between-turns"])
def test_a_worker_that_writes_to_its_waiting_lead_still_answers(fleet, start, option):
    worker = start("beta", "job) fleettrio send role:lead note >&2; echo 'result: 42';; *) echo 'result: 42';;")
    model = f"""
        job) fleettrio send {worker.name} job {option} 2> /dev/null | grep -o 'result:.*' || echo Waiting.;;
        *result*) echo "$body" | grep -m 1 result;;
        note) echo Noted.;;
    """
    lead = start("alpha", model, role="lead")
    assert answer_to(fleet["alpha"], send(fleet["alpha"], lead.name, "job").msg_id) == "result: 42"
    lead.wait_saw("│ note")
    worker.wait_saw("│ Noted.")
    assert_at_rest(fleet, lead, worker)


@pytest.mark.release
def test_a_pool_whose_members_all_ask_that_pool_finishes(fleet, start, tmp_path):
    model = f"""
        job) touch {tmp_path}/$PPID; until [ $(ls {tmp_path} | wc -l) = 2 ]; do sleep 0.1; done
             fleettrio send role:peer --any "opinion $$" >&2; echo Waiting.;;
        opinion*) echo "result: $$";;
        result*) echo 42;;
    """
    members = [start(host, model, role="peer") for host in ("alpha", "beta")]
    tasks = [send(fleet["alpha"], "role:peer", "job", any=True).msg_id for _ in range(3)]
    assert [answer_to(fleet["alpha"], task) for task in tasks] == ["42"] * 3
    assert_at_rest(fleet, *members)


@pytest.mark.parametrize("fails", [False, True])
def test_a_chain_of_three_returns_the_outcome_of_the_last(fleet, start, fails):
    third = start("beta", "job) echo '!fail';;" if fails else "job) echo 'result: 42';;")
    second = start("alpha", delegating(third.name))
    first = start("beta", delegating(second.name))
    task = send(fleet["alpha"], first.name, "job").msg_id
    assert answer_to(fleet["alpha"], task) == ("result: none" if fails else "result: 42")
    assert bool(second.saw(END_DETAILS["error"])) is fails
    assert_at_rest(fleet, first, second, third)


@pytest.mark.release
def test_a_lead_that_resends_whenever_its_worker_fails_is_held(fleet, start):
    worker = start("beta", "*) echo '!fail';;")
    lead = start("alpha", f'*) fleettrio send {worker.name} "attempt $$" >&2; echo Waiting.;;')
    task = send(fleet["alpha"], lead.name, "job", budget=4).msg_id

    wait_until("its sender sees that the loop guard holds it", lambda: "loop" in view(fleet["alpha"], task).waits_for)
    assert 2 <= len(worker.events("failed")) <= 4
    fleet["alpha"].ok("cancel", task, "--interrupt")


def test_an_interrupt_goes_down_a_chain_and_wakes_nobody(fleet, start):
    third = start("beta", "job) echo 'result: 42';;", "--hold")
    second = start("alpha", delegating(third.name))
    first = start("beta", delegating(second.name))
    alpha = fleet["alpha"]
    task = send(alpha, first.name, "job").msg_id
    third.wait_turns(1)
    for agent in (first, second):
        wait_until(f"{agent.name} waits", lambda agent=agent: agent.events("stopped"))
    assert alpha.agent(f"{second.name}@alpha").status == "working"

    alpha.ok("interrupt", f"{first.name}@beta")

    assert wait_state(alpha, task, "ended").detail == END_DETAILS["interrupt"]
    wait_until("the last turn is interrupted", lambda: third.events("interrupted"))
    assert_at_rest(fleet, first, second, third)
    assert [len(agent.turns()) for agent in (first, second, third)] == [1, 1, 1]


@pytest.mark.release
def test_a_member_of_a_pool_runs_one_subagent_at_a_time(fleet, start, tmp_path):
    subagent = f"mkdir {tmp_path}/lock && sleep 1 && rmdir {tmp_path}/lock && echo 42"
    start("beta", f"job) echo '!subagent {subagent}'; echo Started.;; *) echo \"$body\";;", role="builder")
    tasks = [send(fleet["alpha"], "role:builder", "job", any=True).msg_id for _ in range(3)]
    assert [answer_to(fleet["alpha"], task) for task in tasks] == ["42"] * 3
