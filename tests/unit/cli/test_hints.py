"""Hints are printed in the form that their reader can follow."""

import os
import shlex
import subprocess

import pytest

from fleettrio import schema
from fleettrio.cli.common.output import print_error
from fleettrio.config.paths import resolve_paths
from fleettrio.daemon.mcp.context import Refusal
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import for_agent
from fleettrio.ssh.links import Link, save_link
from fleettrio.transports.tools import Interface
from tests.support.cli.canned import agent, message


def as_agent(daemon):
    daemon.answers["hello"] = lambda params: schema.Welcome("alpha", params.version, "lead", "gid-lead", False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("it is blocked; see `fleettrio peek w`", "it is blocked; ask the operator to run `fleettrio peek w`"),
        ("fleettrio restart", "ask the operator to run fleettrio restart"),
        ("Run `fleettrio down`, then wait", "Ask the operator to run `fleettrio down`, then wait"),
        ("on box: fleettrio host grant a b", "on box: ask the operator to run fleettrio host grant a b"),
        ("fleettrio logs, then fleettrio restart", "fleettrio logs, then ask the operator to run fleettrio restart"),
        ("end it with `fleettrio down`; wait", "end it with `fleettrio down` (only the operator can run that); wait"),
    ],
)
def test_agent_is_referred_to_the_operator_once(text, expected):
    assert for_agent(text) == for_agent(expected) == expected
    assert Refusal("reason", "failed", text).to_result(Interface()).data["hint"] == expected


@pytest.mark.parametrize("command", ["doctor", "host list", "pause w", "up", "inbox --take", "downloads nothing"])
def test_advice_that_an_agent_can_follow_is_unchanged(command):
    assert for_agent(text := f"run `fleettrio {command}`") == text


def test_only_the_operator_is_told_to_peek(cli, daemon):
    daemon.answers["list"] = schema.Fleet("alpha", "prod", [], [agent("worker", status="blocked")])
    assert "operator" not in cli("list").text.partition("blocked:")[2]
    as_agent(daemon)
    assert "ask the operator to run fleettrio peek" in " ".join(cli("list").text.split())


def test_message_body_is_never_reworded(cli, daemon):
    as_agent(daemon)
    daemon.answers["pull"] = schema.Pulled([message(b"run `fleettrio restart`")], 0)
    daemon.answers["confirm"] = daemon.answers["ack"] = schema.Done()
    assert "│ run `fleettrio restart`\n" in cli("inbox", "--take").text


def fail_with(cli, daemon, hint, program="/opt/fleettrio"):
    """Return the commands that are offered for a hint, on a host with a link to box."""
    link = Link(ssh="me@box.example", command=("env", "A=1", program), token_file="", node="box")
    save_link(resolve_paths(os.environ), "box", link)
    daemon.answers["ping"] = CallError(3, "failed", "it failed", hint)
    return [line.partition("from here: ")[2] for line in cli("ping", "box").err.splitlines() if "from here: " in line]


@pytest.mark.parametrize(
    "hint",
    ["run `fleettrio dlq list` on box", "on box: fleettrio dlq list", "box failed; run `fleettrio dlq list` there"],
)
@pytest.mark.parametrize("name", ["fleettrio", "it's my $HOME"])
def test_command_for_a_linked_host_is_spelt_out(cli, daemon, tmp_path, hint, name):
    (program := tmp_path / name).write_text('#!/bin/sh\necho "$A" "$@"\n')
    program.chmod(0o700)
    [command] = fail_with(cli, daemon, hint, str(program))
    assert (words := shlex.split(command))[:3] == ["ssh", "-t", "me@box.example"]
    assert subprocess.check_output(["/bin/sh", "-c", " ".join(words[3:])]) == b"1 dlq list\n"  # as sshd runs it


@pytest.mark.parametrize(
    "hint",
    [
        "run `fleettrio logs` on other",
        "box says that other failed; run `fleettrio logs` here",
        "update fleettrio on box",
        "run `fleettrio logs $(date)` on box",
    ],
)
def test_no_ssh_command_for_other_hints(cli, daemon, hint):
    assert fail_with(cli, daemon, hint) == []


def test_agent_gets_no_ssh_command(cli, daemon):
    as_agent(daemon)
    assert fail_with(cli, daemon, "run `fleettrio logs` on box") == []


@pytest.mark.parametrize("words", ["send worker text --timeout", "host add line --grants"])
def test_missing_value_names_the_commands_own_help(cli, words):
    result = cli(*words.split())
    assert result.code == 2
    assert f"hint: fleettrio {words.partition(' worker')[0].partition(' line')[0]} --help\n" in result.err


@pytest.mark.parametrize(("typed", "meant"), [("start", "up"), ("kill", "stop"), ("version", "--version")])
def test_word_from_another_program_suggests_ours(cli, typed, meant):
    result = cli(typed)
    assert result.code == 2
    assert repr(meant) in result.err


@pytest.mark.parametrize("before", range(0, 16, 3))
def test_command_that_fits_on_a_line_is_not_wrapped(capsys, monkeypatch, before):
    monkeypatch.setenv("COLUMNS", "80")
    command = "`fleettrio host grant laptop pause spawn:coder`"
    hint = f"{'word ' * before}run {command}, `and {'then ' * 30}more`, or a lone ` mark"
    print_error("failed", hint)
    lines = capsys.readouterr().err.splitlines()[1:]
    assert any(command in line for line in lines)
    assert max(map(len, lines)) <= 80
    assert " ".join(lines).split() == ["hint:", *hint.split()]
