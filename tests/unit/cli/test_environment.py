"""Commands in a locale other than UTF-8, with broken standard streams, and after operating system errors."""

import errno
import json
import os
import subprocess
import sys

import click
import pytest

from fleettrio import schema
from fleettrio.cli.main import cli as root
from tests.support.cli.canned import MSG, TRACE, fleet, journal, message, sent, status, view

TEXT = "Größe 日本語 🙂"
ASCII = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
LOCALES = pytest.mark.parametrize("env", [ASCII, {"PYTHONIOENCODING": "latin-1"}], ids=["ascii", "latin-1"])


def finish(cli, *args, env=None, **options):
    with cli.start(*args, env=os.environ | (env or {}), **options) as process:
        out, err = process.communicate(timeout=90)
    assert b"Traceback" not in (err or b"")
    return process.returncode, out, err


@pytest.fixture
def mail(daemon):
    daemon.answers |= {
        "pull": schema.Pulled([message(TEXT.encode())], 1),
        "confirm": schema.Done(),
        "inbox": schema.InboxRows("human", [view(preview=TEXT * 20)], 1),
        "body": schema.Body(MSG, TEXT.encode() + b"\xff", TEXT),
        "framed": schema.Framed(MSG, f"│ {TEXT}"),
        "show": schema.Shown([view(sentence=TEXT)], [journal(detail=TEXT)]),
        "trace": schema.Traced(TRACE, [view(preview=TEXT)], [journal(detail=TEXT)], []),
        "list": fleet(),
        "status": status(),
        "send": sent(view(recipient=TEXT)),
    }
    return daemon


@LOCALES
@pytest.mark.parametrize(
    "line", ["", "inbox", "show 1234", "show 1234 --framed", "trace 1234", "list", "status", "send w x", "host add -h"]
)
def test_output_survives_any_encoding(cli, mail, env, line):
    assert finish(cli, *line.split(), env=env)[0] == 0


@LOCALES
def test_no_text_is_lost_to_the_output_encoding(cli, mail, env):
    code, out, _ = finish(cli, "inbox", "--take", env=env)
    assert (code, f"| {TEXT}" in out.decode("unicode_escape")) == (0, True)
    _, out, _ = finish(cli, "inbox", "--take", "--json", env=env)
    assert json.loads(out.decode("ascii"))["messages"][0]["text"] == TEXT
    assert finish(cli, "show", "1234", "--body", env=env)[1] == TEXT.encode() + b"\xff"


def test_output_is_utf8_whatever_the_locale(cli, mail):
    env = ASCII | {"PYTHONUTF8": ""}
    assert TEXT.encode() in finish(cli, "inbox", "--take", "--json", env=env)[1]


def test_utf8_arguments_work_in_an_ascii_locale(cli, mail):
    assert finish(cli, "send", "w", TEXT, "--key", TEXT, env=ASCII)[0] == 0
    assert [(request.body, request.key) for request in mail.params_of("send")] == [(TEXT.encode(), TEXT)]


@pytest.mark.parametrize("line", ["send w x --key secret\udcff", "send secret\udcff x", "show secret\udcff"])
def test_undecodable_argument_is_a_usage_error_that_does_not_repeat_it(cli, mail, line):
    result = cli(*line.split())
    assert (result.code, result.err.count("error: "), "secret" in result.err) == (2, 1, False)


def test_send_works_in_a_directory_whose_name_is_not_utf8(cli, mail, monkeypatch):
    monkeypatch.setattr(os, "getcwd", lambda: "/home/gr\udcf6\udcdfe")
    assert cli("send", "w", "x").code == 0
    assert cli("send", "w", "x", "--path", "a").code == 3
    assert [request.cwd for request in mail.params_of("send")] == [""]


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("inbox --take >&-", 3),
        ("inbox --take --json >&-", 3),
        ("inbox --take >/dev/full 2>/dev/full", 3),
        ("--help >/dev/full", 3),
        ("mcp --help >/dev/full", 3),
        ("mcp --help >&-", 3),
        ("nonsense 2>/dev/full", 2),
        ("nonsense 2>&-", 2),
        ("send w x >/dev/null <&-", 0),
        ("send w >/dev/null <&-", 0),
    ],
)
def test_closed_or_full_stream_keeps_the_exit_code_and_acknowledges_nothing(mail, line, code):
    done = subprocess.run(["sh", "-c", f'"$0" -m fleettrio {line}', sys.executable], capture_output=True, timeout=90)
    assert (done.returncode, done.stdout, mail.params_of("confirm")) == (code, b"", [])
    assert done.stderr.count(b"error: ") == (code != 0 and "2>" not in line)
    assert b"Traceback" not in done.stderr


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EACCES, errno.EROFS, errno.EMFILE, errno.ENOENT])
@pytest.mark.parametrize("is_grouped", [False, True])
def test_unhandled_os_error_is_one_error_that_names_the_file(cli, monkeypatch, number, is_grouped):
    def fail(**_):
        error = OSError(number, os.strerror(number), "/some/file")
        raise ExceptionGroup("from a nursery", [error]) if is_grouped else error

    monkeypatch.setattr(root.get_command(click.Context(root), "init"), "callback", fail)
    result = cli("init")
    assert (result.code, result.err.splitlines()[0]) == (3, f"error: /some/file: {os.strerror(number)}")
