"""Bodies that start with a dash or are not UTF-8, and `~` in paths."""

import base64
import json

import pytest

from fleettrio import schema
from tests.support.cli.canned import answered, sent, view

TEXT_COMMANDS = ["send w", "reply @last", "broadcast", "ask w --no-wait", "answer 1234", "spawn coder --no-wait"]
GERMAN = "Größe prüfen"


@pytest.fixture
def last_body(daemon):
    daemon.answers |= dict.fromkeys(("send", "reply", "broadcast", "answer"), sent())
    daemon.answers |= {
        "ask": answered(),
        "wait": answered(),
        "spawn": schema.ControlResult(host="alpha", gid="new", message=view()),
    }

    def body(command):
        params = daemon.params_of(command.split()[0])[-1]
        return params.brief if command.startswith("spawn") else params.body

    return body


@pytest.mark.parametrize("command", TEXT_COMMANDS)
def test_text_that_cannot_be_an_option_is_sent(cli, last_body, command):
    for text in ("- one\n- two", "- [ ] a=b", "-1", "-5 degrees", "--- a/file", "---\ntitle: x", "-> next", "-- Ann"):
        assert cli(*command.split(), text, "--json").code == 0
        assert last_body(command) == text.encode()


@pytest.mark.parametrize("command", TEXT_COMMANDS)
def test_text_that_may_be_an_option_needs_two_dashes(cli, daemon, last_body, command):
    for text in ("--jsno", "-json", "---json", "-x", "--tiemout=5", "--timeout 5m", "--force is wrong", "-hello"):
        daemon.calls.clear()
        result = cli(*command.split(), text)
        assert (result.code, daemon.calls) == (2, [])
        assert "--" in result.err.partition("hint:")[2].split()
        result = cli(*command.split(), "--", text)
        if command.startswith("spawn") and text not in ("---json", "--force is wrong"):  # a client's options
            assert (result.code, daemon.calls) == (2, [])
        else:
            assert (result.code, last_body(command)) == (0, text.encode())


def test_other_commands_refuse_every_unknown_dash_argument(cli):
    assert cli("claim", "-5").code == 2
    result = cli("claude", "--model", "opus")
    assert (result.code, "--" in result.err.partition("hint:")[2].split()) == (2, True)


def test_option_value_may_start_with_a_dash_and_must_be_present(cli, daemon, last_body):
    assert cli("send", "--key", "- k", "w", "- x").code == 0
    assert (daemon.params_of("send")[0].key, last_body("send")) == ("- k", b"- x")
    assert cli("send", "w", "x", "--key").code == 2


@pytest.mark.parametrize("command", TEXT_COMMANDS)
def test_body_that_is_not_utf8_is_sent_exactly_with_a_warning(cli, last_body, tmp_path, command):
    file = tmp_path / "body"
    for body, warns in [
        (GERMAN.encode("cp1252"), True),
        (GERMAN.encode("utf-16"), True),
        ("plain".encode("utf-16-le"), True),
        (GERMAN.encode(), False),
        (GERMAN.encode("utf-8-sig"), False),
    ]:
        file.write_bytes(body)
        sources = [["-"], [body.decode("utf-8", "surrogateescape")]] + [["--file", str(file)]] * (
            "spawn" not in command
        )
        for source in sources:
            result = cli(*command.split(), *source, stdin=body)
            assert (result.code, last_body(command), "UTF-8" in result.err) == (0, body, warns)


def test_lines_warns_of_a_body_and_refuses_a_line_that_is_not_utf8(cli, daemon):
    daemon.answers["send_many"] = schema.SentMany([schema.Sent()])
    body, line = GERMAN.encode("cp1252"), json.dumps({"to": "w", "text": GERMAN}, ensure_ascii=False)
    result = cli("send", "--lines", stdin=json.dumps({"to": "w", "body": base64.b64encode(body).decode()}).encode())
    assert (result.code, "UTF-8" in result.err) == (0, True)
    for encoding in ("cp1252", "utf-16-le"):
        result = cli("send", "--lines", stdin=line.encode(encoding))
        assert (result.code, "UTF-8" in json.loads(result.out)["error"]["message"]) == (2, True)
    assert [request.messages[0].body for request in daemon.params_of("send_many")] == [body]


def test_tilde_is_expanded_in_paths_only(cli, daemon, folder, last_body):
    (folder / "x").write_text("from home")
    assert cli("send", "w", "--file=~/x", "--path=~/x", "--key=~/x").code == 0
    [request] = daemon.params_of("send")
    assert (request.body, request.paths, request.key) == (b"from home", [str(folder / "x")], "~/x")
    assert cli("send", "w", "~/x").code == 0
    assert last_body("send") == b"~/x"
    daemon.answers["attach"] = schema.Attached("gid", "w", "alpha", "token", True)
    assert cli("attach", "--command", "~/x ~/y").code == cli("attach", "--pane=~/s:%3").code == 0
    by_command, by_pane = daemon.params_of("attach")
    assert (by_command.command, by_pane.pane) == ([str(folder / "x"), "~/y"], f"{folder}/s:%3")


def test_existing_path_that_starts_with_a_tilde_keeps_its_meaning(cli, folder, last_body, monkeypatch):
    (folder / "~").mkdir()
    (folder / "~" / "x").write_text("literal")
    monkeypatch.chdir(folder)
    assert cli("send", "w", "--file=~/x").code == 0
    assert last_body("send") == b"literal"
