"""`ask`, `answer`, and questions that arrive during another wait."""

import signal
import subprocess

import pytest

from fleettrio import schema
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.schema.asks import Answer, Ask
from tests.support.cli.canned import HOSTILE, MSG, answered, message, not_yet, sent, view
from tests.support.cli.fake_daemon import Cli, FakeDaemon

QUESTION = "0190a000-0000-7000-8000-0000bbbb2222"


def asked() -> schema.Waited:
    return schema.Waited(False, [view(kind="ASK", exit_code=0)], [], 0, finished=[])


def test_ask_prints_only_the_answer_to_stdout(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"ask": asked(), "wait": [not_yet(), answered(b"4711")], "confirm": schema.Done()}
    result = cli("ask", "lead@alpha", "which port?", "--timeout", "2m")
    assert (result.code, result.out) == (0, b"4711")
    assert daemon.params_of("ask") == [Ask(to="lead@alpha", body=b"which port?", timeout_s=120.0, limit_s=0.0)]
    assert daemon.params_of("confirm") == [schema.Confirm(5)]


@pytest.mark.parametrize(("reason", "state", "code"), [("no-waiter", "failed", 3), ("", "expired", 4)])
def test_unanswered_question_reports_reason(cli: Cli, daemon: FakeDaemon, reason: str, state: str, code: int) -> None:
    final = view(kind="ASK", state=state, reason=reason, exit_code=code, sentence="failed: lead is not listening")
    daemon.answers |= {"ask": asked(), "wait": schema.Waited(True, [final], [], 0, finished=[0])}
    result = cli("ask", "lead@alpha", "anybody?")
    assert result.code == code
    assert final.sentence in result.err


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_ask_reports_withdrawal(cli: Cli, daemon: FakeDaemon, signum: signal.Signals, snapshot) -> None:
    daemon.answers |= {"ask": asked(), "wait": daemon.hang}
    with cli.start("ask", "lead@alpha", "may I?", stderr=subprocess.PIPE) as process:
        while daemon.called.get(timeout=90) != "wait":
            pass
        process.send_signal(signum)
        _, err = process.communicate(timeout=90)
    assert process.returncode == 130
    snapshot("ask_interrupted", err.decode())


def test_ask_no_wait_returns_immediately(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["ask"] = schema.Waited(True, [view(kind="ASK", exit_code=0)], [], 0, finished=[0])
    result = cli("ask", "lead@alpha", "when you can", "--no-wait")
    assert result.code == 0
    assert daemon.params_of("ask")[0].wait is False
    assert not daemon.params_of("wait")


def test_question_during_wait_is_printed_to_stderr(cli: Cli, daemon: FakeDaemon) -> None:
    question = message(
        b"which port?\n\x1b]0;owned\x07", QUESTION, kind="ASK", re=None, sender=HOSTILE, expires_at=2_100_000_600_000
    )
    shown = schema.Waited(False, [view()], [], 7, [question], finished=[])
    daemon.answers |= {"send": sent(), "wait": [shown, answered(b"done")], "confirm": schema.Done()}
    result = cli("send", "worker@beta", "do it", "--wait")
    assert (result.code, result.out) == (0, b"done")
    assert "│ which port?" in result.err
    assert "fleettrio answer bbbb2222 'TEXT'" in result.err
    assert "\x1b" not in result.err
    assert daemon.params_of("confirm") == [schema.Confirm(7), schema.Confirm(5)]


def test_answer_waits_for_receipt(cli: Cli, daemon: FakeDaemon) -> None:
    delivered = view(kind="ANSWER", state="drained", exit_code=0, sentence="worker@beta has the answer")
    daemon.answers |= {
        "answer": sent(view(kind="ANSWER", exit_code=0)),
        "wait": schema.Waited(True, [delivered], [], 0, finished=[0]),
    }
    result = cli("answer", "bbbb2222", "4711")
    assert result.code == 0
    assert delivered.sentence in result.text
    assert daemon.params_of("answer") == [Answer("bbbb2222", b"4711")]
    assert daemon.params_of("wait")[0].until == "delivered"


def test_late_answer_exits_3(cli: Cli, daemon: FakeDaemon) -> None:
    late = view(kind="ANSWER", state="failed", reason="too-late", exit_code=3, sentence="failed: no longer waiting")
    daemon.answers |= {
        "answer": sent(view(kind="ANSWER", exit_code=0)),
        "wait": schema.Waited(True, [late], [], 0, finished=[0]),
    }
    result = cli("answer", "bbbb2222", "4711")
    assert result.code == 3
    assert late.sentence in result.err


def test_rejected_answer_prints_daemon_error(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["answer"] = CallError(3, "not-yours", "the question is for lead@alpha", "")
    result = cli("answer", "bbbb2222", "I know")
    assert result.code == 3
    assert "lead@alpha" in result.err


def test_inbox_lists_open_questions_first(cli: Cli, daemon: FakeDaemon) -> None:
    question = view(QUESTION, kind="ASK", direction="in", state="offered", sender="worker@beta", preview="which port?")
    daemon.answers["inbox"] = schema.InboxRows("lead@alpha", [question, view(MSG, direction="in")])
    result = cli("inbox")
    assert result.text.splitlines()[:2] == ["worker@beta asks: which port?", "  fleettrio answer bbbb2222 'TEXT'"]


def test_fetched_question_shows_answer_command(cli: Cli, daemon: FakeDaemon) -> None:
    question = message(b"which port?", QUESTION, kind="ASK", re=None, expires_at=2_100_000_600_000)
    daemon.answers |= {"pull": schema.Pulled([question], 3), "confirm": schema.Done()}
    result = cli("inbox", "--take", "--wait", "5")
    assert "question · bbbb2222" in result.text
    assert "fleettrio answer bbbb2222 'TEXT'" in result.text


def test_wait_fails_when_turn_ends_without_reply(cli: Cli, daemon: FakeDaemon) -> None:
    ended = view(
        state="ended", reason="no answer", exit_code=3, sentence="worker@beta ended its turn without answering"
    )
    daemon.answers |= {"send": sent(), "wait": schema.Waited(True, [ended], [], 0, finished=[0])}
    result = cli("send", "worker@beta", "do it", "--wait")
    assert result.code == 3
    assert ended.sentence in result.err
