"""Programs written for the latest release give the same answers, byte for byte, with it and the working tree."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from fleettrio.demo.examples import examples
from fleettrio.testing.fleet import Fleet
from fleettrio.testing.hosts import end_process
from tests.architecture.sources import ROOT
from tests.compat.releases import LATEST, RELEASES
from tests.support.e2e.calls import inbox

ACP_PROGRAM = [sys.executable, "-P", str(Path(__file__).with_name("acp_program.py"))]
TEXTS = ['{"ok": true}', "  indented ünïcode\r\n\n", "".join(example.body.decode() for example in examples())]


def released_example(name):
    return subprocess.check_output(["git", "-C", ROOT, "show", f"{RELEASES[LATEST]}:examples/{name}"], text=True)


@pytest.fixture(scope="module")
def hosts(released, current, tmp_path_factory):
    """Two standalone hosts, with the release and with the working tree."""
    home = tmp_path_factory.mktemp("home")
    (home / "src").mkdir()
    env = {"HOME": str(home), "PATH": os.pathsep.join([os.path.dirname(sys.executable), os.environ["PATH"]])}
    profile = released_example("profiles/command.toml")
    with (
        Fleet(None, "alpha", more=profile, env=env | {"PYTHONPATH": str(released)}) as old,
        Fleet(None, "alpha", more=profile, env=env | {"PYTHONPATH": str(current)}) as new,
    ):
        yield old["alpha"], new["alpha"]


def answers(host, agent):
    """Send each of `TEXTS` as a script would, and return the output. No warning may accompany or follow it."""
    printed = [host.ok("send", agent, "-", "--wait", given=text.encode()) for text in TEXTS]
    assert [(done.out, done.err) for done in printed if "warning:" in done.err] == []
    assert inbox(host) == []
    return [done.out for done in printed]


@pytest.mark.parametrize(("name", "file"), [("plain", "worker.py"), ("async", "async_worker.py")])
def test_example_worker(hosts, name, file):
    def serve(host):
        token = host.ok("token", "create", "--name", name, "--json").json()["token"]
        command = [sys.executable, "-P", "-c", released_example(f"python/{file}")]
        worker = subprocess.Popen(command, env={**host.env, "FLEETTRIO_TOKEN": token})
        try:
            return answers(host, name)
        finally:
            end_process(worker)

    old, new = map(serve, hosts)
    assert new == old == [text.upper().encode() for text in TEXTS]


def test_example_command_profile(hosts):
    """Its program counts the words of each message, including those of the frame."""
    for host in hosts:
        host.ok("spawn", "batch", "--cwd", f"{host.env['HOME']}/src")
    old, new = (answers(host, "batch") for host in hosts)
    assert new == old
    assert all(int(count) > len(text.split()) for count, text in zip(new, TEXTS, strict=True))


def test_unknown_acp_program(hosts, tmp_path):
    def serve(host):
        host.ok("acp", "--name", "own", "--", *ACP_PROGRAM, str(file))
        try:
            return answers(host, "own")
        finally:
            host.ok("detach", "own")

    file = tmp_path / "answers.json"
    file.write_text(json.dumps(TEXTS))
    old, new = map(serve, hosts)
    assert new == old == [text.encode() for text in TEXTS]
