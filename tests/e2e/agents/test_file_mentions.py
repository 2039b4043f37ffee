"""The daemon escapes file mentions for a command that runs a client, and for no other."""

import json
import shlex

import pytest

from fleettrio.testing.fleet import Fleet
from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe

BODY, ESCAPED = "@private.txt for ann@example.org", "\\@private.txt for ann@example.org"


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "solo") as fleet:
        yield fleet["solo"]


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("name", "options", "expected"),
    [
        ("script", (), BODY),
        ("claude", (), ESCAPED),
        ("wrapper", ("--harness", "claude"), ESCAPED),
        ("stream", ("--harness", "claude", "--stream"), ESCAPED),
    ],
    ids=["script", "named", "harness", "stream"],
)
def test_input_of_a_command(host, tmp_path, name, options, expected):
    file, is_stream = tmp_path / "input", "--stream" in options
    script = f"{'head -n 1' if is_stream else 'cat'} > {file}.part && mv {file}.part {file}"
    host.ok("attach", "--name", name, "--command", shlex.join(["sh", "-c", script, name]), *options)
    (sent,) = host.ok("send", name, BODY, "--json").json()["messages"]
    wait_until("the command has read the message", file.exists)
    host.ok("detach", name)
    text = json.loads(file.read_text())["message"]["content"][0]["text"] if is_stream else file.read_text()
    assert unframe(text) == expected
    assert host.ok("show", sent["short"], "--body").text == BODY
