"""Delivery to tmux panes in unexpected states gives the right outcome and has no side effects.

Invariants for every case, whatever its outcome:

1. At most one paste is written, and it is complete. An unconfirmed delivery is not repeated.
2. The user's draft and paste buffers are unchanged, and the tmux server survives.
3. No dialog is answered.

`make panes` runs each case twenty times. The default is once.
"""

import dataclasses
import os
import re
import shutil
from collections.abc import Awaitable, Callable

import msgspec
import pytest
import trio

from fleettrio.panes.foreground import MAX_CANONICAL_LINE
from fleettrio.testing.agents.composer import NAMED_ENTER, PASTE_BEGIN
from fleettrio.testing.agents.room import StandIn, TmuxRoom, until
from fleettrio.testing.transport_case import framed as frame_task
from fleettrio.transports.base import AgentState, Delivery, DeliveryOutcome, NotReady, Reserved, Text
from fleettrio.transports.harness import load_harness
from fleettrio.transports.nonces import PromptConfirmations
from fleettrio.transports.terminal import ENTER_NOT_PRESSED
from fleettrio.transports.tmux import TmuxTransport

ROUNDS = int(os.environ.get("FLEETTRIO_PANE_ROUNDS", "1"))
USER_BUFFER = "copied by the user; $(not ours)"
DRAFT = "half a thought"
SUBMITTED, UNCONFIRMED, NOTHING = (
    DeliveryOutcome.SUBMITTED,
    DeliveryOutcome.UNCONFIRMED,
    DeliveryOutcome.NOTHING_WRITTEN,
)

Action = Callable[[TmuxRoom, StandIn], Awaitable[None]]


async def no_action(room: TmuxRoom, agent: StandIn) -> None:
    pass


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    outcome: DeliveryOutcome | AgentState
    """The delivery outcome, or the agent state if `reserve` is expected to refuse."""
    gets: str = ""
    """The text that the agent's single turn should contain: `framed`, `notice`, or empty for no turn."""
    why: str = ""
    """A keyword that the reason must contain."""
    options: tuple[str, ...] = ()
    program: str = "composer"
    harness: str = "script"
    before: Action = no_action
    """Runs before the reservation."""
    between: Action = no_action
    """Runs between the reservation and the delivery."""
    settings: tuple[tuple[str, object], ...] = ()
    """Harness overrides, mostly shorter timeouts."""
    keys: tuple[tuple[str, str], ...] = ()
    """The bytes, in hexadecimal, that a newer tmux sends for each form of Enter."""
    ignored: int = 0
    """Number of Enter presses that the agent should ignore."""
    notice: str = ""


async def open_dialog(room: TmuxRoom, agent: StandIn) -> None:
    agent.open_dialog()
    await until("the dialog is visible", lambda: "1. Yes" in room.screen(agent.pane))


async def type_a_draft(room: TmuxRoom, agent: StandIn) -> None:
    room.tmux("send-keys", "-l", "-t", agent.pane, DRAFT)
    await until("the draft is visible", lambda: f"❯ {DRAFT}" in room.screen(agent.pane))


async def copy_mode(room: TmuxRoom, agent: StandIn) -> None:
    room.tmux("copy-mode", "-t", agent.pane)


async def die(room: TmuxRoom, agent: StandIn) -> None:
    room.tmux("send-keys", "-t", agent.pane, "C-d")
    await until("the pane is dead", lambda: room.fact(agent.pane, "pane_dead") == "1")


async def another_program(room: TmuxRoom, agent: StandIn) -> None:
    room.tmux("respawn-pane", "-k", "-t", agent.pane, "printf '❯ '; exec cat >/dev/null")
    await until("the other program's prompt", lambda: room.screen(agent.pane) == "❯")


