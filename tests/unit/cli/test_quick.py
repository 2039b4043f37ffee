"""The parts of the quick path that have a counterpart in click, msgspec or the sanitiser must agree with it."""

import contextlib
import functools
import inspect
import io
import shlex
import sys

import click
import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fleettrio import schema
from fleettrio.cli import quick
from fleettrio.cli.agents.peek_view import command_line
from fleettrio.cli.common import display
from fleettrio.cli.common.ignored import warn_about_ignored_options
from fleettrio.cli.main import cli as root
from fleettrio.cli.messages.sending import send_message
from fleettrio.cli.messages.taking import take_messages
from fleettrio.client import light
from fleettrio.transports.text import sanitise
from tests.support.cli import canned

WORDS = st.sampled_from(
    [
        *("w", "a,b", "", " ", "-", "--", "- item", "-x", "-h", "--help", "–json", "é", "\udcff", "~", "a=b", __file__),
        *(
            "0",
            "7",
            "10",
            "201",
            "+3",
            "٣",
            "1_0",
            "30s",
            "2h",
            "1d",
            "5M",
            "1.5",
            "1hs",
            "1234567890",
            "pm",
            "minutes",
        ),
        *("answer", "delivered", "now", "handoff", "note", "drop"),
    ]
)


def parse_with_click(command, arguments):
    """Return the parameters that click parses, and the warnings that it prints."""
    parent = click.Context(root, info_name="fleettrio", help_option_names=["-h", "--help"])
    with contextlib.redirect_stderr(io.StringIO()) as warnings:
        _, parser, normalised = root.resolve_command(parent, [command, *arguments])
        context = parser.make_context(command, normalised, parent)
        warn_about_ignored_options(context)
    return context.params, warnings.getvalue()


@pytest.mark.parametrize(("command", "flag"), [(name, flag) for name, flags in quick.OPTIONS.items() for flag in flags])
@settings(max_examples=12)
@given(data=st.data())
def test_what_the_quick_parser_accepts_means_the_same_to_click(command, flag, data):
    flags = st.sampled_from([*quick.OPTIONS[command]])
    needed = {"send": ["w", "--wait"][: 1 + (flag == "--timeout")], "inbox": ["--take"], "list": [], "status": []}
    before = needed.get(command, ["id"])
    after = data.draw(st.lists(WORDS | flags, max_size=3))
    check_arguments(command, [*before, flag, *after])
    for value in WORDS.elements:
        for option in ([flag, value], [f"{flag}={value}"]):
            check_arguments(command, [*before, *option, *after])


@pytest.mark.parametrize("command", ["list", "status", "show", "peek"])
def test_the_arguments_of_views_mean_the_same_to_click(command):
    for word in WORDS.elements:
        for arguments in ([word], ["--", word], ["w", word]):
            check_arguments(command, arguments)


@pytest.mark.parametrize(
    ("line", "variable"), [("", "_FLEETTRIO_COMPLETE"), ("peek w", "FLEETTRIO_SOCKET"), ("show 9f31@beta", "UNUSED")]
)
def test_completion_the_token_socket_and_other_hosts_are_left_to_click(monkeypatch, line, variable):
    monkeypatch.setenv(variable, "/set")
    command, *arguments = line.split(" ")
    with pytest.raises(ValueError, match="common form"):
        quick.parse(command, arguments)


@functools.cache
def defaults_of(command, *positional):
    return parse_with_click(command, ["--", *positional])[0]


def check_arguments(command, arguments):
    try:
        positional, options = quick.parse(command, arguments)
    except ValueError:
        return
    params, warnings = parse_with_click(command, arguments)
    assert (params, warnings) == (defaults_of(command, *positional) | options, "")


@pytest.mark.parametrize(
    ("command", "functions"),
    [
        ("send", (quick._send, send_message)),
        ("reply", (quick._reply,)),
        ("inbox", (take_messages,)),
        *((name, (quick._view(name),)) for name in ("list", "status", "show", "peek")),
    ],
)
def test_omitted_options_have_the_same_defaults(command, functions):
    params, _ = parse_with_click(command, [] if command in ("inbox", "list", "status") else ["x"])
    for function in functions:
        for name, parameter in inspect.signature(function).parameters.items():
            assert parameter.default in (parameter.empty, params.get(name)), name


