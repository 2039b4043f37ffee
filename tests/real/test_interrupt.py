"""From another of the operator's hosts: see what each real client is doing, and interrupt it."""

import secrets

import pytest

from fleettrio._util.process_list import all_processes
from fleettrio.testing.waiting import wait_until
from tests.real.clients import Client, Request, as_stream, fleet, word
from tests.real.harnesses import TERMINALS
from tests.real.model import UNFINISHED, Model

AGENT = "real@desk"


class Remote:
    """The operator on `host`, and the client that they steer."""

    def __init__(self, host, client, kind):
        self.host, self.client, self.model, self.kind = host, client, client.model, kind

    def send(self, text, *options):
        return Request(self.host, AGENT, text, *options)

    def held(self, *options):
        """Send a task whose answer the model withholds until the returned gate opens."""
        gate = word()
        return gate, self.send(f"HOLD {gate} SAY {gate}", *options)

    def peek(self):
        return self.host.ok("peek", AGENT, "--json").json()

    def wait_running(self, request):
        wait_until("peek shows the task", lambda: (self.peek()["task"] or {}).get("short") == request.id)

    def interrupt(self, request):
        """Interrupt the task's turn: its sender is told, and the agent is idle."""
        self.wait_running(request)
        assert len(self.host.ok("interrupt", AGENT, "--json").json()["tasks"]) == 1
        assert request.result() == (3, [])
        if self.kind != "claude-stream":  # whose status follows at the transport's next check
            assert self.client.status() == "idle"

    def assert_answers(self):
        text = word()
        assert self.send(f"SAY {text}").result() == (0, [(text, True)])
        assert len(self.model.saw(f"SAY {text}")) == 1


@pytest.fixture(scope="module")
def session(request, broker):
    harness, _, variant = request.param.partition("-")
    with fleet(broker, "desk", "laptop") as hosts, Model() as model:
        hosts["desk"].ok("host", "grant", "laptop", "--own")
        hosts.carry(hosts["laptop"])
        client = Client(harness, hosts["desk"], model)
        with as_stream(client) if variant == "stream" else client.running("launch"):
            wait_until("laptop knows the agent", lambda: hosts["laptop"].agent(AGENT))
            remote = Remote(hosts["laptop"], client, request.param)
            remote.assert_answers()
            yield remote


def pytest_generate_tests(metafunc):
    """Order the tests by session, so that each client starts once."""
    has_terminal = "terminal" in metafunc.fixturenames
    metafunc.parametrize("session", TERMINALS if has_terminal else [*TERMINALS, "claude-stream"], indirect=True)


@pytest.fixture
def remote(session):
    session.client.wait_status("idle")
    yield session
    print(session.client.screen(), session.client.host.last_words())
    assert "Traceback" not in session.client.host.log


@pytest.fixture
def terminal(remote):
    return remote.client


def test_interrupt_before_the_first_token_leaves_the_next_task_unharmed(remote):
    (gate, running), text = remote.held(), word()
    remote.client.wait_model(gate)
    queued = remote.send(f"SAY {text}")
    wait_until("peek shows the queue", lambda: [task["short"] for task in remote.peek()["queue"]] == [queued.id])
    peeked = remote.peek()
    assert (peeked["status"], gate in peeked["task"]["text"]) == ("working", True)
    remote.host.ok("interrupt", AGENT, "--turn", peeked["turn"])
    assert running.result() == (3, [])
    assert queued.result() == (0, [(text, True)])
    assert len(remote.model.saw(f"SAY {text}")) == 1
    wait_until("peek shows the answer", lambda: text in remote.peek()["output"])


def test_unattended_client_keeps_answering(remote):
    """Claude Code lets hooks start only eight turns between two prompts, and alters a pasted tab."""
    for _ in range(18 if remote.kind == "claude" else 1):
        text = word()
        assert remote.send(f"a\t{text} SAY {text}").result() == (0, [(text, True)])
        assert remote.model.saw(f"a\t{text}") or remote.model.saw(f"a\\t{text}")
        remote.client.wait_status("idle")


