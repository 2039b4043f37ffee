"""`spawn` and `stop` report their outcome once and suggest only applicable follow-up commands."""

import signal
from typing import Any

import pytest

from fleettrio import schema
from tests.support.cli.canned import MSG, view
from tests.support.cli.fake_daemon import Cli, FakeDaemon

PROMPT_ID = "0190a000-0000-7000-8000-0000bbbb2222"


def control_request(kind: str, **changes: Any) -> schema.MessageView:
    defaults: dict[str, Any] = {
        "recipient": "beta",
        "gid": "gid-beta",
        "exit_code": 0,
        "sentence": "in progress on beta",
        "size": 0,
    }
    return view(kind=kind, **(defaults | changes))


def submitted(message: schema.MessageView, gid: str = "gid-w9", brief: str = "") -> schema.ControlResult:
    return schema.ControlResult(message, gid, "beta", brief)


def test_stop_prints_final_status(cli: Cli, daemon: FakeDaemon) -> None:
    done = control_request("STOP", state="done", sentence="ended at 12:00:00; the process is still running")
    daemon.answers |= {
        "stop": submitted(control_request("STOP")),
        "wait": schema.Waited(True, [done], [], 0, finished=[0]),
    }
    assert cli("stop", "w9@beta").text == "9f31c2d4  beta: ended at 12:00:00; the process is still running\n"


def test_agent_stopping_itself_does_not_wait(cli: Cli, daemon: FakeDaemon) -> None:
    done = control_request("STOP", state="done", sentence="ended at 12:00:00", sender_gid="gid-w9")
    daemon.answers["stop"] = submitted(done)
    result = cli("stop", "w9")
    assert (result.code, result.text, result.err) == (0, "9f31c2d4  beta: ended at 12:00:00\n", "")


@pytest.mark.parametrize("kind", ["SPAWN", "STOP"])
def test_control_request_timeout_does_not_suggest_inbox(cli: Cli, daemon: FakeDaemon, kind: str) -> None:
    waiting = control_request(kind)
    daemon.answers |= {
        "spawn": submitted(waiting),
        "stop": submitted(waiting),
        "wait": lambda _params: schema.Waited(False, [waiting], [], 0, finished=[]),
    }
    result = cli(kind.lower(), "coder@beta", "--timeout", "0.2")
    assert result.code == 6
    assert "hint: fleettrio show 9f31c2d4\n" in result.err
    assert "inbox --take" not in result.err


def test_immediate_spawn_failure_is_printed_once(cli: Cli, daemon: FakeDaemon) -> None:
    failed = control_request(
        "SPAWN", state="failed", reason="spawn: no-such-profile", sentence="failed: none", exit_code=3
    )
    daemon.answers["spawn"] = submitted(failed)
    result = cli("spawn", "codr")
    assert (result.code, result.out) == (3, b"")
    assert result.err == "error: 9f31c2d4 to beta: failed: none\nhint: fleettrio show 9f31c2d4\n"


def test_interrupted_spawn_prints_prompt_id(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"spawn": submitted(control_request("SPAWN"), brief=PROMPT_ID), "wait": daemon.hang}
    with cli.start("spawn", "coder@beta", "a prompt") as process:
        while daemon.called.get(timeout=90) != "wait":
            pass
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=90)
    assert process.returncode == 6
    stderr = b" ".join(err.split())
    assert b"fleettrio show 9f31c2d4" in stderr
    assert b"fleettrio show bbbb2222" in stderr


def test_failed_send_is_printed_once(cli: Cli, daemon: FakeDaemon) -> None:
    failed = view(state="failed", reason="inbox-full", sentence="failed: full", exit_code=3)
    daemon.answers["send"] = schema.SendResult("", [failed])
    result = cli("send", "worker@beta", "text")
    assert (result.code, result.out) == (3, b"")
    assert result.err == "error: 9f31c2d4 to worker@beta: failed: full\nhint: fleettrio show 9f31c2d4\n"


def test_broadcast_to_empty_group_is_printed_once(cli: Cli, daemon: FakeDaemon) -> None:
    head = view(MSG, kind="BROADCAST", recipient="group none", sentence="nobody", is_head=True, to="g", exit_code=0)
    daemon.answers |= {
        "broadcast": schema.SendResult("", [head]),
        "wait": schema.Waited(True, [head], [], 0, finished=[0]),
    }
    result = cli("broadcast", "--group", "none", "text", "--wait")
    assert (result.code, result.err.count("nobody")) == (0, 1)
