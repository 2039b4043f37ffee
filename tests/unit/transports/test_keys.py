"""Interrupting with keys, against screens that were recorded from the real programs."""

import itertools
from pathlib import Path

import pytest
import trio

from fleettrio.panes.terminal import DOUBLE_ESCAPE
from fleettrio.transports.base import AgentState
from fleettrio.transports.harness import load_harness
from fleettrio.transports.keys import KeyInterrupter, View
from fleettrio.transports.steering import INTERRUPT_S, SteeringError

SCREENS = Path(__file__).parent / "screens"


class SlowCopilot:
    """Shows the end of the interrupted message in its boxed composer, and is too slow to show that it was cleared."""

    def __init__(self):
        self.keys = []

    async def view(self):
        if len(self.keys) > 1:
            return View(AgentState.IDLE, "line 99\n┃ [fleettrio 0123abcd] end of 4567cdef", "")
        screen = SCREENS / "copilot" / f"1.0.102-{'confirm' if self.keys else 'working'}.txt"
        return View(AgentState.WORKING, "", screen.read_text())

    async def send_key(self, key):
        self.keys.append(key)
        return True


async def test_ctrl_c_is_pressed_only_once_because_a_second_press_exits(autojump_clock):
    keyboard = SlowCopilot()
    await KeyInterrupter(keyboard, load_harness("copilot"), lambda: True).run()
    assert keyboard.keys == ["Escape", "Escape", "C-c"]


class StarvedCopilot(SlowCopilot):
    """Its request for a second Escape expires before it is drawn."""

    draft = ""

    async def view(self):
        return View(AgentState.IDLE if DOUBLE_ESCAPE in self.keys else AgentState.WORKING, self.draft, "")


async def test_both_presses_are_sent_at_once_if_separate_ones_fail(autojump_clock):
    keyboard = StarvedCopilot()
    await KeyInterrupter(keyboard, load_harness("copilot"), lambda: True).run()
    assert keyboard.keys == ["Escape", DOUBLE_ESCAPE]


async def test_a_draft_is_not_exposed_to_a_double_press(autojump_clock):
    keyboard = StarvedCopilot()
    keyboard.draft = "unsent"
    with pytest.raises(SteeringError):
        await KeyInterrupter(keyboard, load_harness("copilot"), lambda: True).run()
    assert set(keyboard.keys) == {"Escape"}


class RetryingOpencode:
    """Hides its request for a second Escape. Five seconds after each press, it forgets every press."""

    text = "  ╹▀▀▀▀\n   ⬝You■exceeded your current quota\n    details. [retrying in 2h 59m attempt #1]"

    def __init__(self, lag_s):
        self.lag_s, self.is_retrying, self.presses, self.pending_at = lag_s, True, [], None

    async def view(self):
        await trio.sleep(self.lag_s)
        return View(AgentState.WORKING, "", self.text) if self.is_retrying else View(AgentState.IDLE, "", "")

    async def send_key(self, _key):
        now, first = trio.current_time(), self.pending_at
        self.is_retrying = first is None or any(first < at + 5 <= now for at in self.presses)
        self.pending_at = now if self.is_retrying else None
        self.presses.append(now)
        return True


async def test_presses_of_an_earlier_interrupt_do_not_defeat_the_next(autojump_clock):
    for lag_ms, pause_ms in itertools.product(range(0, 200, 20), range(0, 5_000, 100)):
        keyboard = RetryingOpencode(lag_ms / 1_000)
        for _ in range(2):
            keyboard.is_retrying = True
            with trio.fail_after(INTERRUPT_S):
                await KeyInterrupter(keyboard, load_harness("opencode"), lambda: keyboard.is_retrying).run()  # noqa: B023
            assert not keyboard.is_retrying
            await trio.sleep(pause_ms / 1_000)


class UnknownDialog:
    def __init__(self):
        self.keys = []

    async def view(self):
        return View(AgentState.IDLE, "", "") if self.keys else View(AgentState.UNKNOWN, None, "Make it the default?")

    async def send_key(self, key):
        self.keys.append(key)
        return True


async def test_unrecognised_screen_gets_the_key_only_if_the_agent_is_blocked(autojump_clock):
    keyboard, harness = UnknownDialog(), load_harness("claude")
    with pytest.raises(SteeringError):
        await KeyInterrupter(keyboard, harness, lambda: True).run()
    assert keyboard.keys == []
    await KeyInterrupter(keyboard, harness, lambda: True, is_blocked=True).run()
    assert keyboard.keys == ["Escape"]