PROMPT = re.compile("^> ?(?P<draft>.*)$", re.MULTILINE)
NAMED = NAMED_ENTER.hex(" ")
SHORT_TIMEOUT, LONG_TIMEOUT = (("turn_s", 0.4),), (("turn_s", 8.0),)
CASES = {
    "bracketed paste": Case(outcome=SUBMITTED, gets="framed"),
    "no bracketed paste": Case(outcome=SUBMITTED, gets="notice", options=("--no-paste",), harness="line"),
    "canonical mode": Case(outcome=SUBMITTED, gets="notice", program="lines", harness="line"),
    "canonical mode, harness expects bracketed paste": Case(
        outcome=SUBMITTED, gets="notice", program="lines", settings=(("composer", PROMPT),)
    ),
    "canonical mode, line too long": Case(
        outcome=NOTHING,
        why=str(MAX_CANONICAL_LINE),
        program="lines",
        harness="line",
        notice="read 9c41d2aa " + "x" * MAX_CANONICAL_LINE,
    ),
    "Enter swallowed under 50 ms": Case(outcome=SUBMITTED, gets="framed", options=("--swallow-under", "50")),
    "named Enter ignored": Case(
        outcome=SUBMITTED, gets="framed", keys=(("Enter", NAMED), ("C-m", "0d")), ignored=1, settings=LONG_TIMEOUT
    ),
    "control Enter ignored": Case(
        outcome=SUBMITTED,
        gets="framed",
        keys=(("Enter", "0d"), ("C-m", NAMED)),
        ignored=1,
        settings=(*LONG_TIMEOUT, ("enter", "C-m")),
    ),
    "no Enter submits": Case(
        outcome=UNCONFIRMED, why="C-m", options=("--swallow", "9"), ignored=2, settings=SHORT_TIMEOUT
    ),
    "dialog with a default": Case(outcome=AgentState.BLOCKED, why="dialog", before=open_dialog),
    "dialog that opens after the check": Case(outcome=NOTHING, why="dialog", between=open_dialog),
    "dialog that opens on the paste": Case(outcome=UNCONFIRMED, why="dialog", options=("--dialog-on-paste",)),
    "draft": Case(outcome=AgentState.IDLE, why="draft", options=("--draft", DRAFT)),
    "draft begun after the check": Case(outcome=NOTHING, why="draft", between=type_a_draft),
    "working": Case(outcome=AgentState.WORKING, why="working", options=("--mode", "working")),
    "copy mode": Case(outcome=AgentState.IDLE, why="copy mode", before=copy_mode),
    "copy mode after the check": Case(outcome=NOTHING, why="copy mode", between=copy_mode),
    "dead pane": Case(outcome=AgentState.GONE, why="exited", before=die),
    "dead after the check": Case(outcome=NOTHING, why="exited", between=die),
    "another program in the pane": Case(outcome=NOTHING, why="another program", between=another_program),
}


def framed(notice: str) -> Text:
    text = frame_task("直して: core/inbox.py; $(touch x)\n  второй ряд\twith a tab\nSELECT 1;")
    return msgspec.structs.replace(text, notice=notice) if notice else text


def make_transport(room: TmuxRoom, agent: StandIn, case: Case) -> TmuxTransport:
    harness = load_harness(case.harness)
    changed = msgspec.structs.replace(
        harness, **{"settle_s": 0.07, "echo_s": 60.0, "turn_s": 60.0, **dict(case.settings)}
    )
    return TmuxTransport(agent.target, changed, env=environment(room, case.keys))


def environment(room: TmuxRoom, keys: tuple[tuple[str, str], ...], first: str = "") -> dict[str, str]:
    """Wrap tmux so that it sends different bytes for the forms of Enter and runs `first` before each Enter."""
    if not keys:
        return room.env
    real = shutil.which("tmux")
    assert real is not None
    folder = room.folder / "bin"
    folder.mkdir(exist_ok=True)
    swaps = "\n".join(f'a=("${{a[@]/ {form}$q/ -H {code}$q}}")' for form, code in keys)
    begin = f'a=("$@") q="\'"\ncase "$*" in *"send-keys -t"*) {first or ":"} ;; esac'
    script = f'#!/bin/bash\n{begin}\n{swaps}\nexec {real} "${{a[@]}}"\n'
    (folder / "tmux").write_text(script)
    (folder / "tmux").chmod(0o700)
    return {**room.env, "PATH": f"{folder}:{os.environ['PATH']}"}


async def deliver(transport: TmuxTransport, text: Text, between: Callable[[], Awaitable[None]]) -> Delivery | NotReady:
    reserved = await transport.reserve("idle")
    if isinstance(reserved, NotReady):
        return reserved
    assert isinstance(reserved, Reserved)
    await between()
    return await transport.deliver(reserved, text)