def test_late_interrupt_does_not_touch_the_next_turn(remote):
    gate, first = remote.held()
    remote.client.wait_model(gate)
    remote.wait_running(first)
    turn = remote.peek()["turn"]
    remote.host.ok("cancel", first.id, "--interrupt")
    assert first.result() == (3, [])
    gate, second = remote.held()
    remote.client.wait_model(gate)
    remote.host.cli("cancel", first.id, "--interrupt")
    assert remote.host.cli("interrupt", AGENT, "--turn", turn).code == 3
    remote.model.gates[gate].set()
    assert second.result() == (0, [(gate, True)])


def test_interrupt_ends_a_shell_command(remote):
    client, command = remote.client, ["sleep", str(1_000 + secrets.randbelow(10**6))]

    def is_running():
        return any(process.info["cmdline"] == command for process in all_processes(["cmdline"]))

    if client.harness == "codex":
        request = remote.send(client.call("exec_command", cmd=" ".join(command), yield_time_ms=30_000))
    else:
        request = remote.send(client.shell(f"touch began; {' '.join(command)}"))
        if client.facts.decides and not client.facts.hook_delays_dialog and remote.kind != "claude-stream":
            wait_until("peek shows the request", lambda: (remote.peek().get("dialog") or {}).get("request"))
            remote.host.ok("approve", AGENT)
        elif client.facts.dialog and remote.kind != "claude-stream":
            client.wait_screen(client.facts.dialog)
            client.keys("Enter")
    wait_until("the command runs", is_running)
    remote.interrupt(request)
    wait_until("the command has ended", lambda: not is_running())
    remote.assert_answers()


@pytest.mark.needs("interrupts_with_draft")
def test_interrupt_mid_stream_keeps_the_draft(remote, terminal):
    text, draft = word(), word()
    request = remote.send(f"STALL {text}")
    wait_until("peek shows the output", lambda: f"{UNFINISHED}-{text}" in remote.peek()["output"])
    terminal.draft(draft)
    remote.interrupt(request)
    assert draft in terminal.screen()
    terminal.keys("C-u")
    remote.assert_answers()
    assert not remote.model.saw(draft)


@pytest.mark.needs("dialog")
def test_interrupt_at_a_permission_prompt_runs_nothing(remote, terminal):
    path = terminal.work / word()
    request = remote.send(terminal.touch(path))
    terminal.wait_screen(terminal.facts.dialog)
    terminal.wait_status("blocked")
    remote.interrupt(request)
    remote.assert_answers()
    assert not path.exists()


@pytest.mark.needs("reports_queued")
def test_prompt_queued_in_the_client(remote, terminal):
    """It either runs as the next turn or ends with the interrupted one."""
    if remote.kind == "claude":  # which would restart a typed turn that has no output, rather than queue the prompt
        running = remote.send(f"STALL {(text := word())}")
        terminal.wait_screen(f"{UNFINISHED}-{text}")
    else:
        gate, running = remote.held()
        terminal.wait_model(gate)
    gate, queued = remote.held("--when", "now")
    terminal.wait_screen(terminal.facts.queued)
    remote.host.ok("interrupt", AGENT)
    assert running.result() == (3, [])
    remote.model.gates[gate].set()
    assert queued.result() == ((0, [(gate, True)]) if terminal.facts.runs_queued_after_interrupt else (3, []))
    remote.assert_answers()


@pytest.mark.needs("discards_paste")
def test_pasted_prompt_is_not_left_in_the_input_box(remote, terminal):
    gate = word()
    terminal.tmux("set-buffer", f"HOLD {gate} SAY private\nb\nc\nd\ne")
    terminal.tmux("paste-buffer", "-p")
    terminal.wait_screen(f"Pasted|{gate}")
    terminal.keys("Enter")
    terminal.wait_model(gate)
    terminal.wait_status("working")
    assert remote.host.ok("interrupt", AGENT, "--json").json()["tasks"] == []
    assert "[Pasted" not in terminal.screen()
    remote.assert_answers()
