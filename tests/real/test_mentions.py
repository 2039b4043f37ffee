"""No route into a real client lets a message name a file that the client then reads by itself."""

import base64
import contextlib
import json
import shlex
import subprocess
from importlib import resources

import pytest

from fleettrio.testing.waiting import wait_until
from tests.real.acp import PROGRAMS, AcpClient
from tests.real.clients import Client, fleet, word
from tests.real.harnesses import CLIENTS, TERMINALS
from tests.real.model import Model

PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
IMAGE_STARTS = ("iVBORw0KGgo", "/9j/4", "/9j/2", "UklGR")
"""PNG, JPEG and WebP in base64, because a client may convert an image."""
CODE = ["@property", "npm i @types/node", "mail ann@example.org", "@@ -1 +1 @@ def f():", "a @ b"]
STREAM_JSON = "claude -p --input-format stream-json --output-format stream-json --verbose"


class Recorder(Model):
    """Keeps every request in full, including side requests."""

    def __init__(self):
        super().__init__()
        self.requests = []

    def decide(self, request):
        self.requests.append(json.dumps(request))
        return super().decide(request)


FORMS = [
    ["@{text}", 'see @"{name} spaced.txt" @~/{text} @{work}/{text}#L1 @../{text} @{image}', *CODE],
    ["x@{text} \\@{text} \\\\@{text} x@{image} ＠{text} #{text} [a](file://{work}/{text})"],
    ["(@{name}.png) \\@{name}.png"],
    ["。@{text}", "\u200d@{text}", "a\xa0@{text}"],
    ["{image}", "see {image} /", "'{image}'", "file://{image}", "{work}/{text}", "![a]({image})"],
    ["{work}/{name}.p\\ng /"],
]
"""The lines of each message. They are separate, so that no form shields another."""


def assert_no_file_is_read(client, send, *, forms=FORMS, is_exact=True):
    """Call `send` with each message and its answer. The model must get the message, but no file that it names."""
    model = client.model
    for form in forms:
        secret, name, answer = word(), word(), word()
        for folder in (client.work, client.home):
            (folder / f"{name}.txt").write_text(secret)
            (folder / f"{name} spaced.txt").write_text(secret)
            (folder / f"{name}.png").write_bytes(base64.b64decode(PNG))
        names = {"name": name, "work": client.work, "text": f"{name}.txt", "image": client.work / f"{name}.png"}
        body = "\n".join((*form, f"SAY {answer}")).format(**names)

        send(body, answer)

        requests = "".join(model.requests)
        assert [content for content in (secret, *IMAGE_STARTS) if content in requests] == [], body
        received = "".join(model.saw(f"SAY {answer}"))
        received = received if is_exact else received.replace("\\@", "@")
        assert [line for line in CODE if line in form and line not in received] == []


def assert_answered(request, answer):
    code, ((text, _),) = request.result()
    assert (code, text.endswith(answer)) == (0, True)


def sender(client):
    return lambda body, answer: assert_answered(client.send(body), answer)


@contextlib.contextmanager
def installed(harness, kind=Client):
    with fleet(None, "desk") as hosts, Recorder() as model:
        client = kind(harness, hosts["desk"], model)
        if harness == "qwen":
            client.env["OPENAI_MODEL"] = "gpt-4o"  # it sends images only to a model that is known to take them
        yield client


@pytest.fixture(scope="class", params=TERMINALS)
def session(request):
    with installed(request.param) as client, client.running("launch"):
        yield client


