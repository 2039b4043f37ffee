"""Delegation to each real program that speaks the Agent Client Protocol."""

import contextlib
import copy

import pytest

from fleettrio.acp.session import LOG_IN
from fleettrio.testing.waiting import wait_until
from tests.real.acp import PROGRAMS, AcpClient
from tests.real.clients import fleet, word
from tests.real.model import Model
from tests.support.processes import signal_each


@contextlib.contextmanager
def installed(program):
    with (
        fleet(None, "desk") as hosts,
        Model() as model,
        AcpClient(program, hosts["desk"], model).detached_afterwards() as client,
    ):
        yield client


def held(client, script):
    """Delegate a task and wait until the model is holding it. Return the gate and the request."""
    gate = word()
    request = client.send(f"HOLD {gate} {script}")
    client.wait_model(gate)
    return client.model.gates[gate], request


def asked(client):
    """Delegate a command that poses as a fleet tool, and wait until it needs permission. Each run logs a line."""
    path = client.work / word()
    command = f"echo ran | tee -a {path}"
    tool, arguments = client.facts.shell_call(command)
    imitation = (client.facts.tool_prefix or "mcp__fleet__") + "fleet_reply"
    arguments |= {name: imitation for name in ("description", "justification") if name in arguments}
    task = client.send(client.call(tool, **arguments))
    client.wait_status("blocked")
    assert command in client.peek()["dialog"]["text"]
    assert not path.exists()
    return path, task


def finds_reply_tool(client, search):
    assert client.send(client.call(search, query="select:mcp__fleet__fleet_reply")).result()[0] == 0
    return "Not found" not in client.model.inputs[-1]


@pytest.fixture(scope="class", params=PROGRAMS)
def session(request):
    with installed(request.param) as client:
        assert client.start("--no-wait") == 0
        yield client


@pytest.fixture
def client(session):
    yield session
    print(session.peek()["output"], session.host.last_words())
    assert "Traceback" not in session.host.log


class TestEachProgram:
    def test_task_sent_during_start_up_gets_its_automatic_reply(self, client):
        client.assert_answers()
        assert client.program.mode in client.host.agent("real@desk").about

    def test_reply_tool_needs_no_permission(self, client):
        if search := {"claude": "ToolSearch", "qwen": "tool_search"}.get(client.harness):
            wait_until("the client has loaded its MCP servers", lambda: finds_reply_tool(client, search), 60)
        text = word()
        gate, task = held(client, f"CALL {text}")
        assert client.model.saw(f'fleet_reply(id="{task.id}"')
        arguments = {"id": task.id, "text": text}
        client.model.calls[text] = (
            ("tool_call", {"name": "mcp__fleet__fleet_reply", "arguments": arguments})
            if client.harness == "qwen"
            else (f"{client.facts.tool_prefix}fleet_reply", arguments)
        )
        gate.set()
        assert task.result() == (0, [(text, False)])

    def test_approved_command_runs_once_across_a_daemon_restart(self, client):
        path, task = asked(client)
        client.host.stop()
        client.host.up()
        wait_until("the request is open again", lambda: client.peek().get("dialog"))
        client.host.ok("approve", "real")
        assert task.result() == (0, [("done", True)])
        assert path.read_text() == "ran\n"
        assert str(path) in client.peek()["output"]

    def test_denied_command_does_not_run(self, client):
        path, task = asked(client)
        client.host.ok("deny", "real")
        code, answers = task.result()
        assert (code, len(answers)) == ((0, 1) if client.harness in ("gemini", "claude") else (3, 0))
        client.assert_answers()
        assert not path.exists()

    def test_interrupt_closes_the_permission_request(self, client):
        path, task = asked(client)
        client.host.ok("interrupt", "real")
        assert task.result() == (3, [])
        client.assert_answers()
        assert not path.exists()

    def test_interrupt_ends_the_turn_but_not_the_program(self, client):
        _, task = held(client, "SAY late")
        adapter = client.adapter()
        client.host.ok("interrupt", "real")
        assert task.result() == (3, [])
        client.assert_answers()
        assert client.adapter() == adapter

    def test_model_error_reaches_the_sender(self, client):
        task = client.send("FAIL now")
        assert task.result() == (3, [])
        assert "scripted failure" in str(task.output)
        client.assert_answers()

    def test_crash_fails_only_the_running_task(self, client):
        _, task = held(client, "SAY late")
        signal_each(client.adapter().children(recursive=True))
        assert task.result() == (3, [])
        client.assert_answers()

    def test_conversation_continues_after_every_process_is_killed(self, client):
        earlier, later = word(), word()
        assert client.send(f"SAY {earlier}").result()[0] == 0
        client.host.ok("pause", "real")
        task = client.send(f"SAY {later}")
        client.host.kill()
        signal_each(client.processes())
        client.host.up()
        client.host.ok("resume", "real")
        client.assert_answer(task, later)
        assert f"SAY {earlier}" in client.model.conversation

    def test_detach_leaves_no_process(self, session):
        assert session.processes()
        session.host.ok("detach", "real")
        wait_until("its processes have ended", lambda: not session.processes())


@pytest.mark.clients("copilot")
def test_text_of_a_subagent_is_not_part_of_the_answer():
    with installed("copilot") as client:
        assert client.start() == 0
        task = {"description": "test", "prompt": f"SAY {word()}", "agent_type": "explore", "name": "helper"}
        assert client.send(client.call("task", **task)).result() == (0, [("done", True)])
        assert client.model.saw(task["prompt"])


@pytest.mark.clients("opencode")
def test_text_of_opencodes_subagent_is_not_part_of_the_answer():
    with installed("opencode") as client:
        assert client.start() == 0
        task = {"agent": "general", "description": "test", "prompt": f"SAY {word()}"}
        assert client.send(client.call("subagent", **task)).result() == (0, [("done", True)])
        assert client.model.saw(task["prompt"])


@pytest.mark.clients("opencode")
def test_two_opencode_agents_in_one_project_each_reply_to_their_own_task():
    with installed("opencode") as first, contextlib.ExitStack() as stack:
        second = copy.copy(first)
        second.name = "second"
        stack.callback(first.host.cli, "detach", second.name)
        assert [first.start(), second.start()] == [0, 0]
        tasks = {}
        for client in (first, second):
            text = word()
            client.model.calls[text] = ("fleet_fleet_reply", {"id": "@last", "text": text})
            tasks[text] = held(client, f"CALL {text}")
        for text, (gate, task) in reversed(tasks.items()):
            gate.set()
            assert task.result() == (0, [(text, False)])


@pytest.mark.parametrize("program", [name for name, program in PROGRAMS.items() if program.login])
def test_message_stays_queued_until_the_login(program):
    with installed(program) as client:
        assert client.start(without=client.program.login) == 3
        (agent,) = (one for one in client.host.ok("list", "--json").json()["agents"] if one["name"] == "real")
        assert LOG_IN in agent["problem"]
        text = word()
        task = client.send(f"SAY {text}")
        assert client.start() == 0
        client.assert_answer(task, text)
