"""An ACP program that fleettrio has never seen answers tasks, and a failed turn harms no other."""

import base64
import json

import pytest

from fleettrio._util.answers import has_omission
from fleettrio.core.model.endings import END_DETAILS
from fleettrio.errors import FAILED
from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call, send, take, view


def test_a_task_sent_during_start_up_is_held_and_then_answered(make, host):
    agent = make()
    (agent.folder / "hold").touch()
    result = agent.started("--no-wait").task("work done")
    wait_until("its host has tried", lambda: "starting" in view(host, result.msg_id).sentence)
    assert agent.view().waiting == 1
    (agent.folder / "hold").unlink()
    assert result() == (0, "done -32601")
    assert [part in agent.peek().output for part in ("work done", "let me look", "Read the file")] == [True] * 3


@pytest.mark.release_variants
@pytest.mark.parametrize("features", [(), ("built-on-claude",)])
def test_the_agent_replies_with_a_tool_and_needs_no_permission(make, features):
    agent = make("sdk", *features).started()
    assert agent.ask("tool by hand") == (0, "by hand")
    assert agent.decisions() == ["fleet_reply allow_once"]


def check_failure(agent, task, cause, history):
    failing, queued = agent.task(task), agent.task("history")
    code, detail = failing()
    assert (code, detail.startswith(END_DETAILS["error"]), cause in detail) == (FAILED, True, True), detail
    assert queued() == (0, history)
    assert (agent.view().problem, len(agent.processes())) == ("", 2)


@pytest.mark.release_variants
@pytest.mark.parametrize(
    ("task", "cause"), [("crash", "code 7"), ("write malformed", "malformed"), ("write huge", "32 MiB")]
)
def test_a_failed_program_gives_its_cause_and_the_queued_task_succeeds(make, task, cause):
    check_failure(make("resume").started(), task, cause, f"{task},history")


def test_a_failed_turn_gives_its_cause_and_the_queued_task_succeeds(make):
    agent = make("resume").started()
    history = []
    for task in ("fail overloaded", "stop max_tokens", "stop refusal"):
        history += [task, "history"]
        check_failure(agent, task, task.split()[1], ",".join(history))


def test_a_sender_is_warned_of_text_that_follows_its_answer(make, host):
    agent = make().started()
    token = attach(host, "asker")
    task = send(host, agent.name, "linger done", token=token, wants_reply=True)
    assert [answer.body for answer in take(host, token)] == [b"done"]
    (agent.folder / "more").touch()
    (warning,) = take(host, token)
    assert (has_omission(warning.body), task.short.encode() in warning.body) == (True, True)
    wait_until("the text is shown", lambda: "afterthought" in agent.peek().output)


def test_a_long_answer_arrives_byte_for_byte(agent):
    text = "".join(f"  {number} é\r\n" for number in range(20_000))
    (agent.folder / "report").write_bytes(text.encode())
    assert agent.ask("quote report") == (0, text)


def test_a_batch_has_the_exact_bytes_of_an_answer(agent, host):
    (agent.folder / "report").write_bytes(b"a patch\r\n")
    line = json.dumps({"to": agent.name, "text": "quote report"}).encode()
    (reply,) = host.ok("send", "--lines", "--wait", given=line).json()["replies"]
    assert (reply["text"], base64.b64decode(reply["body"])) == ("a patch", b"a patch\r\n")


@pytest.mark.release_variants
@pytest.mark.parametrize("options", [["quote report"], ["quote report", "--json"], []], ids=["text", "json", "batch"])
@pytest.mark.parametrize(("size", "is_cut"), [(300_000, False), (1_100_000, True)])
def test_a_long_answer_is_whole_or_else_marked_and_fails(agent, host, options, size, is_cut):
    (agent.folder / "report").write_text("x" * size)
    line = json.dumps({"to": agent.name, "text": "quote report"}).encode()
    done = host.cli("send", "--wait", *([agent.name, *options] if options else ["--lines"]), given=line)
    assert "x" * min(size, 1_048_000) in done.text
    assert ("[incomplete: " in done.text, "incomplete" in done.err, done.code) == (is_cut, is_cut, FAILED * is_cut)


def test_a_turn_that_stops_at_a_limit_gives_its_text_so_far(agent):
    code, detail = agent.ask("stop max_tokens")
    assert (code, "max_tokens" in detail, "a partial answer" in detail) == (FAILED, True, True)


def test_neither_a_terminal_code_nor_an_immediate_exit_loses_the_answer(make):
    agent = make().started()
    for verb in ("title", "finish"):
        assert agent.ask(f"{verb} all of it") == (0, "all of it")


def test_output_that_is_not_a_message_is_only_shown(agent):
    assert agent.ask("write banner") == (0, "written")
    assert "Update available!" in agent.peek().output


@pytest.mark.release_variants
@pytest.mark.parametrize("task", ["wait", "hang"])
def test_an_interrupt_ends_the_turn_and_keeps_the_conversation(make, host, task):
    agent = make("load").started()
    running, queued = agent.task(task), agent.task("history")
    wait_until("it works", lambda: "waiting" in agent.peek().output)
    before = {process.pid for process in agent.processes()}
    assert call(host, "interrupt", agent=agent.name).tasks == [running.msg_id]
    assert running() == (FAILED, END_DETAILS["interrupt"])
    assert queued() == (0, f"{task},history")
    assert ({process.pid for process in agent.processes()} == before) == (task == "wait")
