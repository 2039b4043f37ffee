"""Descriptions of harnesses (the programs that agents run in), and the interpretation of their screens.

A harness is described by data in `harness/<name>.toml`, so supporting a new program needs no code. Its *composer* is
its input box, and a *draft* is text in the composer that has not been submitted.

A screen is matched in order of precedence: a dialog (which Enter would answer), then a busy indicator, then the
composer. If none matches, the state is unknown and nothing is typed. The pane title and the screen contents are
reported separately, so that callers can weigh each against other sources.
"""

import collections
import contextlib
import functools
import os
import re
from collections.abc import Iterable
from importlib import resources
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from fleettrio._util.usertext import UnreadableText, decode_text, parse_toml
from fleettrio.config.decoding import decode_section
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.integrations.harnesses.mentions import mentions_in_paste
from fleettrio.panes.foreground import unwrapped
from fleettrio.panes.terminal import EnterForm, Screen
from fleettrio.transports.base import AgentState, NotReady

__all__ = (
    "Harness",
    "Reading",
    "harness_names",
    "harness_of",
    "load_harness",
    "not_ready",
    "parse_harness",
    "read_screen",
)

FALLBACK = "line"
"""The harness for programs without a description. They get a one-line notice instead of a pasted message."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")
_BORDER_ONLY = re.compile(r"[\s\u2500-\u259f]+")
"""Matches text made only of whitespace and box-drawing characters, which is a border rather than a draft."""

_Seconds = Annotated[float, msgspec.Meta(gt=0, le=120)]
_Key = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^(Escape|C-[a-ik-ln-z]|)\Z", description="Escape, or a control key such as C-c other than C-j and C-m"
    ),
]
"""`C-j` and `C-m` are Enter, which would approve a dialog."""
_Command = Annotated[
    str, msgspec.Meta(pattern=r"^[A-Za-z0-9/]{0,80}\Z", description="at most 80 ASCII letters, digits and slashes")
]


class _File(msgspec.Struct, frozen=True, kw_only=True):
    """The schema of a harness file. `about` and `composer` are required."""

    about: str = ""
    composer: str = ""
    programs: list[str] = []
    stream: Literal["lines", "stream-json", "acp"] = "lines"
    bracketed_paste: bool = False
    composer_is_last_line: bool = False
    composer_edge: list[str] = []
    draft_ornament: str = ""
    placeholder: list[str] = []
    pasted: list[str] = []
    busy: list[str] = []
    dialog: list[str] = []
    offer: list[str] = []
    first_run: list[str] = []
    first_run_yes: list[str] = []
    loading: list[str] = []
    busy_title: str = ""
    idle_title: str = ""
    dialog_title: str = ""
    tail: Annotated[int, msgspec.Meta(ge=1, le=200)] = 24
    enter: EnterForm = "Enter"
    output_is_evidence: bool = False
    max_bytes: Annotated[int, msgspec.Meta(ge=256)] = 1_048_576
    settle_s: _Seconds = 0.3
    echo_s: _Seconds = 5.0
    turn_s: _Seconds = 10.0
    paste_alters: list[str] = []
    interrupt_key: _Key = ""
    interrupt_confirm: list[str] = []
    double_escape: bool = False
    draft_hides_busy: bool = False
    clear_key: _Key = ""
    command_running: list[str] = []
    stop_command: _Command = ""
    new_command: _Command = ""
    new_screen: list[str] = []


class Harness(msgspec.Struct, frozen=True, kw_only=True):
    """A compiled description of a harness. All durations are in seconds."""

    name: str
    about: str
    programs: frozenset[str]
    """Executable names by which a running instance is recognised."""
    stream: str
    """The line protocol that the program uses as a long-running process (see `transports.stream`)."""
    bracketed_paste: bool
    """If False, the program gets `Text.notice`, because a paste would arrive as separate lines."""
    composer: re.Pattern[str]
    """Matches the input box; the last match on the screen is used. The group `draft` captures unsubmitted text."""
    composer_is_last_line: bool
    """If True, only the last non-empty line can be the composer, and only while the cursor is past column 0."""
    composer_edge: re.Pattern[str] | None
    """Matches the composer's border up to its right edge. A sidebar beyond that column is ignored."""
    draft_ornament: str
    """Border characters to strip from the `draft` group."""
    placeholder: re.Pattern[str] | None
    """Matches the hints that the program shows in an empty composer."""
    pasted: re.Pattern[str] | None
    """Matches the label that the program shows in the composer in place of pasted text."""
    busy: re.Pattern[str] | None
    dialog: re.Pattern[str] | None
    busy_title: re.Pattern[str] | None
    idle_title: re.Pattern[str] | None
    """Matches titles that indicate the program is not working. A dialog may still be open."""
    dialog_title: re.Pattern[str] | None
    tail: int
    """Number of lines at the bottom of the screen that are searched for `busy` and `dialog`."""
    enter: EnterForm
    """The form of Enter to try first. The other form is then tried once."""
    output_is_evidence: bool
    """Whether any new line of text after Enter counts as the start of a turn, for programs with no busy indicator."""
    max_bytes: int
    """Maximum size of a paste. For a longer message, the one-line notice is typed instead."""
    settle_s: float
    """Delay between the paste appearing and Enter, as some programs treat an immediate Enter as part of the paste."""
    echo_s: float
    """How long to wait for the paste to appear in the composer."""
    turn_s: float
    """How long to wait for a turn to start after Enter."""
    paste_alters: re.Pattern[str] | None = None
    """Matches text that the program changes in a paste, or takes for a file. Such a message gets a notice instead."""
    interrupt_key: str = ""
    """The key that ends a turn: `Escape`, or a control key such as `C-c`. Empty if the program has none."""
    double_escape: bool = False
    """Whether two presses of Escape end a turn if they arrive together, in the CSI u encoding."""
    interrupt_confirm: re.Pattern[str] | None = None
    """Matches the program's request to press `interrupt_key` again."""
    draft_hides_busy: bool = False
    """Whether the program can be working without a busy indicator while the composer holds a draft."""
    clear_key: str = ""
    """The key that deletes a line of the composer, for a program that puts an interrupted prompt back there."""
    command_running: re.Pattern[str] | None = None
    """Matches the screen while a shell command is running that would survive an interrupt."""
    stop_command: str = ""
    """The program's own command that ends such shell commands."""
    new_command: str = ""
    """The program's own command that starts a new conversation."""
    new_screen: re.Pattern[str] | None = None
    """Matches the screen of a conversation without a prompt, for a program that reports no session before one."""

    offer: re.Pattern[str] | None = None
    """Matches a dialog between turns that needs no decision, and that Escape declines."""
    first_run: re.Pattern[str] | None = None
    """Matches the whole of a question that comes before the first prompt, and that `approve` may answer."""
    first_run_yes: re.Pattern[str] | None = None
    """Matches that question while its approving answer is selected. Down selects the next answer."""
    loading: re.Pattern[str] | None = None
    """Matches a starting program that already shows its composer, but may yet ask such a question."""

    def alters(self, text: str) -> bool:
        """Return whether the program would change `text` if it were pasted."""
        return self.paste_alters is not None and self.paste_alters.search(text) is not None


