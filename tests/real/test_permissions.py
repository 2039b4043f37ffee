"""Approving and denying each real client's permission requests from another host."""

import shlex
import subprocess

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, word
from tests.real.harnesses import CLIENTS, SESSIONS, TERMINALS
from tests.real.remote import AGENT, two_hosts


@pytest.fixture(scope="class", params=SESSIONS)
def session(request, broker):
    harness, mode = request.param.split("-")
    with (
        two_hosts(broker, 600 if CLIENTS[harness].hook_delays_dialog else 0) as (operator, laptop, model),
        Client(harness, laptop, model).running(mode) as client,
    ):
        yield operator, client


@pytest.mark.needs("decides")
class TestEachClient:
    @pytest.fixture
    def asked(self, session):
        """Delegate a task that needs permission, and wait until `peek` shows the request."""
        operator, client = session
        client.wait_status("idle")
        path = client.work / word()
        task = operator.send(client.touch(path))
        request = operator.wait_dialog(f"touch {path}")
        assert operator.peek()["status"] == "blocked"
        yield operator, client, path, task, request
        print(client.screen(), client.host.last_words())
        assert "Traceback" not in client.host.log

    def test_approved_tool_runs(self, asked):
        operator, _, path, task, request = asked
        operator.host.ok("approve", AGENT)
        assert task.result() == (0, [("done", True)])
        assert path.exists()
        assert operator.decide("approve", request) == 3

    @pytest.mark.parametrize("is_cut", [False, True], ids=["whole", "cut"])
    def test_long_request_is_read_to_its_end_before_it_runs(self, session, is_cut):
        operator, client = session
        client.wait_status("idle")
        path, filler = client.work / word(), f"{'word ' * 20}\n" * (1_400 if is_cut else 200)
        script = client.shell(f"cat > {path}.txt <<'END'\n{filler}END\ntouch {path}")
        if is_cut and client.harness == "opencode":  # it refuses a command of that length without asking
            script = client.call("shell", note=filler, command=f"touch {path}")
        task = operator.send(script)
        operator.wait_dialog(f"touch {path}")
        if is_cut:
            assert (operator.host.cli("approve", AGENT).code, path.exists()) == (3, False)
        printed = operator.host.ok("approve", AGENT, *["--incomplete"] * is_cut).text
        assert (f"touch {path}" in printed, printed.count("word") >= filler.count("word")) == (True, not is_cut)
        assert task.result() == (0, [("done", True)])
        assert is_cut or path.exists()  # the system may refuse to run a command of that length

    def test_denied_tool_does_not_run(self, asked):
        operator, client, path, task, request = asked
        assert operator.decide("deny", request) == 0
        assert task.result() == ((3, []) if client.facts.denial_ends_turn else (0, [("done", True)]))
        assert not path.exists()

    def test_late_decision_does_not_apply_to_the_next_request(self, asked):
        operator, client, path, task, first = asked
        if not client.facts.hook_delays_dialog:
            client.wait_screen(client.facts.dialog)
        client.keys("Escape")
        assert task.result() == (3, [])
        assert operator.decide("approve", first) == 3
        task = operator.send(client.touch(path))
        second = operator.wait_dialog(path)
        assert (operator.decide("approve", first), path.exists()) == (3, False)
        assert operator.decide("approve", second) == 0
        assert task.result() == (0, [("done", True)])

    def test_interrupt_closes_the_request(self, asked):
        operator, client, path, task, request = asked
        operator.host.ok("interrupt", AGENT)
        assert task.result() == (3, [])
        assert (operator.decide("approve", request), path.exists()) == (3, False)
        client.assert_answers()


@pytest.mark.needs("decides")
@pytest.mark.parametrize("harness", TERMINALS)
def test_user_can_answer_at_once_and_a_later_denial_is_refused(broker, harness):
    with two_hosts(broker, 0) as (operator, laptop, model), Client(harness, laptop, model).running("launch") as client:
        started, may_end = client.work / word(), client.work / word()
        task = operator.send(client.shell(f"touch {started}; until test -e {may_end}; do sleep 0.1; done"))
        request = operator.wait_dialog(started)
        assert bool(request) == (not client.facts.hook_delays_dialog)
        client.wait_screen(client.facts.dialog)
        client.keys("Enter")
        wait_until("the tool runs", started.exists)
        wait_until("no dialog is shown", lambda: not operator.peek().get("dialog"))
        assert operator.decide("deny", request or "none") == 3
        may_end.touch()
        assert task.result() == (0, [("done", True)])


@pytest.mark.parametrize(("harness", "tool"), [("claude", "Agent"), ("opencode", "subagent")])
def test_request_of_a_subagent_is_approved(broker, harness, tool):
    with (
        two_hosts(broker, 600) as (operator, laptop, model),
        Client(harness, laptop, model).running("launch") as client,
    ):
        path = client.work / word()
        kind = {"subagent_type": "general-purpose"} if harness == "claude" else {"agent": "general"}
        operator.wait_listed()
        client.prompt(client.call(tool, description="test", prompt=client.touch(path), **kind))
        assert operator.decide("approve", operator.wait_dialog(path)) == 0
        wait_until("the tool runs", path.exists)
        client.wait_status("idle")
        client.assert_answers()


@pytest.mark.parametrize(
    ("harness", "tool"), [("claude", "AskUserQuestion"), ("opencode", "question"), ("qwen", "ask_user_question")]
)
def test_question_is_shown_and_can_be_answered_in_the_terminal(broker, harness, tool):
    with (
        two_hosts(broker, 600) as (operator, laptop, model),
        Client(harness, laptop, model).running("launch") as client,
    ):
        text, options = word(), [{"label": label, "description": label} for label in ("red", "blue")]
        question = {"question": text, "header": "Colour", "options": options}
        task = operator.send(client.call(tool, questions=[question | {"multiSelect": False}]))
        assert operator.wait_dialog(text) == ""
        client.wait_screen("blue")
        client.keys("Enter")
        assert task.result() == (0, [("done", True)])


@pytest.mark.clients("claude")
def test_request_of_a_stream_agent_is_approved(broker):
    with two_hosts(broker, 600) as (operator, laptop, model):
        client = Client("claude", laptop, model)
        env = ["env", *(f"{name}={value}" for name, value in client.env.items())]
        setup = [f"FLEETTRIO_TOKEN={laptop.operator_token}", "fleettrio", "setup", "claude", "--yes"]
        subprocess.run([*env, *setup], check=True)
        options = "-p --input-format stream-json --output-format stream-json --verbose --permission-mode default"
        command = shlex.join([*env, "claude", *options.split()])
        laptop.ok("attach", "--name", "real", "--command", command, "--stream", "--harness", "claude", cwd=client.work)
        try:
            path = client.work / word()
            task = operator.send(client.touch(path))
            assert operator.decide("approve", operator.wait_dialog(path)) == 0
            assert (task.result(), path.exists()) == ((0, [("done", True)]), True)
        finally:
            laptop.ok("detach", "real")


@pytest.mark.clients("codex")
def test_spawned_codex_is_approved_without_a_setting(broker):
    with two_hosts(broker, 0) as (operator, laptop, model), Client("codex", laptop, model).spawned() as client:
        path = client.work / word()
        task = operator.send(client.touch(path))
        assert operator.decide("approve", operator.wait_dialog(f"touch {path}")) == 0
        assert (task.result(), path.exists()) == ((0, [("done", True)]), True)
