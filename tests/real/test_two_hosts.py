"""The main job: Claude Code on one host has a diff reviewed by Codex on another, through RabbitMQ."""

import difflib

import pytest

from fleettrio.testing.waiting import wait_until
from fleettrio.transports.text.frame import unframe
from tests.real.clients import Client, fleet, word
from tests.real.model import Model

FUNCTION = """\
export async function load{n}(id: string, tools: Array<Tool>): {result} {{
\tif (id.length < user_limit && !tools.length) throw new Error(`no user ${{id}}`)
\treturn api.get<User>("/users/" + id)
}}

"""


def source(result):
    return "".join(FUNCTION.format(n=n, result=result) for n in range(72)).splitlines(keepends=True)


@pytest.mark.clients("claude", "codex")
def test_claude_code_delegates_a_diff_to_codex(broker):
    diff = "".join(difflib.unified_diff(source("any"), source("Promise<User>"), "a/users.ts", "b/users.ts"))
    assert len(diff) >= 20_000
    verdict = word()
    task = f"{diff}REPLY {verdict}"
    with (
        fleet(broker, "desk", "laptop") as hosts,
        Model() as lead_model,
        Model() as reviewer_model,
        Client("claude", hosts["desk"], lead_model, "lead").running("launch") as lead,
        Client("codex", hosts["laptop"], reviewer_model, "reviewer").running("launch") as reviewer,
    ):
        wait_until("desk knows the reviewer", lambda: hosts["desk"].agent("reviewer@laptop"))
        request = lead.send(lead.call("fleet_send", to="reviewer@laptop", text=task, wait="answer"))
        assert request.result() == (0, [("done", True)])
        for client in (reviewer, lead):
            client.assert_answers()  # a further turn would bring anything that was still queued

        (received,) = reviewer_model.saw("Promise<User>")
        assert unframe(received) == task
        assert len(lead_model.saw(verdict)) == 1
        hosts["desk"].stop()
        replies = hosts["desk"].rows("SELECT state FROM ledger WHERE kind = 'REPLY' AND from_host = 'laptop'")
        assert replies == [{"state": "drained"}], "one reply, acknowledged, so it cannot be delivered again"


@pytest.mark.clients("claude", "codex")
def test_claude_code_makes_ten_calls_to_codex_in_one_turn(broker):
    with (
        fleet(broker, "desk", "laptop") as hosts,
        Model() as lead_model,
        Model() as worker_model,
        Client("claude", hosts["desk"], lead_model, "lead").running("launch") as lead,
        Client("codex", hosts["laptop"], worker_model, "worker").running("launch"),
    ):
        wait_until("desk knows the worker", lambda: hosts["desk"].agent("worker@laptop"))
        last = word()
        script = f"SAY {last}"
        for _ in range(10):  # each reply is the script for the lead's next step
            result = word()
            worker_model.replies[result] = script
            script = lead.call("fleet_send", to="worker@laptop", text=f"SAY {result}", wait="answer")
        assert lead.send(script).result() == (0, [(last, True)])
        assert [len(worker_model.saw(f"SAY {result}")) for result in worker_model.replies] == [1] * 10
