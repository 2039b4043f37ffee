"""Whoever gets a hint can follow it: the operator, an agent with a shell, and an agent with tools."""

import re

import pytest

from fleettrio.errors import OPERATOR_COMMANDS
from tests.support.e2e.calls import attach, call, send
from tests.support.e2e.mcp_clients import raw_mcp_client
from tests.support.in_process import InProcessFleet


@pytest.fixture(scope="module")
def host():
    with InProcessFleet("solo", standalone=True) as fleet:
        for name in ("one", "two"):
            attach(fleet["solo"], name, role="worker")
        yield fleet["solo"]


@pytest.fixture(scope="module")
def token(host):
    return attach(host, "lead", role="lead")


def output(outcome):
    return " ".join(f"{outcome.text} {outcome.err}".split())


def test_only_the_operator_is_told_to_resume(host, token):
    call(host, "pause", target="one")
    short = send(host, "one", token=token).short
    asks = re.compile("ask the operator to run `?$")
    for words in (["show", short], ["status"], ["doctor"], []):
        for caller in (token, None):
            *before, _ = output(host.cli(*words, token=caller)).split("fleettrio resume")
            assert before, words
            assert [bool(asks.search(each)) for each in before] == [caller is not None] * len(before), words
    with raw_mcp_client(host, token) as client:
        client.initialize()
        [sent] = client.call("fleet_send", to="one", text="hello")["structuredContent"]["sent"]
    assert asks.search(sent["says"].partition("fleettrio resume")[0])
    host.ok(*re.search("`fleettrio (resume .*?)`", output(host.ok("show", short)))[1].split())
    assert host.cli("status", "--check").code == 0


@pytest.mark.parametrize("words", ["stop", "peek", "interrupt", "wait --agent", "ask"])
def test_command_without_any_is_not_told_to_use_it(host, words):
    failed = host.cli(*words.split(), "role:worker@solo", given=b"hello")
    assert failed.code == 3
    assert "NAME@HOST" in failed.err
    assert "--any" not in failed.err


def test_send_is_told_to_use_any(host, token):
    assert "--any" in host.cli("send", "role:worker", "hello").err
    with raw_mcp_client(host, token) as client:
        client.initialize()
        assert "any=true" in client.call("fleet_send", to="role:worker", text="hello")["structuredContent"]["hint"]


@pytest.mark.parametrize(
    "words",
    [
        *("approve two", "deny two", "peek two", "detach two", "resume two", "pause --all", "prune", "relaunch"),
        *("dlq list", "doctor --fix clock", "host forget other", "notify --test", "regions reload"),
        *("status --since 1h", "status --dismiss all", "token create --name new", "acp --name new -- cat"),
    ],
)
def test_listed_commands_are_refused_to_an_agent(host, token, words):
    assert any(f"{words} ".startswith(f"{command} ") for command in OPERATOR_COMMANDS.split(","))
    refused = host.cli(*words.split(), token=token)
    assert refused.code == 3
    assert "operator" in refused.err


def test_pause_of_a_removed_agent_can_be_lifted_as_the_hint_says():
    with InProcessFleet("solo", standalone=True) as fleet:
        host = fleet["solo"]
        send(host, "human", token=attach(host, "runaway"))
        host.ok("pause", "runaway")
        host.ok("stop", "runaway")
        (gid,) = set(re.findall(r"fleettrio resume ([\w-]+)", output(host.cli("doctor"))))
        host.ok("resume", gid)
        assert len(host.ok("inbox", "--take", "--json").json()["messages"]) == 1
        assert host.cli("resume", gid).code == 3
