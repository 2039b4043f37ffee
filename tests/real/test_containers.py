"""Claude Code works in a container, started by the commands of the guide."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from fleettrio._util.process_list import all_processes
from fleettrio.testing.waiting import wait_until
from tests.e2e.tutorial import parse_blocks
from tests.real.clients import Client, fleet, word
from tests.real.model import Model
from tests.support.e2e.calls import attach, take
from tests.support.e2e.containers import GUIDE, bwrap_wrapper

pytestmark = pytest.mark.clients("claude")
CONTAIN = parse_blocks(GUIDE)[0].script
SCRIPTS = {block.machine: block.script for block in parse_blocks(GUIDE)}


@pytest.fixture
def client():
    with fleet(None, "desk") as hosts, Model() as model:
        client = Client("claude", hosts["desk"], model)
        (programs := client.home / ".fleettrio/bin").mkdir(parents=True)
        settings = client.home / "container.json"
        settings.write_text(json.dumps(client.facts.files(model.url, "/project")[".claude.json"]))
        installed = Path(shutil.which("claude")).parents[1]
        wrapper = bwrap_wrapper(installed).replace('"$@"', f'--file 9 /tmp/.claude.json "$@" 9< {settings}')
        (programs / "bwrap").write_text(f"#!/bin/sh\n{wrapper}\n")
        (programs / "bwrap").chmod(0o755)
        client.env["PATH"] = f"{programs}{os.pathsep}{client.env['PATH']}"
        subprocess.run(["sh", "-ec", CONTAIN], env=client.env, check=True)
        yield client


def in_container(client):
    """Return the processes that have this test's model and the container's home."""
    wanted = {"ANTHROPIC_BASE_URL": client.model.url, "HOME": "/tmp"}.items()
    return [each for each in all_processes(["environ"]) if wanted <= (each.info["environ"] or {}).items()]


def assert_has_tools(client):
    token, text = attach(client.host, "peer"), word()
    (client.work / "result.txt").write_text(text)
    script = client.call("fleet_send", to="peer", text=text, attach=["result.txt"], wants_reply=False)
    assert client.send(script).result() == (0, [("done", True)])
    (message,) = take(client.host, token)
    assert (message.sender, message.body, len(message.files)) == (f"{client.name}@desk", text.encode(), 1)


def test_stream_agent_answers_and_has_tools_after_a_restart(client):
    client.name = "boxed"
    env = client.env | {"FLEETTRIO_TOKEN": client.host.operator_token}
    subprocess.run(["sh", "-ec", SCRIPTS["claude"]], env=env, cwd=client.work, check=True)
    try:
        client.assert_answers()
        client.host.stop()
        client.host.up()
        assert_has_tools(client)
        assert "SAY" in client.model.conversation
        assert in_container(client)
    finally:
        client.host.ok("detach", "boxed")
    wait_until("the container has ended", lambda: not in_container(client))


def test_session_in_a_pane_answers_through_its_hooks(client):
    client.name = "paired"
    client.tmux("new-session", "-d", "-x", "150", "-y", "45", "-c", str(client.work), "sh")
    try:
        client.keys(SCRIPTS["pane"].strip().replace("\n", "; "), "Enter")
        client.wait_screen(client.facts.prompt)
        client.assert_answers()
        assert_has_tools(client)
    finally:
        print(client.screen())
        client.tmux("kill-server")
