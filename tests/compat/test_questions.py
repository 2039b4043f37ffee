"""A sender on a released host gets a client's question once it listens, and can answer it."""

import json

import pytest

from fleettrio.testing.agents.room import TmuxRoom
from fleettrio.testing.waiting import wait_until
from tests.compat.releases import ReleasedFleet, restart_with
from tests.support.e2e.calls import attach, call, inbox, send, take
from tests.support.e2e.hooked_agent import HookedAgent

QUESTION = {"tool_name": "AskUserQuestion", "tool_input": {"questions": [{"question": "Which port?"}]}}


@pytest.mark.slow
def test_released_sender_answers_a_question_of_the_client(broker, released, current):
    with (
        TmuxRoom() as room,
        ReleasedFleet(broker, "alpha", "beta", env={**room.env, "PYTHONPATH": str(released)}) as fleet,
    ):
        alpha, beta = fleet["alpha"], fleet["beta"]
        restart_with(alpha, current)
        fleet.wait_heard()
        worker = HookedAgent.start(room, alpha, "worker", "--hold", "--more", json.dumps(QUESTION))
        lead = attach(beta, "lead", seen_from=alpha)
        send(beta, "worker@alpha", token=lead)
        worker.wait_turns(1)
        worker.open_dialog()
        wait_until("an ask has failed", lambda: inbox(beta, lead, all=True))
        (question,) = take(beta, lead)
        call(beta, "answer", lead, id=question.msg_id, body=b"4711")
        (hook,) = wait_until("the hook exits", lambda: worker.hooks("PermissionRequest"))
        assert "4711" in hook["out"]
