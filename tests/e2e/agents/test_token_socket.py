"""The token socket serves only agents' tokens, and neither runs a program nor opens a file for them."""

import contextlib
import itertools
import json
import re
import socket
import stat
import subprocess
import sys

import click
import msgspec
import pytest

from fleettrio import schema
from fleettrio._util.answers import has_omission
from fleettrio._util.locations import SocketAddress
from fleettrio.cli.common.token_socket import AVAILABLE
from fleettrio.cli.main import cli, run
from fleettrio.client.connection import CallFailed, Client
from fleettrio.daemon.socket.token_socket import ALLOWED
from fleettrio.errors import FleetTrioError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.integrations.hook import TAIL_BYTES
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND, clean_environment
from tests.integration.launch.conftest import git
from tests.support.claude_transcripts import CUT, GO_ON, PROMPT, REST, WHOLE, transcript_of
from tests.support.e2e.calls import attach, call, send, take, wait_state
from tests.support.e2e.mcp_clients import raw_mcp_client

NUMBERS = itertools.count()
EXAMPLES = {"string": "abcd", "integer": 1, "number": 1, "boolean": False, "array": []}


@pytest.fixture(scope="module")
def host(room):
    with Fleet(None, "solo", env=room.env) as fleet:
        yield fleet["solo"]


@pytest.fixture
def name():
    return f"box{next(NUMBERS)}"


@pytest.fixture
def outside(host, tmp_path):
    """The variables of a client that knows only the token socket."""
    return {"FLEETTRIO_SOCKET": str(host.paths.token_socket), "FLEETTRIO_HOME": str(tmp_path / "none")}


@contextlib.contextmanager
def raw(host):
    """Yield a function that makes a request on the token socket, and returns the response."""
    with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as lines:
        stream.settimeout(60)
        with SocketAddress(host.paths.token_socket) as address:
            stream.connect(address)

        def request(method, params):
            stream.sendall(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params}).encode() + b"\n")
            return json.loads(lines.readline())

        yield request


def example(part, parts):
    """Return a value with the required fields of a JSON Schema."""
    part = parts[part["$ref"].rpartition("/")[2]] if "$ref" in part else part
    if part.get("type") == "object":
        return {field: example(part["properties"][field], parts) for field in part.get("required", ())}
    if part.get("minItems"):
        return [example(part["items"], parts)]
    if "pattern" in part and re.match(part["pattern"], object_id := "0" * 40):
        return object_id
    return part["enum"][0] if "enum" in part else EXAMPLES[part["type"]]


def reasons(host, token, methods):
    found = {}
    for method in methods:
        (part,), parts = msgspec.json.schema_components([schema.METHODS[method][0]])
        with raw(host) as request:
            request("hello", {"token": token})
            params = example(part, parts) | ({"token": token} if method in ("hello", "mcp") else {})
            found[method] = request(method, params).get("error", {}).get("data", {}).get("reason")
    return found


@pytest.mark.parametrize("kind", ["none", "unknown", "operator", "issued to the operator"])
def test_every_method_needs_an_agents_token(host, kind):
    token = {"none": "", "unknown": "0" * 64, "operator": host.operator_token}.get(kind)
    token = call(host, "token", name="human").token if token is None else token
    assert reasons(host, token, schema.METHODS) == dict.fromkeys(schema.METHODS, "no-identity")


def test_other_methods_are_refused(host, name):
    others = schema.METHODS.keys() - ALLOWED - {"mcp"}
    assert {"attach", "token", "spawn", "stop", "pause", "peek", "doctor", "metrics", "down"} <= others
    assert schema.METHODS.keys() >= ALLOWED
    assert reasons(host, attach(host, name), others) == dict.fromkeys(others, "token-socket")


