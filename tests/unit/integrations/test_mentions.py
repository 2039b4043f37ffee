"""The text that each client would take for a file mention is announced by a notice, or escaped."""

import re

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.integrations.harnesses.mentions import mentions_in_input
from fleettrio.transports.harness import load_harness, parse_harness
from fleettrio.transports.text.frame import frame, unframe
from fleettrio.transports.text.sanitise import clean
from tests.support.frames import FACTS

MENTIONS = ["@a.txt", 'see @"a b"', "see\t@~/a", "。@a", "a\xa0@b", " \u200d@a", "@@a"]
ORDINARY = "mail ann@example.org, or run npm i left-pad@1.3"
PARSERS = {
    ("claude -p", False): r"[\s。、？！]@\S+\b",
    ("gemini", False): r"(?<!\\)@[^ \t\n\r]",
    ("qwen", False): r"(?<!\\)@\S",
    ("claude-agent-acp", True): r"[\s。、？！]@\S+\b",
    ("qwen --acp", True): r"(?<!\\)@\\?/",
    ("./wrapper", True): r"[\s。、？！]@\S+\b|(?<!\\)@\\?/",
}
"""The mentions that each client expands, taken from its source."""


def delivered(command, body, *, is_acp=False, facts=FACTS):
    return frame(facts, body, mentions=mentions_in_input(command, is_acp=is_acp)).framed


@pytest.mark.parametrize("harness", ["claude", "copilot", "qwen"])
def test_mention_is_not_pasted(harness):
    alters = load_harness(harness).alters
    assert [body for body in MENTIONS if not alters(frame(FACTS, body).framed)] == []
    assert alters(frame(msgspec.structs.replace(FACTS, files=[("see @a.txt", 1)]), "x").framed)
    assert alters(frame(msgspec.structs.replace(FACTS, stale="@a.txt changed"), "x").framed)


@pytest.mark.parametrize(
    ("harness", "body"),
    [("claude", "/a/b.PNG"), ("claude", "/a/b.j\\pg"), ("copilot", "(@a.png)"), ("copilot", "\\@a.png")],
)
def test_image_path_is_not_pasted(harness, body):
    assert load_harness(harness).alters(frame(FACTS, body).framed)


@pytest.mark.parametrize("harness", HARNESSES)
def test_ordinary_message_and_the_notice_are_pasted(harness):
    text = frame(FACTS, ORDINARY)
    assert not load_harness(harness).alters(text.framed)
    assert not load_harness(harness).alters(text.tagged_notice)


@pytest.mark.parametrize(("name", "more"), [("claude", ""), ("mine", 'programs = ["claude"]')])
def test_users_harness_file_for_a_client_keeps_its_rule(name, more):
    assert parse_harness(name, f'about = "a copy"\ncomposer = "(?P<draft>)"\n{more}'.encode()).alters("see @a.txt")


@pytest.mark.parametrize(("command", "is_acp"), PARSERS)
@given(text=st.text('@@\\/"a. \t\n\xa0。\u200b', max_size=12))
def test_no_part_of_a_frame_is_a_mention_and_only_backslashes_are_added(command, is_acp, text):
    facts = msgspec.structs.replace(FACTS, files=[(text, 1)], stale=text)
    framed = delivered(command, text, is_acp=is_acp, facts=facts)
    assert not re.search(PARSERS[command, is_acp], framed)
    assert re.fullmatch(re.escape(clean(text)).replace("@", r"\\?@"), unframe(framed))


def test_escape_is_minimal_and_explained():
    code = f"{ORDINARY}\n@@ -1 +1 @@\n+@cache\na @ b"
    assert delivered("claude -p", code) == frame(FACTS, code).framed
    framed = delivered("claude -p", f"{code}\n@property")
    assert unframe(framed) == f"{code}\n\\@property"
    assert f"fleettrio show {FACTS.short_id} --body" in framed


@pytest.mark.parametrize(
    ("command", "is_acp", "is_escaped"),
    [
        ("sh -c 'claude -p | fleettrio reply $FLEETTRIO_MSG_ID -'", False, True),
        ("npx @google/gemini-cli", False, True),
        ("python ask_qwen.py", False, True),
        ("node /lib/claude-agent-acp/dist/index.js", True, True),
        ("./agent.sh", True, True),
        ("./agent.sh", False, False),
        ("/home/claude/count.sh ~/.gemini", False, False),
        ("codex exec", False, False),
        ("gemini --acp", True, False),
    ],
)
def test_command_is_judged_by_the_clients_that_it_names(command, is_acp, is_escaped):
    assert unframe(delivered(command, "@a", is_acp=is_acp)) == ("\\@a" if is_escaped else "@a")