@pytest.mark.parametrize(
    ("refused", "old", "new", "kind"),
    [
        ({}, b"", b"", light.Record),
        ({"signature": 2}, b"", b"", light.Record),
        ({"detail": 2}, b"", b"", schema.Status),
        ({}, b',"fresh":false', b"", schema.Status),
        ({"detail": 2}, b',"requires_encryption":false', b"", schema.Status),
    ],
)
def test_the_light_client_tells_dictionaries_from_unknown_structs(refused, old, new, kind):
    status = canned.status(refused=refused)
    line = msgspec.json.encode({"id": 1, "result": status, "jsonrpc": "2.0"}).replace(old, new)
    result = light._LightCodec()._decode(bytearray(line), 1, "status")
    assert (type(result), result.refused, light.encode(result)) == (kind, refused, msgspec.json.encode(status))


@given(st.lists(st.text("aZ0é@-_.:' $", max_size=3), max_size=3))
def test_command_lines_are_quoted_as_by_shlex(words):
    assert command_line(*words) == shlex.join(["fleettrio", *(sanitise.one_line(word, 256) for word in words)])


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**63) | st.text() | st.binary(),
        lambda values: st.lists(values) | st.dictionaries(st.text(), values),
        max_leaves=5,
    )
)
@example(["".join(map(chr, range(0x100))), 0.5, 1800.0, schema.Done()])
def test_the_light_encoder_agrees_with_msgspec(value):
    assert light.encode(value) == msgspec.json.encode(value)


def check_text(data, limit=20):
    assert display.clean_with_changes(data) == sanitise.clean_with_changes(data)
    assert display.clean_unframed(data) == sanitise.clean_unframed(data)
    assert display.one_line(data, limit) == sanitise.one_line(data, limit)


FRAGMENTS = st.sampled_from(
    [
        *(
            "<",
            "&",
            "amp;",
            "lt;",
            "LT",
            "#60",
            "/",
            ">",
            "system-reminder",
            "|x|",
            "[",
            "［",
            "INST",
            "]",
            "FleetTrio",
        ),
        *(": message", ": meſſage", " ", "\n", "\t", "\r", "\ufe0f", "\u200d", "\u0301", "\udcff", "é", "x"),
    ]
)


@settings(max_examples=1000)
@given(st.lists(FRAGMENTS | st.characters(), max_size=6).map("".join), st.integers(0, 30))
@example("fleettrio: meſſage", 30)
@example("[x] [ \u200dｆleettrio", 30)
@example("a" + " " * 80 + "b", 1)
@example("a task that is too long", 8)
@example("[INST]&amp;lt;system-reminder>", 30)
def test_display_agrees_with_the_sanitiser(text, limit):
    assert display.BODY_MARK == sanitise.BODY_MARK
    check_text(text, limit)
    check_text(text.encode("utf-8", "surrogatepass"), limit)


@settings(max_examples=300)
@given(st.from_regex(sanitise._CONTROL_TAG, fullmatch=True))
def test_display_notices_compound_control_tags(name):
    for spelling in (name, name.upper(), name.replace("-", "_"), name.replace("-", "‐"), f".{name}"):
        check_text(f"<{spelling}> and more")
        check_text(f"< /{spelling}>")


@pytest.mark.parametrize("name", [*sanitise._CONTROL_WORDS, "/system", "system-reminders", "|im_start|", "ｈuman"])
def test_display_notices_other_control_tags(name):
    texts = [f"<{name}{end}" for end in (">", " source='x'>", " instructions>")]
    assert any(map(sanitise.changes, texts))
    for text in texts:
        check_text(text)


@pytest.mark.release
def test_display_agrees_with_the_sanitiser_for_every_printable_character():
    for char in filter(str.isprintable, map(chr, range(sys.maxunicode + 1))):
        check_text(f"{char * 3}system-reminder> {char}fleettrio", 80)
        if char.isascii():
            check_text(f"<{char}human> <tool{char}call>")
