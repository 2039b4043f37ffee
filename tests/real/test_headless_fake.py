"""Every field that the fake client writes is one that the real client writes, in a record of the same kind."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from fleettrio.acp.headless.claude import claude_arguments
from fleettrio.core.model.permit import Permit
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.testing.agents import headless
from tests.real.harnesses import CLIENTS
from tests.real.model import Model

CONVERSATION = "0b8e7a52-55c4-4f0c-9d0e-6a3f3b2f7c11"


def claude_requests(_results):
    for subtype in ("initialize", "get_settings", "mcp_status"):
        yield {"type": "control_request", "request_id": subtype, "request": {"subtype": subtype}}, "control_response"
    yield {"type": "user", "message": {"role": "user", "content": [{"type": "text", "text": "SAY hello"}]}}, "result"


def codex_requests(results):
    yield {"id": 1, "method": "initialize", "params": {"clientInfo": {"name": "fleettrio", "version": "1"}}}, 1
    yield {"id": 2, "method": "account/read", "params": {}}, 2
    yield {"id": 3, "method": "thread/start", "params": {}}, 3
    thread = results[-1]["result"]["thread"]["id"]
    run = {"command": ["true"], "sandboxPolicy": {"type": "dangerFullAccess"}}
    yield {"id": 4, "method": "command/exec", "params": run}, 4
    turn = {"threadId": thread, "input": [{"type": "text", "text": "SAY hello"}]}
    yield {"id": 5, "method": "turn/start", "params": turn}, "turn/completed"


def kind_of(record):
    return record.get("method") or record.get("type") or record["id"]


def fields(value, path):
    """Yield the path and the type of each field."""
    yield (*path, type(value).__name__)
    for name, each in value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ():
        yield from fields(each, (*path, name))


def converse(argv, requests, folder, env):
    records = []
    with subprocess.Popen(
        argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=folder, env=env, text=True
    ) as client:
        for request, last in requests(records):
            print(json.dumps(request), file=client.stdin, flush=True)
            records.append(json.loads(client.stdout.readline()))
            while kind_of(records[-1]) != last:
                records.append(json.loads(client.stdout.readline()))
    return {field for record in records for field in fields(record, (kind_of(record),))}


@pytest.mark.parametrize("client", ["claude", "codex"])
def test_the_fake_writes_only_fields_of_the_real_client(client, tmp_path):
    with Model() as model:
        for name, content in CLIENTS[client].files(model.url, tmp_path).items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(content if isinstance(content, str) else json.dumps(content))
        env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "HTTPS_PROXY": model.url, "NO_PROXY": "127.0.0.1"}
        env |= CLIENTS[client].env(model.url)
        session = Unattended(Permit(everything=True, journal="unused"), tmp_path, tmp_path, env)
        arguments = claude_arguments(session, CONVERSATION, is_new=True) if client == "claude" else ["app-server"]
        requests = claude_requests if client == "claude" else codex_requests
        real = converse([shutil.which(client), *arguments], requests, tmp_path, env)
    fake = converse([sys.executable, headless.__file__, "echo hello", *arguments], requests, tmp_path, env)
    assert len(fake) > 20
    assert fake - real == set()
