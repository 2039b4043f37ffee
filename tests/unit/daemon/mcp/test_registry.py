"""The MCP tool table fits its token budget and matches the documentation."""

import json
import re
from pathlib import Path

import msgspec
import pytest

from fleettrio.daemon.mcp.arguments import MAXIMA
from fleettrio.daemon.mcp.context import Refusal
from fleettrio.daemon.mcp.message_tools import parse_recipients
from fleettrio.daemon.mcp.registry import TOOLS, Tool, find_tool, tools_for
from fleettrio.daemon.mcp.server import INSTRUCTIONS
from fleettrio.integrations.mcp_offline import TABLE
from tests.unit.daemon.mcp.bundled_tools import expected_table

PAGE = (Path(__file__).parents[4] / "docs" / "reference" / "mcp.md").read_text(encoding="utf-8")
ROWS = re.findall(r"^\| `(\w+)` \| [^|]+\| ([^|]*)\|$", PAGE, re.MULTILINE)
CHARACTERS_PER_TOKEN = 3.0
"""A conservative estimate: prose has four or five characters per token, but names and JSON have fewer."""


def _listing(tool: Tool) -> str:
    return json.dumps({"name": tool.name, "description": tool.description, "inputSchema": tool.schema})


def test_all_tools_of_a_lead_together_cost_at_most_3000_tokens() -> None:
    everything = "".join(map(_listing, tools_for("lead", ""))) + INSTRUCTIONS
    assert len(everything) / CHARACTERS_PER_TOKEN <= 3_000


def test_the_documentation_has_every_tool_with_its_arguments_in_order() -> None:
    documented = [(name, re.findall(r"`(\w+)`", arguments)) for name, arguments in ROWS]
    assert documented == [(tool.name, list(tool.schema["properties"])) for tool in TOOLS]
    in_bold = [set(re.findall(r"\*\*`(\w+)`\*\*", arguments)) for _, arguments in ROWS]
    assert in_bold == [set(tool.schema.get("required", ())) for tool in TOOLS]


@pytest.mark.parametrize("tool", TOOLS, ids=lambda tool: tool.name)
def test_schema_is_a_flat_object_without_references(tool: Tool) -> None:
    schema = json.loads(json.dumps(tool.schema))
    assert schema["type"] == "object"
    assert "$ref" not in json.dumps(schema)
    assert set(schema.get("required", ())) <= set(schema["properties"])


def test_values_over_a_limit_are_clamped():
    asked = find_tool("fleet_ask", "").read({"to": "a", "text": "x", "wait_s": "120", "timeout_s": 1e9})
    assert (asked.wait_s, asked.timeout_s) == (50, 3600)
    assert find_tool("inbox_read", "seed4").read({"limit": 999}).limit == 200


def test_descriptions_repeat_the_limits_and_defaults_that_codex_strips():
    for tool in tools_for("lead", ""):
        defaults = {field.encode_name: field.default for field in msgspec.structs.fields(tool.args_type)}
        for name, part in tool.schema["properties"].items():
            assert "maximum" not in part
            if (default := defaults[name]) and default is not msgspec.NODEFAULT:
                assert str(default).lower().removesuffix(".0") in part["description"]
            assert name not in MAXIMA or f"{MAXIMA[name]:g}" in part["description"]


@pytest.mark.parametrize(
    ("role", "names", "more"), [("", "", 3), ("worker", "", 0), ("lead", "", 4), ("lead", "seed4", 8)]
)
def test_which_tools_are_listed_depends_on_the_role_and_the_set_asked_for(role: str, names: str, more: int) -> None:
    assert len(tools_for(role, names)) == 11 + more


def test_unlisted_tool_is_callable_unless_it_belongs_to_another_set() -> None:
    assert find_tool("fleet_stop", "").name == "fleet_stop"
    with pytest.raises(Refusal) as refused:
        find_tool("msg_send", "")
    assert refused.value.reason == "no-such-tool"


def test_numeric_strings_are_converted() -> None:
    assert find_tool("fleet_poll", "").read({"wait_s": "5", "limit": "3"}).wait_s == 5.0


def test_bundled_tool_table_is_up_to_date() -> None:
    assert json.loads(Path(TABLE).read_bytes()) == expected_table(), "regenerate it with `make docs`"


@pytest.mark.parametrize("to", ["a, b@c", ["a", "b@c"], '["a", "b@c"]', "a,b@c"])
def test_recipient_lists_are_accepted_in_several_formats(to: str | list[str]) -> None:
    assert parse_recipients(find_tool("fleet_send", "").read({"to": to, "text": "x"}).to) == ["a", "b@c"]


@pytest.mark.parametrize(
    ("tool", "others", "name"),
    [
        ("fleet_reply", {"text": "x"}, "id"),
        ("fleet_poll", {}, "from"),
        ("fleet_send", {"text": "x"}, "to"),
        ("fleet_send", {"text": "x"}, "coord"),
        ("fleet_send", {"texts": ["x"], "attach": ["a"]}, "key"),
        ("fleet_stop", {}, "target"),
    ],
)
def test_argument_past_its_limit_is_named_and_the_limit_costs_no_tokens(tool, others, name):
    with pytest.raises(Refusal, match=f"^{tool}: {name}: must have at most 256 characters$"):
        find_tool(tool, "").read(others | {name: "x" * 257})
    assert "maxLength" not in str(find_tool(tool, "").schema)
