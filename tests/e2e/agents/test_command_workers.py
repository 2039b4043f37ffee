"""The documented `--command` workers fail when their program does, and a detach does not repeat their work."""

import json
import os
import pathlib
import re
import shlex
import signal
import tomllib

import pytest

from fleettrio._util.answers import has_omission
from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import COMMAND
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import call, outcome, send, wait_state

ROOT = pathlib.Path(__file__).parents[3]


@pytest.fixture(scope="module")
def host():
    with Fleet(None, "alpha") as fleet:
        yield fleet["alpha"]


def documented():
    guide = (ROOT / "docs/how-to/script.md").read_text()
    return shlex.split(shlex.split(re.search(r"^fleettrio attach --name count .*", guide, re.MULTILINE)[0])[-1])


def test_no_page_pipes_a_program_into_reply():
    pages = [*ROOT.glob("docs/**/*.md"), ROOT / "README.md", *ROOT.glob("src/**/*.md"), *ROOT.glob("examples/*/*.toml")]
    pages = [page for page in (*pages, *ROOT.glob("src/fleettrio/cli/**/*.py")) if page.name != "cli.md"]  # generated
    assert [page for page in pages if re.search(r"\| +(xargs +)?fleettrio reply", page.read_text())] == []
    assert tomllib.loads((ROOT / "examples/profiles/command.toml").read_text())["profile"][0]["command"] == documented()


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("name", "program", "state", "text"),
    [
        ("good", "grep -o marker", "answered", "marker"),
        ("limited", "sh -c 'cat >/dev/null; echo limit reached; exit 1'", "ended", "limit reached"),
        ("verbose", "sh -c 'head -c 3000000 /dev/zero >&2; grep -o marker'", "answered", "marker"),
        ("long", "sh -c 'cat >/dev/null; head -c 3000000 /dev/zero'", "ended", "1 MiB"),
        ("missing", "./no-such-program", "ended", "no-such-program"),
    ],
)
def test_documented_command_answers_only_if_its_program_succeeds(host, name, program, state, text):
    call(host, "attach", name=name, command=[*COMMAND, *documented()[1:-1], program], cwd="/")
    sent = host.cli("send", name, "marker", "--wait", "--json")
    result = json.loads(sent.out)
    (message,), answers = result["messages"], [answer["text"] for answer in result["answers"]]
    if state == "answered":
        assert (sent.code, answers) == (0, [text])
    else:
        assert (sent.code, answers, message["reason"], text in message["detail"]) == (FAILED, [], "worker-failed", True)


@pytest.mark.parametrize("arguments", [(), ("--exec", "true"), ("id", "--exec", "a | b"), ("id", "x", "--exec", "a")])
def test_bad_use_is_refused(host, arguments):
    assert host.cli("reply", *arguments).code == USAGE


def test_stopping_an_attached_command_is_no_failure(host, tmp_path):
    script = "cat >/dev/null; until [ -e go ]; do sleep 0.1; done"
    call(host, "attach", name="stopped", command=["sh", "-c", script], cwd=str(tmp_path))
    task = send(host, "stopped").msg_id
    try:
        wait_state(host, task, "injected")
        host.ok("stop", "stopped")
        assert outcome(host, task) == ("ended", "no answer")
    finally:
        (tmp_path / "go").touch()


def test_detached_command_finishes_its_task_alone(host, tmp_path):
    script = "cat >/dev/null; echo >> runs; until [ -e go ]; do sleep 0.1; done; echo done"
    command = [*COMMAND, "reply", "--exec", shlex.join(["sh", "-c", script])]
    for name in ("one", "two"):
        call(host, "attach", name=name, role="pool", command=command, cwd=str(tmp_path))
    task = send(host, "role:pool", any=True, attempts=2).msg_id
    try:
        busy = wait_state(host, task, "injected").recipient
        wait_until("it has started", (tmp_path / "runs").exists)
        call(host, "detach", name=busy.partition("@")[0])
        assert outcome(host, task) == ("ended", "no answer")
    finally:
        (tmp_path / "go").touch()
    assert (wait_state(host, task, "answered").recipient, (tmp_path / "runs").read_text()) == (busy, "\n")


@pytest.mark.release_variants
@pytest.mark.parametrize("record", ["kept", "damaged"])
def test_command_that_dies_with_its_machine_gets_another_attempt(host, tmp_path, record):
    script = "cat >/dev/null; [ -e pid ] || { echo $PPID >new; mv new pid; sleep 600; }; echo done"
    command = [*COMMAND, "reply", "--exec", shlex.join(["sh", "-c", script])]
    for name in ("one", "two"):
        call(host, "attach", name=f"{record}-{name}", role=record, command=command, cwd=str(tmp_path))
    task = send(host, f"role:{record}", any=True, attempts=2).msg_id
    first = wait_state(host, task, "injected").recipient
    wait_until("it has started", (tmp_path / "pid").exists)
    host.kill()
    pid = int((tmp_path / "pid").read_text())
    os.killpg(pid, signal.SIGKILL)
    if record == "damaged":
        (file,) = (file for file in host.paths.store.parent.rglob("*.pid") if task in file.read_text())
        file.write_bytes(b"")
    host.up()
    assert wait_state(host, task, "answered").recipient != first


@pytest.mark.release_variants
@pytest.mark.parametrize(("name", "redirect"), [("sharing", ""), ("redirected", ">/dev/null")])
def test_program_that_leaves_a_server_running_is_answered(host, tmp_path, name, redirect):
    server = "until [ -e go ]; do sleep 0.1; done; seq 99999 && seq 99999 >&2 && touch survived"
    program = shlex.join(["sh", "-c", f"cat >/dev/null; ({server}) {redirect} & echo started"])
    call(host, "attach", name=name, command=[*COMMAND, "reply", "--exec", program], cwd=str(tmp_path))
    try:
        done = host.cli("send", name, "start it", "--wait")
    finally:
        (tmp_path / "go").touch()
    assert (done.out.split()[0], has_omission(done.out)) == (b"started", not redirect)
    assert done.code == (0 if redirect else FAILED)
    wait_until("the server has written more", (tmp_path / "survived").exists)
