"""ACP, stream and command agents under a daemon that restarts with other variables."""

import json
import os
import shlex
import sys

import pytest
import tomlkit

from fleettrio._util.process_list import all_processes
from fleettrio._util.processes import is_running
from fleettrio.errors import FAILED
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.acp import PROGRAM
from tests.support.e2e.calls import call, failing_checks, inbox, send, view, wait_state, wait_status_text
from tests.support.processes import signal_each

URL, KEY = "ANTHROPIC_BASE_URL", "ANTHROPIC_API_KEY"
PRIVATE = {URL: "http://127.0.0.1:1", KEY: "hunter2"}
SCRIPT = f'cat >/dev/null; printenv {URL} | {shlex.join(COMMAND)} reply "$FLEETTRIO_MSG_ID" -'
STREAM = f"""
import json, os, sys
for line in sys.stdin:
    print(json.dumps({{"type": "result", "text": os.environ["{URL}"]}}), flush=True)
"""


@pytest.fixture
def host(tmp_path):
    profiles = [
        {"name": "acp", "runtime": "acp", "command": [*PROGRAM, str(tmp_path), "resume"], "cwd": str(tmp_path)},
        {"name": "process", "runtime": "process", "command": ["sh", "-c", SCRIPT], "cwd": str(tmp_path)},
    ]
    with Fleet(None, "alpha", more=tomlkit.dumps({"profile": profiles})) as fleet:
        restart(fleet["alpha"], PRIVATE)
        yield fleet["alpha"]
        stop(fleet["alpha"], tmp_path)


def stop(host, folder):
    """Stop the daemon, and kill the programs that run in `folder`."""
    host.stop()
    for process in all_processes(["cwd"]) if folder else ():
        if process.info["cwd"] == str(folder) and process.pid != os.getpid():
            signal_each([process])
            wait_until("it has exited", lambda pid=process.pid: not is_running(pid))


def restart(host, env, folder=None):
    stop(host, folder)
    host.up(env)


def start(host, kind, folder):
    if kind == "stream":
        call(host, "attach", name="a", command=[sys.executable, "-c", STREAM], stream=True, cwd=str(folder))
    else:
        host.ok("spawn", kind, "--name", "a")


def endpoint(host):
    return json.loads(host.ok("send", "a", f"env {URL}", "--wait", "--json").text)["answers"][0]["text"].strip()


@pytest.mark.release_variants
@pytest.mark.parametrize("kind", ["acp", "process", "stream"])
def test_agent_keeps_its_endpoint_or_stays_away_and_everyone_learns_why(host, kind, tmp_path):
    start(host, kind, tmp_path)
    assert endpoint(host) == PRIVATE[URL]
    restart(host, PRIVATE | {URL: "http://127.0.0.1:2"}, tmp_path)
    assert endpoint(host) == PRIVATE[URL]

    restart(host, {}, tmp_path)
    wait_until("it is away", lambda: host.agent("a@alpha").status == "away")
    task = send(host, "a", f"env {URL}", wants_reply=True).msg_id
    wait_status_text(host, task, KEY)
    assert KEY in host.agent("a@alpha").problem
    assert "agent a" in [check.name for check in failing_checks(host)]
    assert any(KEY in host.ok("show", one.msg_id, "--body").text for one in inbox(host))
    done = host.cli("relaunch", "--json")
    assert (done.code, done.json()["agents"][0]["differences"]) == (FAILED, [KEY])
    host.ok("relaunch", "a", "--accept", KEY, "--dry-run")
    assert (host.agent("a@alpha").status, view(host, task).state) == ("away", "waiting")

    host.ok("relaunch", "a", "--accept", KEY)
    wait_state(host, task, "answered")
    assert endpoint(host) == PRIVATE[URL]
    files = [file for file in host.paths.state_dir.rglob("*") if file.is_file()]
    assert [file for file in files if b"hunter2" in file.read_bytes()] == []


def test_program_that_outlived_the_daemon_keeps_working(host, tmp_path):
    start(host, "acp", tmp_path)
    assert endpoint(host) == PRIVATE[URL]
    restart(host, {})
    assert endpoint(host) == PRIVATE[URL]
    assert host.ok("relaunch", "--json").json()["agents"] == []


def test_attaching_a_command_again_takes_the_current_variables(host, tmp_path):
    start(host, "stream", tmp_path)
    assert endpoint(host) == PRIVATE[URL]
    restart(host, other := {URL: "http://127.0.0.1:2"}, tmp_path)
    wait_until("it is away", lambda: host.agent("a@alpha").status == "away")
    start(host, "stream", tmp_path)
    assert endpoint(host) == other[URL]


def test_agent_that_was_started_with_its_own_variables_ignores_the_daemons(host, tmp_path):
    own = {URL: "http://127.0.0.1:3"}
    assert host.cli("acp", "--name", "a", "--no-wait", "--", *PROGRAM, str(tmp_path), env=own, cwd=tmp_path).code == 0
    restart(host, {URL: "http://127.0.0.1:2"}, tmp_path)
    assert endpoint(host) == own[URL]
