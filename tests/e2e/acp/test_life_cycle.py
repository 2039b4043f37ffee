"""Starting, restarting and ending an ACP agent."""

import shutil

import pytest

from fleettrio.acp.adapter import LOST_FOR_MODEL, LOST_FOR_SENDER
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED, USAGE
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, failing_checks, take, view, wait_status_text


def test_a_program_that_does_not_speak_acp_is_reported_and_keeps_its_messages(make, host):
    agent = make()
    commands = {
        "handshake": ["cat"],
        "code 2": ["sh", "-c", "echo usage: x >&2; exit 2"],
        "version 2": make("version-2").command,
    }
    result = None
    for cause, command in commands.items():
        agent.command = command
        assert agent.start().code == FAILED
        agent.wait_status("away")
        assert cause in agent.view().problem
        result = result or agent.task("say hello")
        wait_status_text(host, result.msg_id, cause)
    agent.command = make().command
    agent.started()
    assert result() == (0, "hello")


@pytest.mark.release_variants
@pytest.mark.parametrize("features", [(), ("auth-status",)])
def test_without_a_login_the_reason_is_listed_and_the_agent_starts_once_there_is_one(make, host, features):
    agent = make(*features)
    (agent.folder / "logged-out").touch()
    assert agent.start().code == FAILED
    result, problem = agent.task("say hello"), agent.view().problem
    assert "--auth (key)" in problem
    assert wait_until("it is unavailable", lambda: agent.view().unavailable).reason == "login"
    assert problem in " ".join(host.ok("list").text.split())
    assert f"agent {agent.name}" in [check.name for check in failing_checks(host)]
    assert view(host, result.msg_id).exit_code != FAILED
    (agent.folder / "logged-out").unlink()
    assert result() == (0, "hello")
    assert (agent.view().problem, agent.view().unavailable) == ("", None)


@pytest.mark.release
def test_a_program_that_disappears_is_reported_until_it_is_back(make, tmp_path):
    script = tmp_path / "agent"
    script.write_text('#!/bin/sh\nexec "$@"\n')
    script.chmod(0o700)
    agent = make(command=["./agent", *make().command]).started()
    script.rename(tmp_path / "moved")
    agent.kill()
    result = agent.task("say hello")
    wait_until("it is reported", lambda: "cannot be started" in agent.view().problem)
    shutil.move(tmp_path / "moved", script)
    assert result() == (0, "hello")


@pytest.mark.release_variants
@pytest.mark.parametrize("features", [(), ("auth-status", "mode-option")])
def test_auth_and_mode_are_selected_and_an_unknown_mode_is_refused(make, features):
    agent = make("sdk", *features)
    assert agent.start("--mode", "yolo").code == FAILED
    assert "ask, plan" in agent.view().problem
    (agent.folder / "logged-out").touch()
    assert agent.start("--auth", "key", "--mode", "plan").json()["about"] == "fleettrio 1.0, mode plan"
    assert agent.ask("mode") == (0, "plan")


@pytest.mark.release_variants
@pytest.mark.parametrize("feature", ["resume", "load"])
def test_after_a_reboot_the_conversation_continues_and_nothing_runs_twice(make, host, feature):
    agent = make("sdk", feature).started()
    running, queued = agent.task("wait"), agent.task("history")
    wait_until("it works", lambda: agent.view().session and "waiting" in agent.peek().output)
    host.stop()
    agent.kill()
    host.up()
    assert running() == (FAILED, END_DETAILS["error"])
    assert queued() == (0, "wait,history")


@pytest.mark.release
@pytest.mark.parametrize("features", [(), ("resume",)])
def test_a_lost_conversation_is_replaced_and_the_operator_and_each_sender_told(make, host, features):
    agent = make(*features).started()
    assert agent.ask("say one") == (0, "one")
    session = agent.view().session
    (agent.folder / session).unlink()
    agent.kill()
    assert agent.ask("history") == (0, f"{LOST_FOR_SENDER}\n\nhistory")
    wait_until("the operator is notified", lambda: any(session.encode() in one.body for one in take(host, None, 0)))
    assert LOST_FOR_MODEL in agent.peek().output
    assert agent.ask("say two") == (0, "two")
    other = attach(host, f"asks-{agent.name}")
    answers = [host.ok("send", agent.name, "say three", "--wait", token=other).text for _ in range(2)]
    assert [LOST_FOR_SENDER in answer for answer in answers] == [True, False]


@pytest.mark.release
def test_the_name_keeps_its_conversation_until_new_and_detach_leaves_no_process(make, host):
    agent = make("resume").started()
    assert agent.ask("say one") == (0, "one")
    assert agent.start().code == FAILED
    call(host, "detach", name=agent.name)
    wait_until("its processes end", lambda: not agent.processes())
    assert agent.started().ask("history") == (0, "say one,history")
    assert agent.started("--take", "--new").ask("history") == (0, "history")
    assert len(agent.processes()) == 2


def test_a_program_that_does_not_load_the_tools_starts_with_a_warning(make, host):
    agent = make()
    done = host.ok("acp", "--name", agent.name, "--", *agent.command, cwd=agent.folder)
    assert ("warning:" in done.err, agent.view().has_tools) == (True, False)


@pytest.mark.release
def test_an_error_in_the_adapter_leaves_its_traceback_and_no_process(make, host):
    agent = make().started()
    (pipe,) = (host.paths.state_dir / "streams").glob(f"{agent.view().gid}-*/in")
    before = agent.processes()
    pipe.write_bytes(b"not JSON\n")
    wait_until("peek shows the error", lambda: "JSONDecodeError" in agent.peek().output)
    wait_until("its processes are replaced", lambda: not set(before) & set(agent.processes()))
    assert agent.ask("say hello") == (0, "hello")


def test_bad_requests_attach_nothing(make, host):
    agent = make()
    for options, code in (
        (["--approver", "lead"], USAGE),
        (["--approver", "human@nowhere"], FAILED),
        (["--approval-timeout", "0"], USAGE),
    ):
        assert agent.start(*options).code == code
    assert host.cli("acp", "--name", agent.name, "--", "no-such-program").code == FAILED
    assert host.cli("attach", "--name", agent.name, "--harness", "acp").code == USAGE
    assert host.cli("acp", "--name", agent.name, "--", *agent.command, token=attach(host, "other")).code == FAILED
    assert agent.view() is None
