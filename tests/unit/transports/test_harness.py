"""Screen parsing for each built-in harness, and validation of harness files."""

import tomllib
from pathlib import Path

import pytest

from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.panes.terminal import PaneFacts, Screen
from fleettrio.transports.base import AgentState
from fleettrio.transports.harness import harness_names, load_harness, parse_harness, read_screen

RECORDED = sorted((Path(__file__).parent / "screens").glob("*/*.txt"))
"""Screens recorded from the real programs, as `<harness>/<version>-<case>.txt`, headed by the expected result."""
RULE = "─" * 60
IDLE, WORKING, BLOCKED, UNKNOWN = AgentState.IDLE, AgentState.WORKING, AgentState.BLOCKED, AgentState.UNKNOWN


def screen(*lines: str, title: str = "", cursor_x: int = 0) -> Screen:
    facts = PaneFacts(
        pane="%1",
        dead=False,
        in_mode=False,
        pid=1,
        width=80,
        height=24,
        cursor_x=cursor_x,
        cursor_y=0,
        alternate=False,
        tty="/dev/pts/9",
        command="agent",
        title=title,
    )
    return Screen(facts, (*lines, "", ""))


CLAUDE_DIALOG = (
    RULE,
    " Bash command",
    " touch a",
    " Do you want to proceed?",
    " ❯ 1. Yes",
    "   2. No",
    "",
    " Esc to cancel · Tab",
)
CODEX_FOOT = ("", "  some-model default · /home/user/project")
BOX_FOOT = ("  ┃", "  ┃  Build · some-model", "  ╹" + "▀" * 40)

SCREENS = [
    ("script", screen("hello", "❯"), IDLE, ""),
    ("script", screen("❯ earlier", "[turn 1]", "❯"), IDLE, ""),
    ("script", screen(RULE, "❯ half", "  typed", RULE), IDLE, "half\n  typed"),
    ("script", screen("❯      ────────────────────", "────"), IDLE, ""),
    ("script", screen(RULE, "❯ ─── typed", RULE), IDLE, "─── typed"),
    ("script", screen("✻ Working… (2 s)", RULE, "❯", RULE), WORKING, ""),
    ("script", screen("Allow `make`?", "❯ 1. Yes", "  2. No"), BLOCKED, "1. Yes\n  2. No"),
    ("script", screen("no prompt at all"), UNKNOWN, None),
    ("script", screen("│ ✻ Working… is what a peer wrote", "│ ❯ 1. Yes", "❯"), IDLE, ""),
    ("line", screen("user@host:~/src$ make", "ok: done", "user@host:~/src$", cursor_x=18), IDLE, ""),
    ("line", screen("> half typed", cursor_x=12), IDLE, "half typed"),
    ("line", screen("> earlier", "compiling", cursor_x=9), UNKNOWN, None),
    ("line", screen("> earlier", "result: ok"), UNKNOWN, None),
    ("claude", screen("❯ earlier prompt", "● answer", RULE, "❯\xa0", RULE, "  ? for shortcuts"), IDLE, ""),
    ("claude", screen(RULE, "❯\xa0do not", "  send this", RULE), IDLE, "do not\n  send this"),
    ("claude", screen(RULE, "❯\xa0[Pasted text #1 +3 lines]", RULE), IDLE, "[Pasted text #1 +3 lines]"),
    ("claude", screen(RULE, "❯\xa0Press up to edit queued messages", RULE), IDLE, ""),
    ("claude", screen(RULE, "❯\xa0", RULE, "  mode on · esc to interrupt · more"), WORKING, ""),
    ("claude", screen("✢ Pondering… (3s · ↓ 9 tokens)", RULE, "❯\xa0draft", RULE), WORKING, "draft"),
    ("claude", screen("✻ Pondered for 3s · done 8:19 PM", RULE, "❯\xa0", RULE), IDLE, ""),
    ("claude", screen(RULE, "❯\xa0", RULE, title="◐ Claude Code"), WORKING, ""),
    ("claude", screen(RULE, "❯\xa0", RULE, title="✳ Claude Code"), IDLE, ""),
    ("codex", screen("› earlier", "", RULE, "› Ask Codex to do anything", RULE, "  model", "  ? for help"), IDLE, ""),
    ("codex", screen(RULE, "› do not", "", "  send", RULE, "  model"), IDLE, "do not\n\n  send"),
    ("claude", screen(" Edit this file?", " ❯ 1. Yes", "", " tab to amend · esc to cancel"), BLOCKED, None),
    ("claude", screen(*CLAUDE_DIALOG, title="✳ Claude Code"), BLOCKED, None),
    ("claude", screen("starting"), UNKNOWN, None),
    ("codex", screen("› earlier", "• answer", "", "› Ask Codex to do anything", *CODEX_FOOT), IDLE, ""),
    ("codex", screen("› two", "  lines", *CODEX_FOOT), IDLE, "two\n  lines"),
    ("codex", screen("› one", "", "  after a gap", *CODEX_FOOT), IDLE, "one\n\n  after a gap"),
    ("codex", screen("› ", "", "  begins with a gap", *CODEX_FOOT), IDLE, "begins with a gap"),
    ("codex", screen("›", "  begins on the second line", *CODEX_FOOT), IDLE, "begins on the second line"),
    ("codex", screen("› earlier", "", "  and no composer below"), IDLE, "earlier"),
    ("codex", screen("◦ Working (3s • esc to interrupt)", "", "› Ask Codex to do anything", *CODEX_FOOT), WORKING, ""),
    ("codex", screen("› x", *CODEX_FOOT, title="[ ! ] Action Required | Make it"), BLOCKED, "x"),
    ("codex", screen("› 1. Yes", "", "  Press enter to confirm or esc to cancel"), BLOCKED, "1. Yes"),
    ("opencode", screen("  ┃", "  ┃  earlier", "  ┃", "     ok", "  ┃", "  ┃", *BOX_FOOT), IDLE, ""),
    ("opencode", screen("  ┃", '  ┃  Ask anything… "what?"', *BOX_FOOT), IDLE, ""),
    ("opencode", screen("  ┃", "  ┃  do not", *BOX_FOOT), IDLE, "do not"),
    ("opencode", screen("  ┃", "  ┃", *BOX_FOOT, "   ⬝⬝⬝⬝  esc interrupt     tab agents"), WORKING, ""),
    ("opencode", screen("  ┃", "  ┃  △ Permission required", "  ┃", "  ┃   Allow once   Reject"), BLOCKED, None),
]


