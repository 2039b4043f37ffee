"""The attachment options of `send` and `reply`, the `files` command, and how other commands show attachments."""

import contextlib
import json
import os
import pty
import signal
import subprocess
import sys
from types import SimpleNamespace

import msgspec
import pytest

from fleettrio import schema
from fleettrio.attachments import reading
from fleettrio.cli.common import transfer
from fleettrio.cli.common.body import BODY_LIMIT
from fleettrio.cli.common.connect import connect
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import EXPIRED, FAILED, STOPPED, USAGE, WAITING
from fleettrio.schema.files import Attachment, Uploaded
from tests.support.cli.canned import MSG, NOW, TRACE, answered, downloads, file_list, message, sent, view

FILES = {"build.log": b"all green\n"}
VIEWS = file_list(FILES).files
ARRIVING = file_list(FILES, transferred=3, is_transferring=True)
PENDING = CallError(FAILED, "files-pending", "not yet", "")


@pytest.fixture(autouse=True)
def _files(daemon, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    (tmp_path / "build.log").write_bytes(FILES["build.log"])
    result = sent(view(files=VIEWS))
    daemon.answers |= {"send": result, "reply": result, "upload": Uploaded("handle"), "confirm": schema.Done()}
    daemon.answers |= {"files": file_list(FILES), "download": downloads(FILES), "show": schema.Shown([view()], [])}


def methods(daemon):
    return {method for method, _ in daemon.calls} - {"hello", "status"}


@pytest.mark.parametrize("command", ["send", "reply"])
def test_files_are_sent_only_if_there_are_some(cli, daemon, command):
    assert cli(command, "abcd", "text", "--attach", "build.log").code == cli(command, "abcd", "text").code == 0
    assert [params.files for params in daemon.params_of(command)] == [
        [Attachment("handle", "build.log")],
        msgspec.UNSET,
    ]
    assert methods(daemon) == {"upload", command}


@pytest.mark.parametrize(
    "arguments",
    [
        "send w x --attach build.log --attach missing",
        "send w x --attach build.log --attach .",
        "send w x --attach=",
        "send w --attach build.log build.log",
        "send w --attach build.log build.log text",
        "reply abcd --attach build.log build.log",
        "send w x --attach -",
        "send w x" + " --attach build.log" * 17,
        "send w x --attach-git" + " --attach build.log" * 15,
        "send w x --base HEAD",
        "send w x --attach-git --base=",
        "send --lines --attach build.log",
        "send --coord lead x --attach-git",
        "send --retry abcd --attach build.log",
        "reply abcd x --attach missing",
        "reply abcd x --base HEAD",
        "files",
        "files abcd --yes",
        "files abcd --prune --yes",
        "files --prune --yes --to out",
        "files abcd --to=",
        "files abcd --to build.log",
    ],
    ids=lambda arguments: arguments[:50],
)
def test_bad_input_reaches_no_daemon(cli, daemon, arguments):
    assert (cli(*arguments.split()).code, methods(daemon)) == (USAGE, set())


@pytest.mark.parametrize("key", ["attach", "attach_git", "files"])
def test_a_line_with_attachments_is_refused(cli, daemon, key):
    result = cli("send", "--lines", stdin=json.dumps({"to": "w", "text": "x", key: []}).encode())
    assert (result.code, json.loads(result.out)["error"]["reason"], methods(daemon)) == (USAGE, "bad-line", set())
    assert "--attach" in result.text


@pytest.mark.parametrize(("source", "body"), [("terminal", b""), ("idle", b""), ("null", b""), ("piped", b"text")])
def test_the_body_is_optional(cli, daemon, source, body):
    ours, theirs = pty.openpty() if source == "terminal" else os.pipe()[::-1]
    with open(ours, "wb") as writer, open(theirs, "rb") as reader:
        if body:
            writer.write(body)
            writer.close()
        stdin = subprocess.DEVNULL if source == "null" else reader
        with cli.start("send", "w", "--attach", "build.log", stdin=stdin) as process:
            assert process.wait(90) == 0
    assert daemon.params_of("send")[0].body == body


@pytest.mark.parametrize("command", ["send w", "reply abcd", "broadcast", "ask w", "answer abcd", "send --coord lead"])
@pytest.mark.parametrize("body", [b"x" * (BODY_LIMIT + 1), b"\x89PNG"], ids=["oversized", "binary"])
def test_only_commands_with_attachments_suggest_them(cli, daemon, command, body):
    daemon.answers |= dict.fromkeys(("broadcast", "coord", "ask", "answer"), CallError(FAILED, "refused", "no", ""))
    result = cli(*command.split(), "-", stdin=body)
    assert ("--attach" in result.err) == (command in ("send w", "reply abcd"))
    bodies = [params.body for _, params in daemon.calls if hasattr(params, "body")]
    assert bodies == ([] if len(body) > BODY_LIMIT else [body])


@pytest.mark.parametrize(
    "arguments", ["show ID", "inbox", "inbox --take", "history", "show ID --body", "send w x --wait"]
)
def test_commands_say_how_to_save_the_files(cli, daemon, arguments):
    received = message(b"body", MSG, files=VIEWS)
    fields = {"msg_id": MSG, "short": MSG[-8:], "ts": NOW, "trace_id": TRACE, "re": None, "kind": "SEND"}
    past = schema.HistoryMessage(**fields, sender="a@b", to="c@d", text="body", state="drained", files=VIEWS)
    daemon.answers |= {
        "show": schema.Shown([view(files=VIEWS)], []),
        "body": schema.Body(MSG, b"body", "body"),
        "inbox": schema.InboxRows(messages=[view(files=VIEWS)], owner="human@alpha"),
        "pull": schema.Pulled([received], 1),
        "history": schema.HistoryResult([past], False),
        "wait": msgspec.structs.replace(answered(), answers=[received]),
    }
    result = cli(*arguments.split())
    assert result.code == 0
    assert f"fleettrio files {MSG[-8:]}" in result.text + result.err
    assert (result.out == b"body") == arguments.endswith(("--body", "--wait"))


def test_files_waits_for_the_transfer(cli, daemon, tmp_path):
    daemon.answers["files"] = [ARRIVING, ARRIVING, file_list(FILES)]
    daemon.answers["download"] = [PENDING, *[downloads(FILES)] * 3]
    result = cli("files", "abcd", "--to", "saved")
    assert (result.code, result.text) == (0, f"{tmp_path}/saved/build.log\n")
    assert (tmp_path / "saved/build.log").read_bytes() == FILES["build.log"]


def test_a_sender_saves_during_the_transfer(cli, daemon):
    daemon.answers["files"] = [ARRIVING]
    assert cli("files", "abcd").code == 0


@pytest.mark.parametrize(
    ("listed", "error", "code"),
    [
        (ARRIVING, PENDING, WAITING),
        (file_list(FILES), PENDING, WAITING),
        (file_list(FILES), CallError(FAILED, "not-kept", "deleted", ""), FAILED),
        (file_list({}), None, FAILED),
    ],
)
def test_unavailable_files_leave_nothing(cli, daemon, tmp_path, listed, error, code):
    daemon.answers |= {"files": listed, "download": error}
    result = cli("files", "abcd", "--timeout", "0.1")
    assert (result.code, result.out, os.listdir(tmp_path)) == (code, b"", ["build.log"])


def test_a_stalled_transfer_is_no_longer_watched(daemon, monkeypatch):
    monkeypatch.setattr(transfer, "_STALL_S", 0.3)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    daemon.answers["files"] = ARRIVING
    with connect() as client:
        assert transfer.follow_transfers(client, [view(state="scheduled"), view(state="queued")], 600)[0] > 0
        assert not daemon.params_of("files")
        assert transfer.follow_transfers(client, [view()], 600)[0] > 0
    assert daemon.params_of("files")


@pytest.mark.parametrize(("arguments", "code"), [("send w", 0), ("reply abcd", 0), ("send w --wait", WAITING)])
def test_a_terminal_shows_the_transfer_until_ctrl_c(cli, daemon, monkeypatch, arguments, code):
    monkeypatch.setenv("TERM", "xterm")
    daemon.answers["files"] = lambda _: file_list(
        FILES, total=2**30, transferred=len(daemon.calls), is_transferring=True
    )
    controller, terminal = pty.openpty()
    with cli.start(*arguments.split(), "--attach", "build.log", stderr=terminal) as process:
        os.close(terminal)
        screen = b""
        while b"GiB" not in screen:
            screen += os.read(controller, 10_000)
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(OSError):  # raised once the command has closed the terminal
            while chunk := os.read(controller, 10_000):
                screen += chunk
        assert process.wait(90) == code
    os.close(controller)
    assert screen.rindex(b"\x1b[?25h") > screen.rindex(b"\x1b[?25l"), "the cursor is visible again"
    assert methods(daemon) == {"upload", arguments.split()[0], "files"}


@pytest.mark.parametrize("arguments", ["build.log text --attach build.log", "w build.log", "w . --attach build.log"])
def test_a_file_name_is_allowed_as_the_first_recipient_or_without_attach(cli, arguments):
    assert cli("send", *arguments.split()).code == 0


@pytest.mark.parametrize("command", ["send", "reply"])
@pytest.mark.parametrize(
    ("state", "code", "polls"), [("failed", FAILED, 0), ("expired", EXPIRED, 1), ("drained", 0, 1)]
)
def test_a_watched_message_sets_the_exit_code(cli, daemon, monkeypatch, command, state, code, polls):
    monkeypatch.setattr(transfer, "POLL_S", 0)
    terminal = SimpleNamespace(stdout=sys.stdout, stderr=SimpleNamespace(isatty=lambda: True))
    for module in ("common.transfer", "messages.send"):
        monkeypatch.setattr(f"fleettrio.cli.{module}.sys", terminal)
    daemon.answers["files"] = [*[ARRIVING] * polls, file_list(FILES, transferred=0)]
    daemon.answers["show"] = schema.Shown([view(state=state, exit_code=code, sentence="the outcome")], [])
    result = cli(command, "abcd", "text", "--attach", "build.log")
    assert (result.code, result.err.count("the outcome")) == (code, bool(code))


@pytest.mark.parametrize("command", ["send", "reply"])
def test_a_rewritten_name_is_reported(cli, tmp_path, command):
    (tmp_path / "R&D.pdf").touch()
    result = cli(command, "abcd", "text", "--attach", "R&D.pdf", "--attach", "build.log")
    assert [name in result.err for name in ("R&D.pdf", " R_D.pdf", "build.log")] == [True, True, False]


@pytest.mark.parametrize("state", ["recalled", "failed", "drained"])
@pytest.mark.parametrize("direction", ["in", "out"])
def test_saving_is_not_suggested_for_a_received_message_that_was_not_delivered(cli, daemon, state, direction):
    daemon.answers["show"] = schema.Shown([view(files=VIEWS, direction=direction, state=state)], [])
    assert ("fleettrio files" in cli("show", "abcd").text) == (direction == "out" or state == "drained")


def test_ctrl_c_during_the_upload_sends_nothing(cli, daemon, monkeypatch):
    monkeypatch.setattr(reading.Source, "read", lambda *_: signal.default_int_handler(signal.SIGINT, None))
    result = cli("send", "w", "text", "--attach", "build.log")
    assert (result.code, methods(daemon), "nothing was sent" in result.err) == (STOPPED, set(), True)


@pytest.mark.parametrize("arguments", ["broadcast x --attach build.log", "ask w x --attach-git"])
def test_commands_without_attachments_point_to_send(cli, arguments):
    result = cli(*arguments.split())
    assert (result.code, "fleettrio send" in result.err) == (USAGE, True)


@pytest.mark.parametrize("arguments", ["inbox", "inbox --take", "inbox --take --json"])
def test_inbox_explains_a_message_that_waits_for_files(cli, daemon, arguments):
    waiting = view(files=VIEWS, direction="in", reason="not-ready", detail="3 of 10 B")
    daemon.answers["inbox"] = schema.InboxRows(messages=[waiting], owner="worker@beta")
    daemon.answers["pull"] = schema.Pulled([], 0, notes=["3 of 10 B"])
    result = cli(*arguments.split())
    assert (result.code, "3 of 10 B" in (result.err if "--take" in arguments else result.text)) == (0, True)
