"""The status of sent messages in a tool result."""

import types

import pytest

from fleettrio.daemon.mcp.formatting import budget_for, sent_entries, size_of
from fleettrio.transports.text.frame import unframe
from fleettrio.transports.tools import Interface
from tests.support.cli.canned import view

CALL = types.SimpleNamespace(interface=Interface(tools=True))


@pytest.mark.parametrize(
    ("reason", "state"), [("", "queued"), ("not-ready", "queued"), ("paused", "held"), ("loop", "held")]
)
def test_only_what_needs_an_operator_is_held(reason, state):
    assert sent_entries(CALL, [view(state="held", reason=reason)])[0]["state"] == state


@pytest.mark.parametrize(("count", "start"), [(1, "first"), (10, "[…]"), (100, "")])
def test_progress_gets_a_share_of_the_result_and_keeps_its_end(count, start):
    entries = sent_entries(CALL, [view(progress="first\n" + "step\n" * 800 + "last")] * count)
    lines = unframe(entries[0]["progress"]).split("\n")
    assert (lines[0], lines[-1]) == (start, start and "last")
    assert size_of(CALL, [entry["progress"] for entry in entries]) < budget_for(CALL) // 3


def test_an_answered_task_has_no_progress():
    assert "progress" not in sent_entries(CALL, [view(progress="begun", answered_by="f" * 32)])[0]