@pytest.mark.parametrize(("name", "seen", "state", "draft"), SCREENS)
def test_screen_gives_the_expected_state_and_draft(
    name: str, seen: Screen, state: AgentState, draft: str | None
) -> None:
    reading = read_screen(load_harness(name), seen)
    assert (reading.state, reading.draft) == (state, draft)


@pytest.mark.parametrize("file", RECORDED, ids=lambda file: f"{file.parent.name}-{file.stem}")
def test_recorded_title_and_screen_are_parsed_separately(file: Path) -> None:
    head, _, shown = file.read_text("utf-8").partition("---\n")
    expected = tomllib.loads(head)
    reading = read_screen(load_harness(file.parent.name), screen(*shown.splitlines(), title=expected["title"]))
    assert (str(reading.title), str(reading.screen)) == (expected["by_title"], expected["by_screen"])
    assert reading.draft == expected.get("draft")


def test_every_recorded_dialog_is_blocked_regardless_of_the_title() -> None:
    cases = ("permission", "dialog", "hook-list", "hook-review")
    dialogs = [file for file in RECORDED if file.stem.endswith(cases)]
    assert len(dialogs) > 8
    for file in dialogs:
        shown = file.read_text("utf-8").partition("---\n")[2].splitlines()
        for title in ("", "✳ Claude Code", "◐ Claude Code", "⠙ at work"):
            assert read_screen(load_harness(file.parent.name), screen(*shown, title=title)).state is BLOCKED, file.name


def test_built_in_harnesses_load_and_those_with_an_input_box_accept_a_paste() -> None:
    assert harness_names() == tuple(sorted((*HARNESSES, "acp", "line", "script")))
    assert {name for name in harness_names() if not load_harness(name).bracketed_paste} == {"acp", "line"}
    assert load_harness("") is load_harness("line") or load_harness("") == load_harness("line")


def test_unknown_harness_error_lists_the_available_ones() -> None:
    with pytest.raises(ConfigError, match="'clade'") as caught:
        load_harness("clade")
    assert "claude" in caught.value.hint
    with pytest.raises(ConfigError):
        load_harness("../port")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("about = 'x'\ncomposer = '^> (?P<draft>.*)$'\nbracketd_paste = true", "bracketd_paste"),
        ("about = 'x'\ncomposer = '^> (.*)$'", "draft"),
        ("about = 'x'\ncomposer = '^> (?P<draft>.*$'", "composer.*unterminated subpattern"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nbusy = ['[']", "busy.*unterminated character set"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nsettle_s = -1.0", "settle_s"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nenter = 'Return'", "enter"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nstream = 'json'", "lines, stream-json"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\ninterrupt_key = 'C-m'", "interrupt_key"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nclear_key = 'ctrl+c'", "such as C-c"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nnew_command = '/new chat'", "letters"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nclear_key = 'C-u ; kill-server'", "clear_key"),
        ("about = 'x'\ncomposer = '(?P<draft>x)'\nstop_command = '/stop now'", "stop_command"),
        ("composer = '(?P<draft>x)'", "about"),
        ("about =\xc2\xa0'x'", r"U\+00A0"),
        ("composer = ", "harness mine"),
        ("\xff", "harness mine"),
    ],
)
def test_invalid_harness_file_error_names_the_problem(text: str, expected: str) -> None:
    with pytest.raises(ConfigError, match=expected):
        parse_harness("mine", text.encode("latin-1"))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_harness_file_as_windows_editors_save_it(encoding: str) -> None:
    text = "about = 'x'\r\ncomposer = '❯ (?P<draft>.*)'\r\nenter = 'c-M'\r\n"
    harness = parse_harness("mine", text.encode(encoding))
    assert (harness.composer.search("❯ hi")["draft"], harness.enter) == ("hi", "C-m")
