"""Each real client's answer arrives whole. One that the token limit cuts is not a plain success."""

import contextlib
import json

import pytest

from fleettrio._util.answers import OUTPUT_LIMIT
from tests.real.acp import PROGRAMS, AcpClient
from tests.real.clients import Client, as_stream, fleet, word
from tests.real.model import CUT_OFF, Model

TERMINALS = ["claude", "codex", "opencode", "pi", "copilot", "qwen"]
ROUTES = [*TERMINALS, "claude-stream", *(f"{name} through ACP" for name in PROGRAMS)]
CONTINUE = [
    *("claude", "claude-stream", "opencode", "qwen"),
    *(f"{name} through ACP" for name in ("claude-acp", "copilot", "opencode", "qwen")),
]
"""The clients that ask the model to go on after the token limit, and keep both pieces."""
SILENT = ["qwen", "qwen through ACP", "gemini through ACP"]
"""Those that give no sign of having stopped at it."""


@pytest.fixture(scope="module", params=ROUTES)
def client(request):
    name, _, protocol = request.param.partition(" through ")
    with fleet(None, "desk") as hosts, Model() as model, contextlib.ExitStack() as stack:
        if protocol:
            client = stack.enter_context(AcpClient(name, hosts["desk"], model).detached_afterwards())
            assert client.start() == 0
        else:
            client = Client(name.removesuffix("-stream"), hosts["desk"], model)
            stack.enter_context(as_stream(client) if name == "claude-stream" else client.running("launch"))
        client.route = request.param
        yield client


def answer_to(client, text):
    client.model.replies[name := word()] = text
    task = client.send(f"SAY {name}")
    assert task.result()[0] == 0
    if client.route == "qwen":  # it takes no input until it has drawn the answer
        client.draft("¤")
        client.keys("BSpace")
    return task.output["answers"][0]["text"].encode()


def report(lines):
    return "\n".join(f"line {number} é {word() * 10}" for number in range(lines))


def test_an_answer_that_the_client_continues_keeps_its_beginning(client):
    client.model.further_cuts, text = 0, word()
    code, answers = client.send(f"LIMIT {text}").result()
    if client.route in CONTINUE:
        assert (code, answers[0][0].startswith(f"{CUT_OFF}-{text}"), answers[0][0].endswith("done")) == (0, True, True)
    elif client.route == "copilot":
        assert (code, answers[0][0].startswith("[incomplete: "), answers[0][0].endswith("done")) == (3, True, True)
    else:
        assert code == (0 if client.route in SILENT else 3)


def test_an_answer_that_ends_at_the_token_limit_fails(client):
    client.model.further_cuts = 50
    task = client.send(f"LIMIT {word()}")
    assert task.result()[0] == (0 if client.route in SILENT else 3)
    if client.route in ("opencode", "pi", "copilot", "copilot through ACP"):
        assert [part in json.dumps(task.output) for part in (OUTPUT_LIMIT, CUT_OFF)] == [True, True]


# The long answers come last, because a terminal takes a while to draw them.
def test_a_long_answer_arrives_whole(client):
    text = report(1_000)
    assert answer_to(client, text) == text.encode()


def test_an_answer_above_the_body_limit_arrives_whole(client):
    text = report(2_700)
    assert len(text.encode()) > 256 * 1024
    assert answer_to(client, text) == text.encode()