class Reading(msgspec.Struct, frozen=True):
    """The agent state and draft parsed from a pane. `draft` is None if no composer is visible."""

    title: AgentState
    """The state according to the pane title, or `unknown` if the title does not indicate one."""
    screen: AgentState
    """The state according to the screen contents."""
    draft: str | None

    @property
    def state(self) -> AgentState:
        """The combined state: blocked or working if either source shows that, and otherwise the screen's state."""
        for state in (AgentState.BLOCKED, AgentState.WORKING):
            if state in (self.title, self.screen):
                return state
        return self.screen


def harness_names() -> tuple[str, ...]:
    """Return the names of all built-in and user-defined harnesses."""
    folders = (resources.files("fleettrio.transports") / "harness", _user_folder())
    files = [file.name for folder in folders if folder.is_dir() for file in folder.iterdir()]
    names = {name.removesuffix(".toml") for name in files if name.endswith(".toml")}
    return tuple(sorted(name for name in names if _NAME.fullmatch(name)))


def _user_folder() -> Path:
    return resolve_paths(os.environ).harness_dir


def load_harness(name: str) -> Harness:
    """Load the harness `name`, or the fallback for unknown programs if `name` is empty.

    A user's file overrides the built-in one. Raises `ConfigError` if the file is missing or invalid.
    """
    name = name or FALLBACK
    if name not in harness_names():
        raise ConfigError([f"unknown harness {name!r}"], hint=f"available harnesses: {', '.join(harness_names())}")
    user_file = _user_folder() / f"{name}.toml"
    if not user_file.exists():
        return _load_shipped(name)
    try:
        info = user_file.stat()
        return _load_user_file(user_file, (info.st_mtime_ns, info.st_size))
    except OSError as error:
        raise ConfigError([f"harness {name}: cannot read {user_file}: {error.strerror}"]) from error


