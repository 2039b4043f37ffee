"""A sender on another host gets a task's final result, although the agent's first turn ends with "started"."""

import contextlib
import dataclasses
import re

import pytest

from fleettrio.bench.sshd import write_program
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.core.tasks.auto_reply import PROGRESS_HEADER
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.digest import briefing
from tests.real.acp import AcpClient
from tests.real.clients import Client, Request, as_stream, fleet, word
from tests.real.model import RESULT, Model

TERMINALS = ["claude", "codex", "opencode"]
COMMANDS = ["claude", "claude-stream", "claude-acp"]
"""The routes that report the end of a background command."""
OPTIONS = {"claude": "--allowedTools Bash Monitor", "codex-v2": "--enable multi_agent_v2"}
"""Most of Codex's real models select version 2 of its subagent tools, but the scripted one does not."""
NOTICE = "finish it now"
ACP_OUTPUT = "acp.jsonl"
on = pytest.mark.only


@pytest.fixture(scope="module")
def hosts(broker):
    with fleet(broker, "desk", "lab") as hosts:
        yield hosts


@contextlib.contextmanager
def started(route, host, name):
    with Model() as model, contextlib.ExitStack() as stack:
        if route == "claude-acp":
            client = stack.enter_context(AcpClient(route, host, model, name).detached_afterwards())
            (client.home / ".claude").mkdir(exist_ok=True)
            (client.home / ".claude/settings.json").write_text('{"permissions": {"allow": ["Bash"]}}')
            recorder = client.home / client.program.command
            write_program(recorder, "sh", "-c", f"{client.program.command} | tee {client.home / ACP_OUTPUT}")
            client.program = dataclasses.replace(client.program, command=str(recorder))
            assert client.start() == 0
        elif route == "claude-stream":
            client = Client("claude", host, model, name, home=name)
            stack.callback(client.end_processes)
            stack.enter_context(as_stream(client))
        else:
            client = Client(route.removesuffix("-v2"), host, model, name, home=name)
            stack.enter_context(client.running("launch", OPTIONS.get(route, "")))
        client.route = route
        yield client


@pytest.fixture(scope="module", params=sorted({*TERMINALS, *COMMANDS, "codex-v2"}))
def session(request, hosts):
    with started(request.param, hosts["lab"], word()) as client:
        wait_until("desk knows the agent", lambda: hosts["desk"].agent(f"{client.name}@lab"))
        client.sender = hosts["desk"]
        yield client


@pytest.fixture
def client(session):
    session.wait_status("idle")
    session.model.reactions.clear()
    seen = len(session.model.inputs)
    yield session
    print(
        session.screen(),
        session.host.last_words(),
        *(text[-400:] for text in session.model.inputs[seen:]),
        sep="\n--\n",
    )
    assert "Traceback" not in session.host.log


def give(client, script, *reactions):
    client.model.reactions += reactions
    return Request(client.sender, f"{client.name}@lab", script)


def answer_of(task):
    """Return the automatic reply, without the progress that follows it."""
    code, answers = task.result()
    assert (code, [is_automatic for _, is_automatic in answers]) == (0, [True])
    return answers[0][0].partition(PROGRESS_HEADER.decode())[0]


def wait_progress(client, task, text):
    def has_arrived():
        return any(
            text in row.get("progress", "") for row in client.sender.ok("show", task.id, "--json").json()["messages"]
        )

    wait_until(f"the sender has the progress {text}", has_arrived)


class Command:
    """A background command that runs until the test ends it. Its notification makes the model say `result`."""

    def __init__(self, client):
        self.result, self._gate = word(), client.work / word()
        self.script = client.call(
            "Bash", command=self.loop(self._gate), description=f"SAY {self.result}", run_in_background=True
        )
        self._client = client

    def loop(self, gate):
        return f"until test -e {gate}; do sleep 0.1; done"

    def end(self):
        self._gate.touch()

    def end_unseen(self):
        """End it while the model is held, and wait until the client has queued its notification."""
        self.end()
        wait_notification(self._client, self.result)


def wait_notification(client, text):
    transcripts, queued = client.home / ".claude/projects", re.compile(f'"enqueue".*<task-id>.*{text}')
    wait_until("it is queued", lambda: any(queued.search(f.read_text()) for f in transcripts.glob("*/*.jsonl")))


def subagent(client, prompt, is_background=True):
    match client.harness:
        case "claude":
            return client.call("Agent", description="test", prompt=prompt)
        case "codex" if client.route == "codex-v2":
            return client.call("spawn_agent", message=prompt, task_name=word(), fork_turns="none")
        case "codex":
            return client.call("spawn_agent", message=prompt)
    return client.call("subagent", description="test", prompt=prompt, agent="general", background=is_background)


