"""MCP clients may have no shell, so their hints and status text name tools instead of commands."""

import ast
import re
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest

import fleettrio
from fleettrio import schema
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.rows import InboxState, SentState
from fleettrio.daemon.mcp.context import Call, McpContext, Refusal
from fleettrio.daemon.methods.messages.inspect import InspectMethods
from fleettrio.daemon.methods.messages.trace import TraceMethods
from fleettrio.daemon.runtime.calls import CallFailed
from fleettrio.daemon.socket import jsonrpc
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.leases import Lease
from fleettrio.daemon.socket.service import Connection
from fleettrio.daemon.socket.sessions import Sessions
from fleettrio.daemon.views import reasons
from fleettrio.daemon.views.status_text import inbox_status_text, sent_status_text
from fleettrio.ids import short_id
from fleettrio.transports.tools import Interface
from fleettrio.wire.envelope import Kind
from tests.support.api.hints import HAVE_A_TOOL
from tests.support.broker_model.session import MemoryBroker
from tests.support.core.builders import agent
from tests.support.core.views import rows
from tests.support.runtime_host import RuntimeHost, running

SOURCES = Path(fleettrio.__file__).parent
HAVE_AN_ARGUMENT = re.compile(r"--(?:expires|timeout|remind|path|supersedes|coord)\b")
HINT_POSITIONS = {"Fail": 4, "CallError": 3, "UnknownRecipient": 1}
"""The index of the `hint` argument. `message` precedes it and `tool_hint` follows it."""
CONNECTION = Connection(pid=1, uid=0)


@pytest.fixture
async def host(tmp_path):
    agents = [agent(name, "alpha", takes="pull", transport="pull") for name in ("lead", "worker")]
    async with running("alpha", tmp_path, MemoryBroker(), agents, connected=False) as shell:
        yield shell


def tool_call(host: RuntimeHost, **handlers) -> Call:
    executor, gid = host.executor, host.gid("lead")
    methods = InspectMethods(executor).methods() | TraceMethods(executor).methods() | handlers
    context = McpContext(methods, executor, Sessions(executor), AsyncMock(), AsyncMock())
    return Call(
        context, Caller(gid, "lead"), Lease(gid, CONNECTION), Interface(), checkpoint=AsyncMock(), run_job=AsyncMock()
    )


@pytest.mark.parametrize(("tool_hint", "expected"), [("tool", "tool"), ("", "command")])
async def test_refusal_prefers_the_tool_hint(host, tool_hint, expected):
    fields = 3, "reason", "message", "command", tool_hint
    for error in (CallError(*fields), CallFailed(Fail(1, *fields))):
        with pytest.raises(Refusal) as refused:
            await tool_call(host, list=AsyncMock(side_effect=error)).request("list")
        assert (refused.value.reason, str(refused.value), refused.value.hint) == ("reason", "message", expected)
        assert jsonrpc.failure(error).data.hint == "command"


@pytest.mark.parametrize("package", ["daemon", "core"])
def test_every_hint_with_a_command_has_a_tool_hint(package):
    files = sorted(SOURCES.glob(f"{package}/**/*.py"))
    assert files
    assert [f"{file}:{line}" for file in files for line in missing_tool_hints(file.read_text(encoding="utf-8"))] == []


def missing_tool_hints(source: str) -> list[int]:
    """Return the lines of errors that would show an MCP client a command or flag that has a tool equivalent.

    A variable is resolved to its nearest preceding assignment. A forwarded `x.message, x.hint` needs a tool hint too.
    """
    nodes = list(ast.walk(ast.parse(source)))
    assignments: list[tuple[ast.expr, ast.expr]] = []
    for node in nodes:
        match node:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                assignments += zip(targets, values, strict=False)
            case ast.Assign([target], value):
                assignments.append((target, value))

    def text_of(node: ast.expr) -> str:
        code = ast.unparse(node)
        earlier = [
            value for name, value in assignments if getattr(name, "id", "") == code and name.lineno < node.lineno
        ]
        return ast.unparse(max(earlier, key=lambda value: value.lineno, default=node))

    lines = []
    for call in nodes:
        if isinstance(call, ast.Call) and (at := HINT_POSITIONS.get(ast.unparse(call.func).rpartition(".")[2])):
            given = dict(zip(("message", "hint", "tool_hint"), map(text_of, call.args[at - 1 :]), strict=False))
            given |= {keyword.arg: text_of(keyword.value) for keyword in call.keywords if keyword.arg}
            shown = f"{given.get('message')} {given.get('tool_hint', given.get('hint'))}"
            is_forwarded = re.fullmatch(r"(\w+)\.message \1\.hint", shown)
            if HAVE_A_TOOL.search(shown) or HAVE_AN_ARGUMENT.search(shown) or is_forwarded:
                lines.append(call.lineno)
    return lines


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("Fail(1, 2, 'r', 'm', 'fleettrio list')", [1]),
        ("hint = f'fleettrio show {x}'\nCallError(2, 'r', 'm', hint)", [2]),
        ("CallError(2, 'r', 'bad --expires', 'h', 't')", [1]),
        ("do.Fail(1, 2, 'r', found.message, found.hint)", [1]),
        ("Fail(1, 2, 'r', 'm', 'fleettrio list', tool_hint='fleet_list')", []),
        ("CallError(2, 'r', 'm', 'fleettrio doctor')", []),
    ],
)
def test_source_check_detects_missing_tool_hints(source, lines):
    assert missing_tool_hints(source) == lines