async def check_untouched(room: TmuxRoom, agent: StandIn, case: Case) -> None:
    """Check the three invariants in the module docstring."""
    assert room.tmux("show-buffer") == USER_BUFFER
    assert room.tmux("list-buffers", "-F", "#{buffer_size}") == str(len(USER_BUFFER))
    assert agent.raw().count(PASTE_BEGIN) <= 1
    assert agent.events("allowed") == []
    if case.outcome not in (SUBMITTED, UNCONFIRMED):
        drafts = [event["text"] for event in agent.events("draft")]
        assert drafts[-1:] in ([], [DRAFT]), "only the user's own draft may be present"


@pytest.mark.release
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
async def test_delivery_has_the_expected_outcome_and_no_side_effects(room: TmuxRoom, case: Case) -> None:
    room.tmux("set-buffer", USER_BUFFER)
    for _ in range(ROUNDS):
        await run_case(room, case)


async def run_case(room: TmuxRoom, case: Case) -> None:
    agent = await room.start(*case.options, program=case.program)
    await case.before(room, agent)
    text = framed(case.notice)
    result = await deliver(make_transport(room, agent, case), text, lambda: case.between(room, agent))
    assert (result.state if isinstance(result, NotReady) else result.outcome) is case.outcome, result
    assert case.why in (result.why if isinstance(result, NotReady) else result.detail)
    if case.gets:
        await until("its turn", agent.turns)
    expected = {"framed": [text.framed], "notice": [text.notice], "": []}[case.gets]
    assert [turn.rstrip("\n") for turn in agent.turns()] == expected
    await until("each Enter was read", lambda: len(agent.events("ignored")) >= case.ignored)
    assert len(agent.events("ignored")) == case.ignored
    await check_untouched(room, agent, case)
    room.tmux("kill-pane", "-t", agent.pane)


@pytest.mark.release
async def test_dialog_opening_just_before_enter_is_not_answered(room: TmuxRoom) -> None:
    """The last snapshot still showed the text, so only tmux's atomic check can detect the dialog."""
    room.tmux("set-buffer", USER_BUFFER)
    for _ in range(ROUNDS):
        await open_dialog_before_enter(room)


async def open_dialog_before_enter(room: TmuxRoom) -> None:
    agent = await room.start()
    shown = f"{shutil.which('tmux')} -L {room.socket} capture-pane -p -t {agent.pane} | grep -q 'Allow it to go on'"
    dialog = f"kill -USR1 {agent.pid}; until {shown}; do sleep 0.01; done"
    transport = TmuxTransport(
        agent.target, load_harness("script"), env=environment(room, (("Enter", "0d"),), first=dialog)
    )
    result = await deliver(transport, framed(""), lambda: no_action(room, agent))
    assert isinstance(result, Delivery)
    assert result.outcome is UNCONFIRMED
    assert "dialog" in result.detail
    assert result.detail.endswith(ENTER_NOT_PRESSED)
    assert not agent.turns()
    assert not agent.events("ignored")
    await check_untouched(room, agent, Case(outcome=UNCONFIRMED))
    room.tmux("kill-pane", "-t", agent.pane)


@pytest.mark.release
@pytest.mark.parametrize(("options", "when"), [(("--mode", "working"), "now"), (("--swallow", "9"), "idle")])
async def test_prompt_hook_confirms_a_delivery_that_the_screen_cannot(
    room: TmuxRoom, options: tuple[str, ...], when: str
) -> None:
    """Covers a working agent, and one whose screen does not change."""
    agent, confirmations, text = await room.start(*options), PromptConfirmations(), framed("")
    harness = msgspec.structs.replace(load_harness("script"), turn_s=60.0)
    transport = TmuxTransport(agent.target, harness, env=room.env, echoes=confirmations)
    reserved = await transport.reserve(when)
    assert isinstance(reserved, Reserved)
    result: list[Delivery] = []

    async def run_delivery() -> None:
        result.append(await transport.deliver(reserved, text))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run_delivery)
        await until("Enter", lambda: agent.events("queued") or agent.events("ignored"))
        confirmations.confirm(text.framed)
    assert result == [Delivery(SUBMITTED)]
    assert agent.raw().count(b"\r") == 1