def test_callers_process_does_not_count(host, name, outside):
    with subprocess.Popen(["sh"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=host.env) as shell:
        attach(host, name, pid=shell.pid)
        command = f"{' '.join(COMMAND)} inbox > /dev/null; echo $?"
        script = f"{command}; export FLEETTRIO_SOCKET={outside['FLEETTRIO_SOCKET']}; {command}"
        assert shell.communicate(script.encode())[0].split() == [b"0", b"3"]


def test_revoked_token_is_refused_on_an_open_connection(host, name):
    with Client.connect(host.paths.token_socket, attach(host, name)) as client:
        call(host, "token", name=name)
        with pytest.raises(CallFailed) as refused:
            client.call("list", {})
        assert refused.value.reason == "no-identity"


def test_send_reads_no_worktree(host, name, tmp_path):
    git(tmp_path, "init", "-q")
    (tmp_path / "a.txt").write_text("one\n")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-qm", "first")
    token = call(host, "attach", name=name, cwd=str(tmp_path)).token
    request = {"to": ["human"], "body": b"see a.txt", "cwd": str(tmp_path), "paths": ["a.txt"]}
    assert call(host, "send", token, **request).messages

    with Client.connect(host.paths.token_socket, token) as client:
        with pytest.raises(CallFailed) as refused:
            client.call("send", request)
        assert refused.value.reason == "no-work-tree"
        assert client.call("send", request | {"paths": []}).warnings == []


def test_tools_act_as_the_token_and_start_nothing(host, name, outside, tmp_path):
    token, other = attach(host, name), f"{name}-other"
    attach(host, other, session="a-session-on-the-host")
    (tmp_path / "out.txt").write_text("result")
    with raw_mcp_client(host, token, cwd=tmp_path, env=outside | {"TMPDIR": str(tmp_path)}) as client:
        client.initialize()
        meta = {"threadId": "a-session-on-the-host"}
        listed = client.request("tools/call", name="fleet_list", arguments={}, _meta=meta)["result"]
        assert listed["structuredContent"]["you"] == f"{name}@solo"
        for tool, arguments in (("fleet_spawn", {"profile": "any"}), ("fleet_stop", {"target": other})):
            assert client.call(tool, **arguments)["structuredContent"]["reason"] == "token-socket"
        assert not client.call("fleet_send", to=other, text="here", attach=["out.txt"])["isError"]
        (saved,) = client.call("fleet_files", id="@last")["structuredContent"]["paths"]
    assert (tmp_path / saved).read_text() == "result"


def test_hook_acts_as_the_token_whatever_session_it_names(host, name, outside):
    token, other, session = attach(host, name, harness="claude"), f"{name}-other", "another-session-on-the-host"
    attach(host, other, harness="claude", session=session)
    event = {"hook_event_name": "UserPromptSubmit", "session_id": session}

    assert host.cli("hook", "claude", token=token, env=outside, given=json.dumps(event).encode()).code == 0

    own, untouched = host.agent(f"{name}@solo"), host.agent(f"{other}@solo")
    assert (own.status, untouched.status, untouched.session) == ("working", "idle", session)
    assert own.session not in ("", session)


@pytest.mark.parametrize("filler", [0, TAIL_BYTES], ids=["whole", "past the tail"])
def test_answer_that_reached_the_token_limit_arrives_whole_or_marked(host, room, name, outside, tmp_path, filler):
    pane = room.run(["sleep", "600"])
    token, transcript = attach(host, name, harness="claude", pane=f"{room.socket}:{pane}"), tmp_path / "ü.jsonl"

    def hook(event, **fields):
        fields |= {"hook_event_name": event, "session_id": "s", "transcript_path": str(transcript)}
        host.cli("hook", "claude", token=token, env=outside, given=json.dumps(fields).encode())

    hook("UserPromptSubmit", prompt="Go on.")
    task = send(host, name, when="turn")
    hook("Stop", last_assistant_message="Ready.")  # returns the task
    transcript.write_bytes(transcript_of([PROMPT, CUT, {"type": "progress", "text": "x" * filler}, GO_ON, REST]))
    hook("Stop", last_assistant_message="Tests pass.", stop_hook_active=True)

    assert wait_state(host, task.msg_id, "answered", "ended").state == "answered"
    reply = take(host, None)[-1].body
    assert has_omission(reply) if filler else reply == WHOLE.encode()


def test_hook_saves_no_event_beside_the_socket(host, tmp_path):
    (tmp_path / "hooks").mkdir()
    env = {"FLEETTRIO_SOCKET": str(tmp_path / "token.sock")}
    assert host.cli("hook", "claude", token="token", env=env, given=b"{}").code == 0
    assert list((tmp_path / "hooks").iterdir()) == []


def test_commands_that_need_the_host_are_refused(outside, monkeypatch, tmp_path):
    for variable, value in outside.items():
        monkeypatch.setenv(variable, value)
    others = set(cli.list_commands(None)) - AVAILABLE
    assert {"up", "attach", "connect", *HARNESSES} <= others
    for command in others:
        with pytest.raises(FleetTrioError):
            cli.resolve_command(click.Context(cli, **cli.context_settings), [command])
    assert (run(["config", "path"]), run(["up", "--help"])) == (3, 0)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("command", [("send", "human", "hi"), ("list",)])
@pytest.mark.parametrize(("path", "code"), [("/nonexistent/token.sock", 7), ("token.sock", 3)])
def test_unusable_socket_never_falls_back_to_the_home(host, command, path, code):
    assert host.cli(*command, env={"FLEETTRIO_SOCKET": path}).code == code


CLIENT = """
import fleettrio
with fleettrio.connect() as client:
    client.send("{to}", "from Python", attach=["/etc/passwd"])
"""


@pytest.mark.needs_root
def test_another_user_without_a_home_keeps_its_mount_across_a_restart(host, name):
    token, peer = attach(host, name), attach(host, f"{name}-peer")
    folder, to = host.paths.token_socket.parent, f"{name}-peer"
    assert [path.name for path in folder.iterdir()] == ["token.sock"]
    assert stat.S_IMODE(folder.parent.stat().st_mode) == 0o700
    env = {key: value for key, value in clean_environment().items() if key in ("PATH", "PYTHONPATH")}
    env |= {"FLEETTRIO_SOCKET": "/run/token.sock", "FLEETTRIO_TOKEN": token}
    shown = {"/usr", "/etc", "/bin", "/lib", "/lib64", sys.prefix, sys.base_prefix, *env["PYTHONPATH"].split(":")}
    mounts = [part for path in sorted(shown) for part in ("--dir", path, "--ro-bind-try", path, path)]
    container = ["bwrap", "--unshare-pid", *mounts, "--proc", "/proc", "--ro-bind", str(folder), "/run", "--chdir", "/"]
    user = ["setpriv", "--reuid=54329", "--regid=54329", "--clear-groups"]
    fleettrio = " ".join(COMMAND)
    script = f"""{fleettrio} send {to} quick; read restarted
        echo batch | {fleettrio} send {to} --each - --no-reply; {fleettrio} status --check; {sys.executable} -c "$0" """
    command = [*container, *user, "sh", "-ec", script, CLIENT.format(to=to)]

    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE) as process:
        assert [message.body for message in take(host, peer)] == [b"quick"]
        host.stop()
        host.up()
        process.communicate(b"\n")

    assert process.returncode == 0
    received = [(message.sender, message.body, len(message.files)) for message in take(host, peer, 2)]
    assert received == [(f"{name}@solo", b"batch", 0), (f"{name}@solo", b"from Python", 1)]
