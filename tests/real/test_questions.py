"""Each real client's own questions and plans, from another host."""

import contextlib
import re
from pathlib import Path

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, word
from tests.real.model import Model
from tests.real.remote import AGENT, two_hosts
from tests.support.e2e.calls import attach, inbox, send, wait_state

OPTIONS = [{"label": label, "description": label} for label in ("red", "blue")]
TOOLS = {"claude": "AskUserQuestion", "opencode": "question", "codex": "request_user_input"}


@contextlib.contextmanager
def running(broker, harness, options="", mode="launch"):
    with (
        two_hosts(broker, 0) as (operator, laptop, model),
        Client(harness, laptop, model).running(mode, options) as client,
    ):
        operator.wait_listed()
        yield operator, client
        assert "Traceback" not in laptop.log


def asks(client, *texts):
    own = {"id": "colour"} if client.harness == "codex" else {"multiSelect": False}
    questions = [{"question": text, "header": "Colour", "options": OPTIONS, **own} for text in texts]
    return client.call(TOOLS[client.harness], questions=questions)


def questions(host, token=None):
    return [one.msg_id for one in inbox(host, token) if one.kind == "ASK"]


def wait_question(host, token=None, other_than=""):
    return wait_until("a question arrives", lambda: [one for one in questions(host, token) if one != other_than])[0]


@pytest.fixture(scope="class", params=["claude-launch", "opencode-launch", "opencode-setup"])
def session(request, broker):
    harness, mode = request.param.split("-")
    with running(broker, harness, mode=mode) as running_session:
        yield running_session


class TestQuestions:
    def test_waiting_sender_answers(self, session):
        operator, client = session
        first, second = word(), word()
        task = operator.send(asks(client, "Which colour?", "Which size?"))
        operator.host.ok("answer", wait_question(operator.host), f"{first}\n{second}")
        assert task.result() == (0, [("done", True)])
        (result,) = client.model.saw(first)
        assert result.index(first) < result.index("Which size?") < result.index(second)

    def test_absent_sender_answers_after_both_daemons_have_restarted(self, session):
        operator, client = session
        task, answer = send(operator.host, AGENT, asks(client, "Which colour?")).msg_id, word()
        first = latest = wait_question(operator.host)
        for host in (client.host, operator.host):
            host.kill()
            host.up()
            latest = wait_question(operator.host, other_than=latest)
        operator.host.ok("answer", first, answer)
        wait_state(operator.host, task, "answered")
        assert len(client.model.saw(answer)) == 1

    def test_answer_in_the_terminal_withdraws_the_question(self, session):
        operator, client = session
        task = operator.send(asks(client, text := word()))
        question = wait_question(operator.host)
        client.wait_screen(f"(?s){text}.*blue")
        client.keys("Enter")
        assert task.result() == (0, [("done", True)])
        wait_until("it is withdrawn", lambda: not questions(operator.host))
        assert operator.host.cli("answer", question, "late").code == 3

    @pytest.mark.parametrize("command", ["interrupt", "cancel"])
    def test_interrupt_frees_the_agent_and_withdraws_the_question(self, session, command):
        operator, client = session
        task = operator.send(asks(client, "Which colour?"))
        wait_question(operator.host)
        operator.host.ok(command, *([AGENT] if command == "interrupt" else [task.id, "--interrupt"]))
        assert task.result() == (3, [])
        wait_until("it is withdrawn", lambda: not questions(operator.host))
        client.assert_answers()


@pytest.mark.clients("claude")
def test_lead_that_has_ended_its_turn_is_woken_and_answers(broker):
    with (
        running(broker, "claude") as (operator, worker),
        Model() as model,
        Client("claude", operator.host, model, "lead").running("launch") as lead,
    ):
        result, report = word(), word()
        worker.model.replies[result] = f"SAY {report}"
        script = asks(worker, "HOLD known CALL answer")  # the lead's script, once it has read the question
        task = lead.send(lead.call("fleet_send", to=AGENT, text=script))
        (read,) = lead.wait_model("HOLD known")
        question = read.partition("question id=")[2][:8]
        model.calls["answer"] = (f"{lead.facts.tool_prefix}fleet_answer", {"id": question, "text": f"SAY {result}"})
        model.gates["known"].set()
        code, [(text, _)] = task.result()
        assert (code, text.split()[0]) == (0, report)


@pytest.mark.clients("claude")
def test_plan_is_approved_only_with_the_right_to_approve(broker):
    with running(broker, "claude", "--permission-mode plan") as (operator, client):
        host, token = operator.host, attach(operator.host, "script")
        assert operator.send(client.call("ToolSearch", query="select:ExitPlanMode", max_results=1)).result()[0] == 0
        assert operator.send(client.call("ExitPlanMode", plan="none")).result()[0] == 0  # the error names the file
        file = Path(re.search(r"/\S+/plans/\S+\.md", client.model.inputs[-1])[0])
        file.parent.mkdir(exist_ok=True)

        def propose(plan):
            """Claude Code 2.1.359 does not ask about a plan that is unchanged since the last call."""
            file.write_text(f"# Plan\n1. {plan}\n")
            task = operator.send(client.call("ExitPlanMode"))
            return task, wait_question(host), operator.wait_dialog(plan)

        task, question, request = propose(plan := word())
        assert plan in host.ok("show", question, "--body").text
        client.wait_screen(plan)
        assert host.cli("approve", AGENT, "--request", request, token=token).code != 0
        host.ok("answer", question, feedback := f"yes {word()}")
        assert (task.result(), len(client.model.saw(feedback))) == ((0, [("done", True)]), 1)
        task, _, request = propose(word())
        assert (operator.decide("deny", request), task.result()) == (0, (0, [("done", True)]))
        task, *_ = propose(word())
        host.ok("cancel", task.id, "--interrupt")
        assert task.result() == (3, [])
        client.wait_screen("plan mode on")
        task, _, request = propose(word())
        assert (operator.decide("approve", request), task.result()) == (0, (0, [("done", True)]))
        wait_until("plan mode ends", lambda: "plan mode on" not in client.screen())


@pytest.mark.clients("codex")
def test_dialogs_of_plan_mode_block_codex_until_it_is_interrupted(broker):
    with running(broker, "codex") as (operator, client):
        client.assert_answers()  # a mode that is chosen before the session has started can be lost
        client.prompt("/plan")
        client.wait_screen("Plan mode")
        task = operator.send(asks(client, "Which colour?"))
        client.wait_status("blocked")
        operator.host.ok("cancel", task.id, "--interrupt")
        assert task.result() == (3, [])
        for preface in ("Here it is.\n\n", ""):
            client.model.replies["plan"] = f"{preface}<proposed_plan>\n{(plan := word())}\n</proposed_plan>"
            assert operator.send("SAY plan").result() == (0, [(preface + plan, True)])
            client.wait_status("blocked")
            operator.host.ok("interrupt", AGENT)
        client.assert_answers()
