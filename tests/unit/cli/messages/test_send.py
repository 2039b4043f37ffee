"""`send` and `reply`: exact bodies, exit codes, and waiting without losing a reply."""

import errno
import os
import pathlib
import pty
import signal
from typing import Any

import pytest

from fleettrio import schema
from fleettrio.cli.messages.sending import FILE_HINT, QUOTING_HINT
from fleettrio.daemon.socket.jsonrpc import CallError
from tests.support.cli.canned import MSG, answered, message, not_yet, sent, view
from tests.support.cli.fake_daemon import Cli, FakeDaemon

BYTES = bytes(range(256)) + "日本語 🙂 trailing;".encode() + b"\r\n\r\n"


def test_queued_send_prints_short_id_and_succeeds(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = sent()
    result = cli("send", "worker@beta", "please review")
    assert result.code == 0
    assert result.text.startswith("9f31c2d4  worker@beta")
    assert daemon.params_of("send") == [schema.Send(to=["worker@beta"], body=b"please review", cwd=os.getcwd())]


def test_every_option_reaches_the_daemon(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = sent()
    options = "--when turn --intent handoff --priority 7 --expires 2h --no-reply --live --supersedes 1234 --key k1"
    options += " --path a.rs --path src/b.rs --on-stale drop"
    result = cli("send", "a", "b@beta", "text", *options.split())
    assert result.code == 0, result.err
    assert daemon.params_of("send") == [
        schema.Send(
            to=["a", "b@beta"],
            body=b"text",
            when="turn",
            intent="handoff",
            priority=7,
            expires_s=7200.0,
            wants_reply=False,
            live=True,
            supersedes="1234",
            cwd=os.getcwd(),
            paths=["a.rs", "src/b.rs"],
            on_stale="drop",
            key="k1",
        )
    ]


def test_no_causal_omits_working_directory(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = sent()
    assert cli("send", "a", "text", "--no-causal").code == 0
    assert daemon.params_of("send")[0].cwd == ""
    assert cli("send", "a", "text", "--no-causal", "--path", "a.rs").code == 2


@pytest.mark.parametrize("args", [("send", "a"), ("send", "a", "-"), ("send", "a", "b", "-")])
def test_a_body_on_standard_input_is_sent_byte_for_byte(cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]) -> None:
    daemon.answers["send"] = sent()
    assert cli(*args, stdin=BYTES).code == 0
    [params] = daemon.params_of("send")
    assert params.body == BYTES
    assert params.to == [word for word in args[1:] if word != "-"]


def test_a_file_is_sent_byte_for_byte(cli: Cli, daemon: FakeDaemon, tmp_path: pathlib.Path) -> None:
    daemon.answers["send"] = sent()
    file = tmp_path / "brief"
    file.write_bytes(BYTES)
    assert cli("send", "a", "b", "--file", str(file)).code == 0
    [params] = daemon.params_of("send")
    assert (params.to, params.body) == (["a", "b"], BYTES)


def test_body_argument_preserves_raw_bytes(cli: Cli, daemon: FakeDaemon) -> None:
    """Use a subprocess, so that the bytes pass through the operating system's argument list."""
    daemon.answers["send"] = sent()
    body = "日本語 é\n".encode() + b"\xff not UTF-8;"
    with cli.start("send", "a", os.fsdecode(body)) as process:
        process.communicate(timeout=90)
    assert process.returncode == 0
    assert daemon.params_of("send")[0].body == body


@pytest.mark.parametrize("bare", [["--wait", "a", "text"], ["a", "--wait", "text"], ["a", "text", "--wait"]])
def test_bare_wait_does_not_consume_next_argument(cli: Cli, daemon: FakeDaemon, bare: list[str]) -> None:
    daemon.answers |= {"send": sent(), "wait": answered(), "confirm": schema.Done()}
    assert cli("send", *bare).out == b"all done"
    assert daemon.params_of("send")[0].body == b"text"


@pytest.mark.parametrize("args", [("send", "a", "b", "--wait", "5s"), ("broadcast", "x", "--wait", "2m")])
def test_duration_after_wait_suggests_timeout(cli: Cli, daemon: FakeDaemon, args: tuple[str, ...]) -> None:
    result = cli(*args)
    assert (result.code, f"--wait --timeout {args[-1]}" in " ".join(result.err.split())) == (2, True)
    assert not daemon.params_of(args[0])
    daemon.answers |= {"send": sent(), "wait": answered(), "confirm": schema.Done()}
    assert cli("send", "a", "--wait", "--", "5s").code == 0
    assert daemon.params_of("send")[0].body == b"5s"


@pytest.mark.parametrize(
    ("args", "hint"),
    [
        (("human@beta", "hi", "there"), f"did you mean hal? ({QUOTING_HINT})"),
        (("human@beta", "hi", "--file", "brief"), f"did you mean hal? ({FILE_HINT})"),
        (("hi", "there"), "did you mean hal?"),
    ],
)
def test_unknown_recipient_among_several_adds_usage_hint(
    cli: Cli, daemon: FakeDaemon, tmp_path: pathlib.Path, args: tuple[str, ...], hint: str
) -> None:
    (tmp_path / "brief").write_text("look")
    text = "unknown agent 'hi'"
    daemon.answers["send"] = CallError(3, "no-such-recipient", text, "did you mean hal?")
    result = cli("send", *(str(tmp_path / word) if word == "brief" else word for word in args))
    assert result.code == 3
    assert " ".join(result.err.split()).endswith(f"hint: {hint}")


def test_a_body_after_two_dashes_may_look_like_an_option(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = sent()
    assert cli("send", "a", "--", "--wait").code == 0
    assert daemon.params_of("send")[0].body == b"--wait"


def test_retry_passes_id_and_body(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["retry"] = sent()
    assert cli("send", "--retry", "9f31c2d4", "text").code == 0
    assert daemon.params_of("retry") == [schema.Retry("9f31c2d4", b"text")]
    assert cli("send", "--retry", "9f31c2d4", "worker", "text").code == 2


def test_reply_passes_message_id(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["reply"] = sent()
    result = cli("reply", "@last", "-", "--key", "k", stdin=BYTES)
    assert result.code == 0
    assert daemon.params_of("reply") == [schema.Reply(re="@last", body=BYTES, key="k")]


def test_json_output_matches_socket_schema(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"send": sent(), "reply": sent(), "wait": answered(BYTES), "confirm": schema.Done()}
    assert cli("send", "a", "text", "--json").decoded(schema.SendResult) == sent()
    assert cli("reply", "@last", "text", "--json").decoded(schema.SendResult) == sent()
    waited = cli("send", "a", "text", "--wait", "--json").decoded(schema.Waited)
    assert waited.done
    assert [answer.body for answer in waited.answers] == [BYTES]
    assert daemon.calls[-1] == ("confirm", schema.Confirm(5))


@pytest.mark.parametrize(
    ("problem", "code"),
    [
        (CallError(8, "broker-unreachable", "the broker is unreachable", "fleettrio doctor"), 8),
        (CallError(3, "unroutable", "the inbox does not exist", "fleettrio list"), 3),
        (CallError(4, "expired", "it expired", "send it again"), 4),
        (CallError(5, "unknown", "no response from beta", "fleettrio show"), 5),
        (CallError(3, "no-such-recipient", "no agent workr", "did you mean worker@beta?"), 3),
    ],
)
def test_failed_send_prints_error_and_hint_with_exit_code(
    cli: Cli, daemon: FakeDaemon, problem: Any, code: int
) -> None:
    daemon.answers["send"] = problem
    result = cli("send", "workr", "text")
    assert result.code == code
    assert result.out == b""
    assert f"error: {problem}" in result.err
    assert f"hint: {problem.hint}" in result.err


@pytest.mark.parametrize("code", [3, 4, 5, 8])
def test_the_worst_of_several_outcomes_is_the_exit_code(cli: Cli, daemon: FakeDaemon, code: int) -> None:
    bad = view(msg_id=MSG[:-1] + "5", state="failed", reason="unroutable", sentence="no such inbox", exit_code=code)
    daemon.answers["send"] = sent(view(), bad)
    result = cli("send", "a", "b", "text")
    assert result.code == code
    assert bad.sentence in result.err
    assert "hint: fleettrio show 9f31c2d5" in result.err


def test_reply_is_piped_unchanged_then_confirmed(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"send": sent(), "wait": [not_yet(), answered(BYTES)], "confirm": schema.Done()}
    with cli.start("send", "a", "text", "--wait") as process:
        out, err = process.communicate(timeout=90)
    assert process.returncode == 0
    assert out == BYTES
    assert b"9f31c2d4 to worker@beta" in err
    assert [method for method, _ in daemon.calls][-3:] == ["wait", "wait", "confirm"]
    assert all(params.limit_s <= 50 for params in daemon.params_of("wait"))


FRAMED = "[fleettrio 5f1c77e2] reply aaaa1111 from worker@beta\n│ b?[2J\n[fleettrio 5f1c77e2] end of aaaa1111"


def test_agent_receives_framed_reply(cli: Cli, daemon: FakeDaemon) -> None:
    waited = answered(BYTES)
    waited.answers[0].framed = FRAMED
    daemon.answers |= {"send": sent(), "wait": waited, "confirm": schema.Done()}
    assert cli("send", "a", "text", "--wait").text == FRAMED + "\n"


def test_agent_receives_each_reply_in_its_own_frame(cli: Cli, daemon: FakeDaemon) -> None:
    one, two = view(), view(recipient="tester@beta", gid="gid-tester")
    waited = answered(BYTES)
    waited.messages.append(two)
    waited.answers.append(message(BYTES, msg_id=MSG[:-1] + "7"))
    for answer in waited.answers:
        answer.framed = FRAMED
    daemon.answers |= {"send": sent(one, two), "wait": waited, "confirm": schema.Done()}
    assert cli("send", "a", "b", "text", "--wait").text == f"{FRAMED}\n\n" * 2


def test_waiting_agent_receives_framed_question(cli: Cli, daemon: FakeDaemon) -> None:
    question = message(b"raw\x1b[2J", kind="ASK", re=None, framed=FRAMED, expires_at=2_100_000_600_000)
    asked = schema.Waited(False, [view()], [], 4, [question], finished=[])
    daemon.answers |= {"send": sent(), "wait": [asked, answered(b"done")], "confirm": schema.Done()}
    result = cli("send", "a", "text", "--wait")
    assert FRAMED in result.err
    assert "raw" not in result.err
    assert result.text == "done"


def test_reply_is_sanitised_on_terminal(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"send": sent(), "wait": answered(b"a\x1b[2Jb\x07c"), "confirm": schema.Done()}
    controller, terminal = pty.openpty()
    with cli.start("send", "a", "text", "--wait", stdout=terminal) as process:
        process.wait(90)
        os.close(terminal)
        shown = os.read(controller, 10_000)
        assert process.stderr is not None
        process.stderr.read()
    os.close(controller)
    assert b"\x1b" not in shown
    assert b"\x07" not in shown
    assert shown.startswith(b"a")


def test_an_answer_that_could_not_be_written_is_not_confirmed(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"send": sent(), "wait": answered(b"x" * 300_000), "confirm": schema.Done()}
    read, write = os.pipe()
    os.close(read)
    with cli.start("send", "a", "text", "--wait", stdout=write) as process:
        os.close(write)
        process.communicate(timeout=90)
    assert process.returncode != 0
    assert daemon.params_of("wait")
    assert not daemon.params_of("confirm")


def test_wait_timeout_prints_follow_up_commands(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers |= {"send": sent(), "wait": lambda _params: not_yet()}
    result = cli("send", "a", "text", "--wait", "--timeout", "0.2")
    assert result.code == 6
    assert result.out == b""
    snapshot("send_timeout", result.err)
    assert "fleettrio show 9f31c2d4" in result.err
    assert "fleettrio inbox --take --from worker@beta" in " ".join(result.err.split())


def test_ctrl_c_ends_wait_without_cancelling_message(cli: Cli, daemon: FakeDaemon, snapshot) -> None:
    daemon.answers |= {"send": sent(), "wait": daemon.hang}
    with cli.start("send", "a", "text", "--wait") as process:
        while daemon.called.get(timeout=90) != "wait":
            pass
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=90)
    assert process.returncode == 6
    assert out == b""
    snapshot("send_interrupted", err.decode())
    assert b"fleettrio show 9f31c2d4" in err
    assert b"Traceback" not in err
    assert {method for method, _ in daemon.calls} == {"hello", "send", "wait"}


def test_ctrl_c_before_daemon_responds_exits_5(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = daemon.hang
    with cli.start("send", "a", "text") as process:
        while daemon.called.get(timeout=90) != "send":
            pass
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=90)
    assert process.returncode == 5
    assert err.startswith(b"error: ")
    assert b"fleettrio inbox --sent" in err


def test_daemon_exit_during_wait_prints_follow_up_commands(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers |= {"send": sent(), "wait": daemon.hang}
    with cli.start("send", "a", "text", "--wait", "--timeout", "2") as process:
        while daemon.called.get(timeout=90) != "wait":
            pass
        daemon.stop()
        _, err = process.communicate(timeout=90)
    assert process.returncode == 7
    assert b"fleettrio status" in err
    assert b"fleettrio show 9f31c2d4" in err


def test_a_failure_ends_the_wait_with_its_exit_code(cli: Cli, daemon: FakeDaemon) -> None:
    failed = view(state="expired", sentence="it expired before delivery", exit_code=4)
    daemon.answers |= {"send": sent(), "wait": schema.Waited(True, [failed], [], 0, finished=[0])}
    result = cli("send", "a", "text", "--wait")
    assert result.code == 4
    assert "error: 9f31c2d4 to worker@beta: it expired" in result.err


def test_a_state_that_may_still_change_does_not_end_the_wait(cli: Cli, daemon: FakeDaemon) -> None:
    unconfirmed = view(state="unconfirmed", sentence="injected, but no turn was seen to start", exit_code=5)
    daemon.answers |= {
        "send": sent(),
        "wait": [
            schema.Waited(False, [unconfirmed], [], 0, finished=[]),
            schema.Waited(True, [unconfirmed], [message()], 1, finished=[0]),
        ],
        "confirm": schema.Done(),
    }
    result = cli("send", "a", "text", "--wait")
    assert (result.code, result.out) == (0, b"all done")


def test_an_unknown_outcome_is_exit_5_once_the_daemon_ends_the_wait(cli: Cli, daemon: FakeDaemon) -> None:
    unknown = view(state="unknown", sentence="no response from beta since 14:02", exit_code=5)
    daemon.answers |= {"send": sent(), "wait": schema.Waited(True, [unknown], [], 0, finished=[0])}
    result = cli("send", "a", "text", "--wait")
    assert result.code == 5
    assert unknown.sentence in result.err


def test_wait_delivered_ends_with_the_receipt(cli: Cli, daemon: FakeDaemon) -> None:
    injected = view(state="injected", sentence="delivered to worker@beta", exit_code=0)
    daemon.answers |= {"send": sent(), "wait": [not_yet(), schema.Waited(True, [injected], [], 0, finished=[0])]}
    result = cli("send", "a", "text", "--wait=delivered")
    assert result.code == 0
    assert result.text == "9f31c2d4  worker@beta  delivered\n"
    assert daemon.params_of("wait")[0].until == "delivered"


def test_multiple_replies_are_labelled_with_sender(cli: Cli, daemon: FakeDaemon) -> None:
    other, reply = MSG[:-1] + "5", MSG[:-8] + "aaaa2222"
    first = view(state="answered", exit_code=0, answered_by=message().msg_id)
    second = view(msg_id=other, state="answered", exit_code=0, answered_by=reply)
    daemon.answers |= {
        "send": sent(view(), view(msg_id=other, recipient="b@beta")),
        "wait": [
            schema.Waited(False, [first, view(msg_id=other)], [message(b"one")], 1, finished=[0]),
            schema.Waited(True, [second], [message(b"two", reply, re=other)], 2, finished=[0]),
        ],
        "confirm": schema.Done(),
    }
    result = cli("send", "a", "b", "text", "--wait")
    assert result.code == 0
    assert result.text.splitlines() == [
        "── worker@beta (aaaa1111)",
        "│ one",
        "",
        "── worker@beta (aaaa2222)",
        "│ two",
        "",
    ]
    assert [params.ids for params in daemon.params_of("wait")] == [[MSG, other], [other]]
    assert [params.cursor for params in daemon.params_of("confirm")] == [1, 2]


@pytest.mark.parametrize(("stored", "expected"), [([message()], (0, b"all done")), ([], (3, b""))])
def test_reply_delivered_elsewhere_is_printed_or_is_a_failure(cli, daemon, stored, expected):
    elsewhere = view(state="answered", exit_code=0, answered_by=message().msg_id)
    daemon.answers |= {"send": sent(), "wait": schema.Waited(False, [elsewhere], [], 0, stored=stored, finished=[0])}
    result = cli("send", "a", "text", "--wait")
    assert (result.code, result.out) == expected


def test_wait_can_finish_without_a_reply(cli: Cli, daemon: FakeDaemon) -> None:
    ended = view(state="ended", sentence="its turn ended without an answer", exit_code=0)
    daemon.answers |= {"send": sent(), "wait": schema.Waited(True, [ended], [], 0, finished=[0])}
    assert cli("send", "a", "text", "--wait").code == 0


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (("send",), "recipient"),
        (("send", "a", "b", "--file", "/dev/null", "--wait=later"), "later"),
        (("send", "a", "text", "--timeout", "soon"), "'soon'"),
        (("send", "a", "text", "--priority", "12"), "12"),
        (("reply", "@last", "text", "--file", "/dev/null"), "--file"),
        (("reply",), "ID"),
    ],
)
def test_invalid_usage_exits_2_and_suggests_help(cli: Cli, args: tuple[str, ...], expected: str) -> None:
    result = cli(*args)
    assert result.code == 2
    assert result.err.startswith("error: ")
    assert expected in result.err
    assert f"hint: fleettrio {args[0]} --help" in result.err


def test_recipients_split_on_commas_and_spaces(cli: Cli, daemon: FakeDaemon) -> None:
    daemon.answers["send"] = sent()
    for args in (("a,b",), ("a, b",), ("a", "b"), (" a ,", "b,")):
        assert cli("send", *args, "text").code == 0
    assert [params.to for params in daemon.params_of("send")] == [["a", "b"]] * 4


def test_oversized_body_is_rejected_without_reading_it_all(cli: Cli) -> None:
    result = cli("send", "a", "--file", "/dev/zero")
    assert result.code == 2
    assert "1 MiB" in result.err


def test_commands_suggest_up_when_daemon_is_not_running(cli: Cli, snapshot) -> None:
    for args in (
        ["send", "a", "text"],
        ["reply", "@last", "x"],
        ["inbox"],
        ["show", "1234"],
        ["list"],
        ["status"],
    ):
        result = cli(*args)
        assert result.code == 7
        snapshot("no_daemon", result.err)
    overview = cli()
    assert overview.code == 7
    snapshot("no_daemon_overview", overview.err)


def test_token_from_environment_is_sent_in_hello(cli: Cli, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon.answers["send"] = sent()
    monkeypatch.setenv("FLEETTRIO_TOKEN", "secret")
    cli("send", "a", "text")
    assert daemon.params_of("hello")[0].token == "secret"


def test_wait_prints_each_new_reason_for_queueing_once(cli, daemon):
    reasons = ["draft, 2 s", "draft, 4 s", "dialog, 0 s", "draft, 3 min"]
    waits = [schema.Waited(False, [view(state="waiting", sentence=reason)], [], 0, finished=[]) for reason in reasons]
    daemon.answers |= {"send": sent(), "wait": [*waits, answered(b"done")], "confirm": schema.Done()}
    result = cli("send", "a", "text", "--wait")
    assert [word for word in result.err.replace(",", "").split() if word in ("draft", "dialog")] == [
        "draft",
        "dialog",
        "draft",
    ]
    assert all(params.limit_s <= 3 for params in daemon.params_of("wait"))
    assert result.text == "done"


@pytest.mark.parametrize("call", ["__init__", "connect"])
def test_a_sandbox_is_not_reported_as_a_missing_daemon(cli, monkeypatch, call):
    def deny(*_arguments):
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(f"socket.socket.{call}", deny)
    result = cli("reply", "@last", "text")
    assert result.code == 7
    assert "sandbox" in result.err
    assert "fleettrio up" not in result.err