def relayed(model, result):
    """Return a script whose output makes the model that reads it say `result`."""
    model.replies[name := word()] = f"SAY {result}"
    return f"SAY {name}"


def held(client, gate):
    """Wait until the model has used up its reactions, the last of which holds it at `gate`."""
    wait_until("the model is held", lambda: not client.model.reactions)
    return client.model.gates[gate]


def test_the_model_is_told_how_its_tasks_are_answered(client):
    assert give(client, "SAY first").result() == (0, [("first", True)])
    assert briefing("", replies_automatically=True).rpartition("] ")[2] in client.model.conversation


@on("codex", "opencode")
def test_the_model_is_told_again_after_compaction(client):
    assert give(client, "SAY first").result() == (0, [("first", True)])
    client.prompt("/compact")
    client.wait_screen("Context compacted|─ Compaction · .* out")
    assert give(client, f"SAY {(text := word())}").result() == (0, [(text, True)])
    assert f"you are {client.name}@lab" in client.model.saw(text)[0]


# --- subagents


@on("claude", "codex", "codex-v2", "claude-stream", "opencode")
@pytest.mark.parametrize("restarts", [False, True], ids=["", "restart"])
def test_the_answer_follows_the_subagent(client, restarts):
    gate, result = word(), word()
    task = give(client, subagent(client, f"HOLD {gate} {relayed(client.model, result)}"), (RESULT, "SAY started"))
    wait_progress(client, task, "started")
    if restarts:
        client.host.stop()
        client.host.up()
    client.model.gates[gate].set()
    assert answer_of(task) == result


@on("claude", "codex", "codex-v2", "claude-stream", "opencode")
@pytest.mark.parametrize("command", ["interrupt", "cancel"])
def test_an_interrupt_ends_a_task_that_waits_for_a_subagent(client, command):
    gate, result, address = word(), word(), f"{client.name}@lab"
    task = give(client, subagent(client, f"HOLD {gate} {relayed(client.model, word())}"), (RESULT, "SAY started"))
    wait_progress(client, task, "started")
    client.sender.ok(command, *([address] if command == "interrupt" else [task.id, "--interrupt"]))
    assert task.result() == (3, [])
    assert task.output["messages"][0]["detail"] == END_DETAILS["interrupt"]
    assert give(client, f"SAY {result}").result() == (0, [(result, True)])
    client.model.gates[gate].set()


@on("opencode", "claude-acp")
def test_a_turn_that_lasts_as_long_as_its_subagent_gives_the_answer(client):
    """Claude Code goes on while its subagent runs, and all the text after its last call is the answer."""
    gate, interim, result = word(), word(), word()
    reactions = [(RESULT, f"SAY {interim}")] if client.route == "claude-acp" else []
    task = give(client, subagent(client, f"HOLD {gate} {relayed(client.model, result)}", False), *reactions)
    client.wait_model(gate)
    if reactions:  # the program keeps the prompt open only if the subagent outlasts this record
        wait_until("the first result", lambda: f'"result":"{interim}"' in (client.home / ACP_OUTPUT).read_text())
    client.model.gates[gate].set()
    assert answer_of(task) == (f"{interim}\n\n{result}" if reactions else result)


@on("claude", "codex", "codex-v2", "claude-stream", "opencode")
def test_the_model_answers_for_a_subagent_that_fails(client):
    gate, result = word(), word()
    reactions = (RESULT, "SAY started"), ("scripted failure", f"SAY {result}")
    task = give(client, subagent(client, f"HOLD {gate} FAIL now"), *reactions)
    wait_progress(client, task, "started")
    client.model.gates[gate].set()
    assert answer_of(task) == result


@on("claude", "claude-stream")
def test_a_subagents_notification_within_the_turn_needs_no_further_one(client):
    gate, own, result = word(), word(), word()
    script = subagent(client, f"HOLD {own} {relayed(client.model, result)}")
    task = give(client, script, (RESULT, f"HOLD {gate} {client.call('Bash', command='true')}"))
    release = held(client, gate)
    client.model.gates[own].set()
    wait_notification(client, result)
    release.set()
    assert task.result() == (0, [(result, True)])


@on("codex", "codex-v2", "claude-acp")
def test_a_subagent_that_ends_just_before_the_turn_is_still_awaited(client):
    gate, own, result = word(), word(), word()
    script = subagent(client, f"HOLD {own} {relayed(client.model, result)}")
    task = give(client, script, (RESULT, f"HOLD {gate} SAY started"))
    release = held(client, gate)
    client.model.gates[own].set()
    if client.harness == "claude":
        wait_notification(client, result)
    else:
        rollouts, done = client.home / ".codex/sessions", re.compile(f"task_complete.*{result}")
        wait_until("the subagent ends", lambda: any(done.search(f.read_text()) for f in rollouts.rglob("*.jsonl")))
    release.set()
    assert answer_of(task) == result