@pytest.mark.parametrize(
    ("method", "params", "tool"),
    [
        ("send", {"to": ["zzzz"], "body": b"x"}, "fleet_list"),
        ("pull", {"sender": "zzzz"}, "fleet_list"),
        ("trace", {"id": "ffffffff"}, "fleet_send"),
        ("wait", {"ids": ["@last"]}, "fleet_send"),
    ],
)
async def test_failed_lookup_suggests_a_tool(host, method, params, tool):
    with pytest.raises(Refusal) as refused:
        await tool_call(host).request(method, **params)
    assert tool in refused.value.hint


async def test_status_of_a_queued_message_depends_on_the_client(host):
    call = tool_call(host)
    sent = await call.request("send", to=["worker"], body=b"x")
    msg_id = sent.messages[0].msg_id
    waited = await call.request("wait", ids=[msg_id], limit_s=0)
    traced = await call.request("trace", id=msg_id, local=True)
    for view in (*sent.messages, *waited.messages, *traced.messages):
        assert not HAVE_A_TOOL.search(view.sentence)
    shown = await InspectMethods(host.executor).show(schema.Show(msg_id), Caller(host.gid("lead")), CONNECTION)
    assert ["fleettrio inbox --take" in view.sentence for view in shown.messages] == [True, True]


@pytest.mark.parametrize("reason", reasons.FAILED)
def test_failure_text_replaces_each_command_with_a_tool(reason):
    alpha, _, sent, received = rows()
    sent = msgspec.structs.replace(sent, state=SentState.FAILED, reason=reason)
    received = msgspec.structs.replace(received, state=InboxState.FAILED, reason=reason)
    args = "worker@beta", alpha.gateway, alpha.clock.now.wall
    has_command = bool(HAVE_A_TOOL.search(sent_status_text(sent, *args)))
    for text in (sent_status_text(sent, *args, tools=True), inbox_status_text(received, *args, tools=True)):
        assert not HAVE_A_TOOL.search(text)
        assert ("fleet_" in text) == has_command


def test_other_reasons_need_no_tool_variant():
    tables = reasons.NO_WAITER, reasons.REFUSALS, reasons.HELD, reasons.UNCONFIRMED, reasons.UNKNOWN, reasons.ENDED
    found = [
        reason
        for table in tables
        for reason in table
        if HAVE_A_TOOL.search(reasons.reason_text(table, reason, "", tools=table is reasons.REFUSALS))
    ]
    assert found == ["partly"]  # no tool retries a broadcast under the same id


def test_open_question_suggests_the_answer_tool():
    _, beta, _, row = rows()
    row = msgspec.structs.replace(row, kind="ASK")
    text = inbox_status_text(row, "worker@beta", beta.gateway, beta.clock.now.wall, tools=True)
    assert re.search(f"fleet_answer .*{short_id(row.msg_id)}", text)


@pytest.mark.parametrize("kind", [Kind.SEND, Kind.REPLY, Kind.BROADCAST, Kind.SPAWN, Kind.ASK, Kind.PAUSE])
def test_advice_on_a_failure_suits_the_command_that_sent_the_message(kind):
    text = reasons.reason_text(reasons.FAILED, "broker-unreachable", "", kind=kind)
    assert ("--queue" in text) == (kind == Kind.SEND)
    assert ("--retry" in text) == (kind not in (Kind.ASK, Kind.PAUSE))