@functools.cache
def _load_shipped(name: str) -> Harness:
    file = resources.files("fleettrio.transports") / "harness" / f"{name}.toml"
    return parse_harness(name, file.read_bytes())


@functools.lru_cache(maxsize=64)
def _load_user_file(file: Path, as_of: tuple[int, int]) -> Harness:  # noqa: ARG001 - part of the cache key
    """Parse a user's harness file, cached until it changes. Raises `OSError`, or `ConfigError` naming the file."""
    try:
        return parse_harness(file.stem, file.read_bytes())
    except ConfigError as error:
        raise ConfigError(error.problems, hint=f"fix {file}, then attach the agent again") from error


def harness_of(words: Iterable[str]) -> str:
    """Return the harness that matches one of the program names in `words`, or "". Invalid files are skipped."""
    known: dict[str, str] = {}
    for name in harness_names():
        with contextlib.suppress(ConfigError):
            known |= dict.fromkeys(load_harness(name).programs, name)
    return next((known[name] for word in words for name in (word, unwrapped(word)) if name in known), "")


def parse_harness(name: str, data: bytes) -> Harness:
    """Parse a harness description from TOML. Raises `ConfigError` naming the invalid key and the problem."""
    try:
        table = parse_toml(decode_text(data))
    except UnreadableText as error:
        raise ConfigError([f"harness {name}: {error}"]) from error
    problems = [f"{key}: missing" for key in ("about", "composer") if key not in table]
    file = decode_section(_File, "", table, problems)
    if problems:
        raise ConfigError([f"harness {name}: {problem}" for problem in problems])
    composer = _compile(name, "composer", [file.composer])
    if composer is None or "draft" not in composer.groupindex:
        raise ConfigError([f"harness {name}: the composer pattern must contain a group (?P<draft>…)"])
    return Harness(
        name=name,
        about=file.about,
        programs=frozenset(file.programs),
        stream=file.stream,
        bracketed_paste=file.bracketed_paste,
        composer=composer,
        composer_is_last_line=file.composer_is_last_line,
        composer_edge=_compile(name, "composer_edge", file.composer_edge),
        draft_ornament=file.draft_ornament,
        placeholder=_compile(name, "placeholder", file.placeholder),
        pasted=_compile(name, "pasted", file.pasted),
        busy=_compile(name, "busy", file.busy),
        first_run=_compile(name, "first_run", file.first_run),
        first_run_yes=_compile(name, "first_run_yes", file.first_run_yes),
        loading=_compile(name, "loading", file.loading),
        dialog=_compile(name, "dialog", [*file.dialog, *file.first_run]),
        busy_title=_compile(name, "busy_title", [file.busy_title] if file.busy_title else []),
        idle_title=_compile(name, "idle_title", [file.idle_title] if file.idle_title else []),
        dialog_title=_compile(name, "dialog_title", [file.dialog_title] if file.dialog_title else []),
        tail=file.tail,
        enter=file.enter,
        output_is_evidence=file.output_is_evidence,
        max_bytes=file.max_bytes,
        settle_s=file.settle_s,
        echo_s=file.echo_s,
        turn_s=file.turn_s,
        paste_alters=_compile(name, "paste_alters", [*file.paste_alters, *mentions_in_paste(name, *file.programs)]),
        interrupt_key=file.interrupt_key,
        double_escape=file.double_escape,
        interrupt_confirm=_compile(name, "interrupt_confirm", file.interrupt_confirm),
        draft_hides_busy=file.draft_hides_busy,
        clear_key=file.clear_key,
        command_running=_compile(name, "command_running", file.command_running),
        stop_command=file.stop_command,
        new_command=file.new_command,
        offer=_compile(name, "offer", file.offer),
        new_screen=_compile(name, "new_screen", file.new_screen),
    )