@on("claude", "claude-stream")
def test_the_answer_follows_a_command_of_a_subagent(client):
    command, result = Command(client), word()
    client.model.replies[command.result] = f"SAY {result}"
    task = give(client, subagent(client, command.script), ("may be interim", "SAY halfway"))
    wait_progress(client, task, "halfway")
    command.end()
    assert answer_of(task) == result


# --- background commands


@on(*COMMANDS)
def test_the_answer_follows_the_command(client):
    command = Command(client)
    task = give(client, command.script, (RESULT, "SAY started"), ("stays open", "SAY waiting"))
    wait_progress(client, task, "waiting")
    command.end()
    assert answer_of(task) == command.result


@on(*COMMANDS)
def test_commands_that_end_just_before_the_turn_are_still_awaited(client):
    first, second, gate = Command(client), Command(client), word()
    task = give(client, first.script, (RESULT, second.script), (RESULT, f"HOLD {gate} SAY started"))
    release, queued = held(client, gate), word()
    later = give(client, f"SAY {queued}")
    first.end_unseen()
    second.end_unseen()
    release.set()
    assert (answer_of(task), answer_of(later)) == (second.result, queued)


@on(*COMMANDS)
def test_a_notification_within_the_turn_needs_no_further_one(client):
    command, gate = Command(client), word()
    task = give(client, command.script, (RESULT, f"HOLD {gate} {client.call('Bash', command='true')}"))
    release = held(client, gate)
    command.end_unseen()
    release.set()
    assert task.result() == (0, [(command.result, True)])


@on(*COMMANDS)
def test_a_notification_within_another_tasks_turn_answers_neither_wrongly(client):
    command, gate, own, result = Command(client), word(), word(), word()
    task = give(client, command.script, (RESULT, "SAY started"), ("stays open", "SAY waiting"))
    wait_progress(client, task, "waiting")
    reactions = (command.result, f"SAY {own}"), (NOTICE, f"SAY {result}")
    other = give(client, f"HOLD {gate} {client.call('Bash', command='true')}", *reactions)
    client.wait_model(gate)
    command.end_unseen()
    client.model.gates[gate].set()
    assert (answer_of(other), answer_of(task)) == (own, result)


@on(*COMMANDS)
def test_a_command_that_the_model_stops_is_not_awaited(client):
    command, gate, stop, result = Command(client), word(), word(), word()
    task = give(client, command.script, (RESULT, f"HOLD {gate} CALL {stop}"))
    release = held(client, gate)
    client.model.calls[stop] = "TaskStop", {"task_id": re.findall(r"ID: (\w+)", client.model.inputs[-1])[0]}
    client.model.reactions.append((RESULT, f"SAY {result}"))
    release.set()
    assert task.result() == (0, [(result, True)])


@on(*COMMANDS)
def test_a_server_holds_neither_its_task_nor_later_ones(client):
    server, reply = Command(client), word()
    task = give(client, server.script, (RESULT, "SAY started"), ("stays open", f"HOLD {reply} CALL {reply}"))
    if client.route != "claude":  # its requests list no fleet tools
        client.model.calls[reply] = "Bash", {"command": f"fleettrio reply {task.id} serving"}
    else:
        client.model.calls[reply] = "fleet_reply", {"id": task.id, "text": "serving"}
    client.model.gates[reply].set()
    assert task.result() == (0, [("serving", False)])
    client.wait_status("idle")
    client.host.stop()
    client.host.up()
    assert give(client, "SAY next").result() == (0, [("next", True)])
    server.end()
    client.wait_model(server.result)


@on("claude")
def test_a_monitors_event_is_progress(client):
    first, last = client.work / word(), Command(client)
    command = f"{last.loop(first)}; echo event; {last.loop(f'{first}.end')}"
    monitor = client.call("Monitor", command=command, description=f"SAY {last.result}", timeout_ms=120_000)
    task = give(client, monitor, (RESULT, "SAY started"), ("stays open", "SAY waiting"), ("<event>", "SAY halfway"))
    wait_progress(client, task, "waiting")
    first.touch()
    wait_progress(client, task, "halfway")
    first.with_suffix(".end").touch()
    assert answer_of(task) == last.result