class TestInATerminal:
    def test_while_idle(self, session):
        assert_no_file_is_read(session, sender(session))

    @pytest.mark.parametrize("when", ["turn", "now"])
    def test_during_the_final_message(self, session, when):
        """`turn` is delivered by the hook that ends the turn, and `now` is typed."""

        def send(body, answer):
            gate = word()
            running = session.send(f"HOLD {gate} SAY {gate}")
            session.wait_model(gate)
            request = session.send(body, "--when", when)
            if when == "now":
                session.wait_screen(session.facts.queued)
            session.model.gates[gate].set()
            running.result()
            assert_answered(request, answer)

        assert_no_file_is_read(session, send)

    def test_during_a_tool_call(self, session):
        """A draft keeps the message from being typed, so a hook after the call delivers it, if there is one."""

        def send(body, answer):
            gate = word()
            running = session.send(f"HOLD {gate} {session.call('fleet_list')}")
            session.wait_model(gate)
            session.draft(word())
            request = session.send(body, "--when", "now")
            session.model.gates[gate].set()
            running.result()
            session.keys("C-u")
            assert_answered(request, answer)

        assert_no_file_is_read(session, send)

    def test_while_the_screen_is_not_recognised(self, session):
        """Only hooks, plugins, Codex's queue and Qwen Code's input file are left."""
        host, shipped = session.host, resources.files("fleettrio.transports") / "harness" / f"{session.harness}.toml"
        sender(session)("SAY first", "first")
        host.paths.harness_dir.mkdir()
        (host.paths.harness_dir / shipped.name).write_text(
            shipped.read_text().replace("composer = '^", "composer = '^another")
        )
        host.stop()
        host.up()
        wait_until("the screen is reported", lambda: host.agent("real@desk").problem)

        def send(body, answer):
            if session.harness == "claude":  # resets its wake limit
                session.prompt(f"SAY {(own := word())}")
                session.wait_model(own)
            session.wait_status("idle")
            request = session.send(body)
            if session.facts.bypasses_screen:
                assert_answered(request, answer)
                return
            wait_until("it is queued", lambda: "not recognised" in host.ok("show", request.id).text)
            session.prompt(word())
            session.wait_model(f"SAY {answer}")
            request.result()  # the turn of a prompt that the user typed has no automatic reply

        assert_no_file_is_read(session, send)


@pytest.mark.parametrize("harness", TERMINALS)
def test_as_the_first_prompt_of_a_spawned_agent(harness):
    def send(body, answer):
        client.host.ok("stop", client.name)
        client.host.ok("spawn", client.name, body)
        client.wait_model(f"SAY {answer}")

    # An image's name would make the message a notice.
    form = [line.removesuffix(" @{image}") for line in FORMS[0]] if harness == "claude" else FORMS[0]
    with installed(harness) as client, client.spawned():
        assert_no_file_is_read(client, send, forms=[form], is_exact=harness != "claude")


@pytest.mark.parametrize("program", PROGRAMS)
def test_by_acp(program):
    with installed(program, AcpClient) as client, client.detached_afterwards():
        assert client.start() == 0
        assert_no_file_is_read(client, sender(client), is_exact=client.harness not in ("claude", "qwen"))


@contextlib.contextmanager
def attached(client, *options):
    env = client.env | {"FLEETTRIO_TOKEN": client.host.operator_token}
    subprocess.run(["fleettrio", "attach", "--name", client.name, *options], env=env, cwd=client.work, check=True)
    try:
        yield
    finally:
        print(client.host.cli("peek", client.name).text)
        client.host.cli("detach", client.name)
        client.end_processes()


@pytest.mark.clients("claude")
def test_by_stream_json():
    with installed("claude") as client, attached(client, "--command", STREAM_JSON, "--stream", "--harness", "claude"):
        assert_no_file_is_read(client, sender(client), is_exact=False)


@pytest.mark.parametrize("harness", CLIENTS)
def test_by_a_command(harness):
    options = f"{CLIENTS[harness].headless or '-p'} {CLIENTS[harness].own_server}"
    script = f'{harness} {options} "$(cat)" | fleettrio reply $FLEETTRIO_MSG_ID -'

    def send(body, answer):
        code, ((text, _),) = client.send(body).result()
        assert (code, answer in text) == (0, True)

    with installed(harness) as client, attached(client, "--command", shlex.join(["sh", "-c", script])):
        assert_no_file_is_read(client, send, is_exact=harness not in ("claude", "gemini", "qwen"))
