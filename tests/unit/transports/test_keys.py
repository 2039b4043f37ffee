"""Interrupting with keys, against screens that were recorded from the real programs."""

from pathlib import Path

import pytest

from fleettrio.panes.terminal import DOUBLE_ESCAPE
from fleettrio.transports.base import AgentState
from fleettrio.transports.harness import load_harness
from fleettrio.transports.keys import KeyInterrupter, View
from fleettrio.transports.steering import SteeringError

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
