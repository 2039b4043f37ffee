"""A fake Claude Code's own question, through the real hook program and the command line."""

import json

import pytest

from fleettrio.ids import short_id
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, inbox, send, take, view, wait_injected, wait_state
from tests.support.e2e.hooked_agent import HookedAgent

QUESTION = {"tool_name": "AskUserQuestion", "tool_input": {"questions": [{"question": "Which port?", "options": []}]}}


@pytest.fixture(scope="module")
def host(room):
    with Fleet(None, "alpha", env=room.env) as fleet:
        yield fleet["alpha"]


def asking(room, host, name, token=None):
    """Return an agent that shows its question during a task, and that task."""
    agent = HookedAgent.start(room, host, name, "--hold", "--more", json.dumps(QUESTION))
    task = send(host, name, token=token).msg_id
    wait_injected(host, task)
    agent.wait_turns(1)
    agent.open_dialog()
    agent.wait_status("blocked")
    return agent, task


def question_of(agent, other_than=""):
    def find():
        asked = [one for one in inbox(agent.host) if one.kind == "ASK" and one.sender == f"{agent.name}@alpha"]
        return next((one.msg_id for one in asked if one.msg_id != other_than), None)

    return wait_until("the question is in the operator's inbox", find)


def answers_of(agent):
    (hook,) = wait_until("the hook exits", lambda: agent.hooks("PermissionRequest"))
    return hook["out"] and json.loads(hook["out"])["hookSpecificOutput"]["decision"]["updatedInput"]["answers"]


@pytest.mark.parametrize("stop", ["kill", "stop"])
def test_question_outlasts_the_daemon_and_is_answered_by_its_first_id(room, host, stop):
    agent, task = asking(room, host, f"{stop}-restart")
    first = question_of(agent)
    assert short_id(first) in view(host, task).sentence
    getattr(host, stop)()
    host.up()
    question_of(agent, other_than=first)
    host.ok("answer", first, "4711")
    assert answers_of(agent) == {"Which port?": "4711"}
    wait_until("the turn continues", lambda: agent.events("allowed"))
    agent.finish()
    wait_state(host, task, "answered")


def test_question_that_was_answered_while_the_daemon_was_down_is_not_asked_again(room, host):
    agent, _ = asking(room, host, "meanwhile")
    question_of(agent)
    host.kill()
    agent.key("Enter")
    wait_until("the dialog closes", lambda: agent.events("allowed"))
    host.up()
    assert answers_of(agent) == ""
    assert [one for one in inbox(host) if one.kind == "ASK"] == []


@pytest.mark.parametrize("how", ["terminal", "interrupt", "cancel"])
def test_question_is_withdrawn_with_its_dialog(room, host, how):
    agent, task = asking(room, host, how)
    question = question_of(agent)
    if how == "terminal":
        agent.key("Enter")
    else:
        host.ok(*(("interrupt", agent.name) if how == "interrupt" else ("cancel", task, "--interrupt")))
    wait_until("it is withdrawn", lambda: question not in [one.msg_id for one in inbox(host)])
    assert host.cli("answer", question, "late").code == 3


def test_script_gets_the_question_once_it_listens(room, host):
    token = attach(host, "script")
    agent, _ = asking(room, host, "later", token)
    wait_until("an ask has failed", lambda: [one for one in inbox(host, token, all=True) if one.reason == "no-waiter"])
    (question,) = take(host, token)
    host.ok("answer", question.msg_id, "4711", token=token)
    answer = answers_of(agent)["Which port?"]
    assert ("script@alpha" in answer, answer.endswith("4711")) == (True, True)
