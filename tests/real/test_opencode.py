"""What is particular to opencode: its shared server, its HTTP API, its queued prompts and its background commands."""

import contextlib
import json
import subprocess

import httpx2
import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.clients import TASK_S, Client, fleet, word
from tests.real.model import RESULT, Model

PASSWORD = "made-up"


@pytest.fixture
def desk():
    with fleet(None, "desk") as hosts, Model() as model:
        yield hosts["desk"], model
        assert "Traceback" not in hosts["desk"].log


@pytest.fixture(scope="module")
def session():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("opencode", hosts["desk"], model)
        with client.running("launch"):
            yield client


@pytest.fixture
def client(session):
    session.wait_status("idle")
    yield session
    print(session.screen())


def assert_each_answers_its_own_task(first, second):
    """The second agent replies while the first one's task is open, which is where `@last` went astray."""
    gate, text = word(), word()
    held = first.send(f"HOLD {gate} SAY {gate}")
    first.wait_model(gate)
    task = second.send(second.call("fleet_reply", id="@last", text=text))
    assert task.result() == (0, [(text, False)])
    first.model.gates[gate].set()
    assert held.result() == (0, [(gate, True)])


def test_two_agents_in_one_project_each_answer_their_own_task(desk):
    first, second = Client("opencode", *desk, "first"), Client("opencode", *desk, "second")
    with first.running("launch"), second.running("launch"):
        assert_each_answers_its_own_task(first, second)
        assert_each_answers_its_own_task(second, first)


def test_two_attached_sessions_of_the_shared_server_each_answer_their_own_task(desk, free_tcp_port):
    first, second = Client("opencode", *desk, "first"), Client("opencode", *desk, "second")
    subprocess.run(["opencode", "service", "set", "port", str(free_tcp_port)], env=first.env, check=True)
    with first.running("setup", shares_server=True), second.running("setup", shares_server=True):
        assert_each_answers_its_own_task(first, second)
        assert_each_answers_its_own_task(second, first)


def test_another_server_is_refused(desk, free_tcp_port):
    client = Client("opencode", *desk)
    client.tmux("new-session", "-d", "-x", "150", "-c", str(client.work), "sh")
    try:
        client.keys(f"fleettrio opencode -- --server http://127.0.0.1:{free_tcp_port}; echo exit=$?", "Enter")
        client.wait_screen(r"(?s)without fleettrio's plugin.*exit=[1-9]")
    finally:
        client.tmux("kill-server")


@contextlib.contextmanager
def served(client, port):
    """Start a server, and yield the URL of a new session."""
    url, env = f"http://127.0.0.1:{port}", client.env | {"OPENCODE_PASSWORD": PASSWORD}

    def create_session():
        body = {"location": {"directory": str(client.work)}}
        with contextlib.suppress(httpx2.HTTPError):
            response = httpx2.post(f"{url}/api/session", json=body, auth=("opencode", PASSWORD), trust_env=False)
            return response.raise_for_status().json()["data"]["id"]

    with subprocess.Popen(["opencode", "serve", "--port", str(port)], env=env, cwd=client.work) as server:
        try:
            yield f"{url}/session/{wait_until('the server has started', create_session, TASK_S)}"
        finally:
            server.kill()
            client.end_processes()


def test_session_without_a_pane_is_reached_by_http(desk, free_tcp_port):
    host, model = desk
    client = Client("opencode", host, model)
    assert host.cli("setup", "opencode", "--yes", env=client.env).code == 0
    with served(client, free_tcp_port) as target:
        options = ("--name", client.name, "--harness", "opencode", "--transport", "http", "--target", target)
        assert host.cli("attach", *options, env={"OPENCODE_PASSWORD": PASSWORD}).code == 0
        request = client.send("SAY served")
        assert (request.result(), request.via()) == ((0, [("served", True)]), "http")
        assert client.send("REPLY tool").result() == (0, [("tool", False)])

        (secret := client.work / "secret.txt").write_text(text := word())
        assert client.send(f"@{secret} SAY mentioned").result() == (0, [("mentioned", True)])
        assert text not in model.conversation

        request = client.send(client.touch(path := client.work / word()))
        client.wait_status("blocked")
        assert str(path) in host.ok("peek", client.name, "--json").json()["output"]
        host.ok("interrupt", client.name)
        assert (request.result(), path.exists()) == ((3, []), False)
        client.assert_answers()


def test_answer_follows_a_background_command(client):
    gate, result = client.work / word(), word()
    command = f"until test -e {gate}; do sleep 0.1; done; echo SAY {result}"
    client.model.reactions += [(RESULT, "SAY started"), ("stays open", "SAY waiting")]
    task = client.send(client.call("shell", command=command, background=True))
    client.wait_screen(client.facts.dialog)
    client.keys("Enter")
    client.wait_screen(r"(?s)  waiting\b.*tok/s")
    gate.touch()
    code, [(text, is_automatic)] = task.result()
    assert (code, text.split()[0], is_automatic) == (0, result, True)


def queue(client, text):
    """Submit a prompt during a turn, and wait until it has moved from the input box to the conversation above."""
    client.prompt(text)
    client.wait_screen(f"{text}.*\n(?:.*\n){{4,}} *┃  Build")


def test_prompt_that_the_model_gets_after_its_answer_has_a_turn_of_its_own(client):
    gate, private = word(), word()
    task = client.send(f"HOLD {gate} SAY {gate}")
    client.wait_model(gate)
    queue(client, f"SAY {private}")
    client.model.gates[gate].set()
    assert task.result() == (0, [(gate, True)])
    client.wait_model(private)


def test_prompt_that_the_model_gets_before_its_answer_makes_the_turn_private(client):
    gate, private = word(), word()
    task = client.send(f"HOLD {gate} {client.call('glob', pattern='*')}")
    client.wait_model(gate)
    queue(client, f"SAY {private}")
    client.model.gates[gate].set()
    assert task.result() == (3, [])
    assert private not in json.dumps(task.output)


def test_dismissed_question_ends_the_turn(client):
    question = {"question": word(), "header": "Colour", "options": [{"label": "red", "description": "red"}]}
    task = client.send(client.call("question", questions=[question]))
    client.wait_screen("esc dismiss")
    client.keys("Escape")
    assert task.result() == (3, [])
    assert not client.model.saw("dismissed")
    client.assert_answers()


def test_request_for_an_edit_shows_its_diff(desk):
    client = Client("opencode", *desk)
    client.env["OPENCODE_CONFIG_CONTENT"] = '{"permissions": [{"action": "edit", "resource": "*", "effect": "ask"}]}'
    (file := client.work / "a.txt").write_text("old\n")
    with client.running("launch"):
        task = client.send(client.call("edit", path=str(file), oldString="old", newString="new"))
        client.wait_status("blocked")
        dialog = client.host.ok("peek", client.name, "--json").json()["dialog"]["text"]
        assert ("-old" in dialog, "+new" in dialog) == (True, True)
        client.host.ok("approve", client.name)
        assert (task.result(), file.read_text()) == ((0, [("done", True)]), "new\n")


def test_session_that_a_command_starts_does_not_answer_for_the_agent(client):
    client.model.replies[nested := word()] = word()
    client.model.reactions += [("CALL", client.shell(f"opencode run --standalone 'SAY {nested}'"))]
    client.model.reactions += [(RESULT, "SAY outer")]
    task = client.send("CALL nested")
    client.wait_screen(client.facts.dialog)
    client.keys("Enter")
    assert task.result() == (0, [("outer", True)])
    assert client.model.saw(client.model.replies[nested])