@on("claude")
@pytest.mark.parametrize("order", ["prompt first", "notification first"])
def test_a_queued_prompt_and_a_notification_get_their_own_answers(client, order):
    command, gate, own = Command(client), word(), word()
    task = give(client, command.script, (RESULT, f"HOLD {gate} SAY started"))
    release = held(client, gate)
    if order == "notification first":
        command.end_unseen()
    other = Request(client.sender, f"{client.name}@lab", f"SAY {own}", "--when", "now")
    client.wait_screen(client.facts.queued)
    command.end_unseen()
    client.model.reactions.append((NOTICE, f"SAY {command.result}"))  # the queued task could have shared that turn
    release.set()
    assert (answer_of(other), answer_of(task)) == (own, command.result)


@on("claude")
def test_a_notification_while_the_daemon_is_down_gives_the_answer(client):
    command = Command(client)
    task = give(client, command.script, (RESULT, "SAY started"), ("stays open", "SAY waiting"))
    wait_progress(client, task, "waiting")
    client.host.stop()
    command.end()
    client.wait_screen(f"● {command.result}")
    client.host.up()
    assert answer_of(task) == command.result


@on("claude")
def test_compaction_keeps_a_waiting_task_and_clear_ends_it(client):
    command = Command(client)
    task = give(client, command.script, (RESULT, "SAY started"), ("stays open", "SAY waiting"))
    wait_progress(client, task, "waiting")
    client.prompt("/compact")
    client.wait_screen("Compacted")
    client.model.reactions.append((text := word(), f"SAY {text}"))
    client.prompt(text)
    client.wait_screen(f"● {text}")
    assert f"id={task.id}" in client.model.conversation
    client.prompt(client.facts.clear)
    assert task.result() == (3, [])
    assert task.output["messages"][0]["detail"] == END_DETAILS["session"]
    command.end()
    client.wait_model(command.result)


# --- other agents


@pytest.fixture(scope="module")
def helpers(hosts, session):
    """Two more agents, on alternating hosts. The first has the same client as `session`."""
    desk, lab = hosts["desk"], hosts["lab"]
    with started(session.route, desk, word()) as middle, started("claude-stream", lab, word()) as last:
        wait_until("lab knows the agent", lambda: lab.agent(f"{middle.name}@desk"))
        wait_until("desk knows the agent", lambda: desk.agent(f"{last.name}@lab"))
        yield middle, last


def delegation(client, helper, script):
    """Return the script for a request whose wait ends before its answer comes."""
    to = f"{helper.name}@{helper.host.name}"
    return client.call("fleet_send", to=to, text=script, wait="answer", wait_s=1)


@pytest.mark.clients("claude")
@on(*TERMINALS)
@pytest.mark.parametrize("ending", ["result", "failure"])
def test_a_chain_of_agents_returns_the_last_ones_outcome(client, helpers, ending):
    middle, last = helpers
    gate, result, passed_on = word(), word(), word()
    middle.model.replies[passed_on] = f"SAY {result}"
    script, cause = (f"SAY {gate}", gate) if ending == "result" else ("FAIL now", END_DETAILS["error"])
    middle.model.reactions[:] = (RESULT, "SAY asked"), (cause, f"SAY {passed_on}")
    inner = delegation(middle, last, f"HOLD {gate} {script}")
    task = give(client, delegation(client, middle, inner), (RESULT, "SAY started"))
    wait_progress(client, task, "started")
    wait_until("the middle agent has ended its turn", lambda: "asked" in middle.host.ok("peek", middle.name).text)
    last.model.gates[gate].set()
    assert answer_of(task) == result


@on(*TERMINALS, "claude-stream", "claude-acp")
def test_replies_that_are_ready_together_share_a_turn(client):
    host, result, questions = client.host, word(), [word() for _ in range(3)]
    if client.route in TERMINALS:
        script = client.call("fleet_send", to=f"human@{host.name}", texts=questions, wait="answer", wait_s=1)
    else:  # it has no fleet tools
        sends = (f"fleettrio send human@{host.name} {question} --wait --timeout 1s" for question in questions)
        script = client.call("Bash", command="; ".join((*sends, "true")))
    task = give(client, script, (RESULT, "SAY started"))
    wait_progress(client, task, "started")
    seen = len(client.model.inputs)
    requests = host.ok("inbox", "--take", "--json").json()["messages"]
    host.ok("pause", client.name)
    for request in (request for request in requests if request["text"] in questions):
        host.ok("reply", request["short"], f"SAY {result}")
    host.ok("resume", client.name)
    assert answer_of(task) == result
    named = [[question in text for question in questions] for text in client.model.inputs[seen:]]
    assert {tuple(each) for each in named if any(each)} == {(True, True, True)}
