"""A tool refuses or names the arguments without effect, and keeps waiting for a message whose outcome is unknown."""

import re
import types

import pytest

from fleettrio import schema
from fleettrio.daemon.mcp import message_tools
from fleettrio.daemon.mcp.arguments import SendArgs
from fleettrio.daemon.mcp.context import Refusal
from fleettrio.daemon.mcp.registry import TOOLS, find_tool
from tests.support.cli.canned import MSG, TRACE, view


@pytest.mark.parametrize(
    ("name", "arguments", "ignored"),
    [
        ("fleet_send", {"text": "x", "coord": "b", "fresh": True, "paths": ["a"]}, {"fresh", "paths"}),
        ("fleet_send", {"text": "x", "coord": "b", "to": [], "when": "idle", "paths": [], "expires_s": 5}, set()),
        ("fleet_send", {"text": "x", "to": "w", "wait_s": 30}, {"wait_s"}),
        ("fleet_send", {"text": "x", "to": "w", "wait_s": 0}, set()),
        ("fleet_send", {"text": "x", "to": "w", "wait": "answer", "wait_s": 30}, set()),
        ("fleet_poll", {"re": ["1234"], "limit": 1}, {"limit"}),
        ("fleet_poll", {"from": "w", "limit": 1}, set()),
        ("msg_send", {"body": "x", "kind": "reply", "when": "now"}, {"when"}),
    ],
)
def test_warning_names_the_ignored_arguments(name, arguments, ignored):
    tool = find_tool(name, "seed4")
    assert set(re.findall(r"\w+", tool.warning(tool.read(arguments)).partition(" with")[0])[1:]) == ignored


@pytest.mark.parametrize(
    ("name", "arguments", "selector"),
    [
        ("fleet_send", {"text": "x", "coord": "b"}, {"to": "w"}),
        ("fleet_send", {"text": "x", "coord": "b"}, {"to": ["w"]}),
        ("fleet_send", {"text": "x", "coord": "b"}, {"any": True}),
        ("fleet_send", {"text": "x", "coord": "b"}, {"claim": "k"}),
        ("fleet_send", {"text": "x", "coord": "b"}, {"supersedes": "1234"}),
        ("fleet_send", {"text": "x", "to": "w"}, {"coordId": "b"}),
        ("fleet_broadcast", {"text": "x"}, {"to": "w"}),
        ("fleet_broadcast", {"text": "x"}, {"groups": "reviewers"}),
        ("fleet_poll", {"re": ["1234"]}, {"from": "w"}),
        ("fleet_read", {"id": "1234"}, {"agent": "w"}),
        ("msg_send", {"body": "x", "to": "w"}, {"reply_to": "1234"}),
        ("msg_send", {"body": "x", "kind": "reply"}, {"claim": "k"}),
    ],
)
def test_selector_without_effect_is_refused(name, arguments, selector):
    tool = find_tool(name, "seed4")
    tool.read(arguments)
    with pytest.raises(Refusal, match=rf"\b{next(iter(selector))}\b") as refused:
        tool.read(arguments | selector)
    assert refused.value.reason == "usage"


def test_no_tool_or_socket_method_accepts_unknown_arguments():
    for params in (*(tool.args_type for tool in TOOLS), *(params for params, _ in schema.METHODS.values())):
        assert params.__struct_config__.forbid_unknown_fields, params


def test_rules_name_existing_arguments():
    for tool in TOOLS:
        named = {name for rule in (*tool.refuses, *tool.ignores) for name in rule.names.split()}
        assert named <= set(tool.schema["properties"])


async def test_send_waits_when_the_first_state_is_unknown(monkeypatch):
    async def request(*_, **__):
        return schema.SendResult(TRACE, [view(state="outcome-unknown", exit_code=5)])

    async def wait_for(_call, ids, *_):
        return ids

    monkeypatch.setattr(message_tools, "wait_for", wait_for)
    call = types.SimpleNamespace(request=request, cwd="")
    assert await message_tools.send(call, SendArgs(to="w", text="x", wait="delivered")) == [MSG]
