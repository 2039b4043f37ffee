"""The file commands as real processes: crashes, races and the bot wrapper."""

import json
import os
import shutil
import subprocess

import pytest

from tests.support.bridge import pair


def crash(host, step, *args):
    process = host.start(*args, env={"FLEETTRIO_FAILPOINT": f"bridge-{step}"})
    process.communicate(timeout=90)
    assert process.returncode == 137


@pytest.mark.parametrize(
    ("step", "delivered", "uncertain"),
    [
        ("verified", 0, 0),
        ("staged", 0, 1),
        ("recorded", 0, 1),
        ("published", 1, 1),
        ("receipted", 1, 1),
        ("confirmed", 1, 0),
    ],
)
def test_kill_then_drain_and_replay_delivers_once(home, step, delivered, uncertain):
    near, far = pair(home)
    (far.root.drop / "a.json").write_bytes(near.envelope())
    crash(far, step, "apply-file")
    assert len(far.json("status")["uncertain"]) == uncertain
    assert len(far("drain", "claude", "--json").out.splitlines()) == delivered
    shutil.rmtree(far.root.inbox("claude") / "cur")
    [applied] = far.json("apply-file")["applied"]
    assert applied["receipt"].get("replayed", False) == bool(delivered)
    assert delivered + len(far.bodies()) == 1
    status = far.json("status")
    assert (status["uncertain"], status["dropped"], status["receipts"]["destination_maildir_committed"]) == ([], 0, 1)


def test_kill_during_export_loses_nothing(home):
    near, far = pair(home)
    near.spool(b"1")
    near.spool(b"2")
    crash(near, "exported", "export", "far", "--out", home / "first")
    assert len(near.json("export", "far", "--out", home / "second")["exported"]) == 2
    assert len(far.json("apply-file", home / "first", home / "second")["applied"]) == 3
    assert far.bodies() == [b"1\n", b"2\n"]


def test_concurrent_applies_and_drains_deliver_once(home):
    near, far = pair(home)
    ids = [f"{number:03}" for number in range(100)]
    for each in ids:
        (far.root.drop / f"{each}.json").write_bytes(near.envelope(id=each))
    shutil.copytree(far.root.drop, home / "copy")
    processes = [far.start("apply-file", folder) for folder in (far.root.drop, far.root.drop, home / "copy")]
    output = b""
    while any(process.poll() is None for process in processes):
        output += far("drain", "claude", "--json").out
    output += far("drain", "claude", "--json").out
    assert [(process.communicate()[1], process.returncode) for process in processes] == [(b"", 0)] * 3
    assert sorted(json.loads(line)["id"] for line in output.splitlines()) == ids


def test_drain_into_a_closed_pipe_keeps_the_message(home):
    near, far = pair(home)
    (home / "a.json").write_bytes(near.envelope())
    far.json("apply-file", home)
    reader, writer = os.pipe()
    os.close(reader)
    process = far.start("drain", "claude", stdout=writer)
    os.close(writer)
    assert (process.communicate(timeout=90)[1], process.returncode, far.bodies()) == (b"", 3, [b"hello\n"])


@pytest.mark.parametrize(("redirection", "code"), [("<&-", 2), (">&-", 3)])
def test_closed_stream_is_an_error(home, redirection, code):
    near, _ = pair(home)
    command = ["sh", "-c", f'"$0" far/claude {redirection}', near.root.bridge / "bot-send"]
    assert subprocess.run(command, input=b"hi", capture_output=True, timeout=90).returncode == code
    assert near.json("status")["waiting"] == {}


def test_bot_wrapper_takes_only_a_destination(home):
    near, _ = pair(home / "it's $a {b}")
    (home / "click.py").write_text("raise SystemExit(9)")
    env = {"PYTHONPATH": str(home), "PYTHONHOME": str(home), "FLEETTRIO_BRIDGE_ROOT": str(home), "PATH": str(home)}

    def bot_send(arguments):
        command = [near.root.bridge / "bot-send", *arguments.split()]
        return subprocess.run(command, input=b"hi", env=env, cwd=home, capture_output=True, timeout=90).returncode

    cases = {"far/claude": 0, "far/codex": 3, "": 2, "far/claude --json": 2, "--help": 2}
    assert {case: bot_send(case) for case in cases} == cases
    assert near.json("status")["waiting"] == {"far": 1}