def read_screen(harness: Harness, screen: Screen) -> Reading:
    """Determine the agent's state and draft from its screen and pane title."""
    draft = _draft(harness, screen)
    tail = "\n".join(_trim_blank_lines(screen.lines)[-harness.tail :])
    default = AgentState.UNKNOWN if draft is None else AgentState.IDLE
    return Reading(
        _classify(screen.facts.title, harness.dialog_title, harness.busy_title, _default_title_state(harness, screen)),
        _classify(tail, harness.dialog, harness.busy, default),
        draft,
    )


def not_ready(state: AgentState, draft: str | None, when: str) -> NotReady | None:
    """Return why a message for `when` must not be typed given this state and draft, or None if it may be."""
    if state is AgentState.BLOCKED:
        return NotReady(state, "the agent is waiting at a dialog or permission prompt")
    if state is AgentState.WORKING and when != "now":
        return NotReady(state, "the agent is working")
    if draft is None:
        return NotReady(state, "the agent's input box is not visible", no_composer=state is not AgentState.WORKING)
    return NotReady(state, "the agent's input box contains a draft") if draft else None


def _classify(
    text: str, dialog: re.Pattern[str] | None, busy: re.Pattern[str] | None, otherwise: AgentState
) -> AgentState:
    if _matches(dialog, text):
        return AgentState.BLOCKED
    return AgentState.WORKING if _matches(busy, text) else otherwise


def _default_title_state(harness: Harness, screen: Screen) -> AgentState:
    return AgentState.IDLE if _matches(harness.idle_title, screen.facts.title) else AgentState.UNKNOWN


def _draft(harness: Harness, screen: Screen) -> str | None:
    lines = _trim_blank_lines(screen.lines)
    if harness.composer_is_last_line:
        lines = lines[-1:] if screen.facts.cursor_x else ()
    text = "\n".join(_within_edge(harness.composer_edge, lines))
    matches = collections.deque(harness.composer.finditer(text), maxlen=1)
    if not matches:
        return None
    last = matches[0]
    draft = (last["draft"] or "").strip(harness.draft_ornament + " \t\n\xa0")
    if _BORDER_ONLY.fullmatch(draft):
        return ""
    if harness.placeholder is not None and harness.placeholder.fullmatch(draft):
        return ""
    return draft


def _within_edge(edge: re.Pattern[str] | None, lines: tuple[str, ...]) -> tuple[str, ...]:
    """Cut the lines at the column where the last border ends."""
    if edge is None:
        return lines
    for candidate in reversed(lines):
        if border := edge.search(candidate):
            return tuple(line[: border.end()].rstrip() for line in lines)
    return lines


def _trim_blank_lines(lines: tuple[str, ...]) -> tuple[str, ...]:
    """Drop the blank lines at the bottom of the screen."""
    end = len(lines)
    while end and not lines[end - 1].strip():
        end -= 1
    return lines[:end]


def _matches(pattern: re.Pattern[str] | None, text: str) -> bool:
    return pattern is not None and pattern.search(text) is not None


def _compile(name: str, key: str, patterns: list[str]) -> re.Pattern[str] | None:
    """Compile alternative patterns into one, in which `^` and `$` match at line boundaries."""
    if not patterns:
        return None
    try:
        for pattern in patterns:
            re.compile(pattern, re.MULTILINE)
        return re.compile("|".join(f"(?:{pattern})" for pattern in patterns), re.MULTILINE)
    except re.error as error:
        raise ConfigError([f"harness {name}: {key} is not a valid regular expression: {error}"]) from error
