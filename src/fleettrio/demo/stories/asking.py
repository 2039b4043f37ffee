"""The story about questions, which reach a listening recipient immediately or fail."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

from fleettrio.demo.lead import Lead
from fleettrio.demo.stage import LEAD, WORKER
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, expect_equal, expect_failure, report_reply

_QUESTION = "which port does the broker use?"
_ANSWER = "5672, the default"


def asked(lead: Lead) -> None:
    """Question: the worker asks the lead in the middle of a task, and continues with the answer"""
    stage = lead.stage
    attempt = stage.beta.cli("ask", LEAD, "is anybody there?", "--json")
    expect_failure(attempt, "no-waiter")
    stage.narrator.passed(f"while {LEAD} was not listening, a question failed immediately ({attempt.seconds:.1f} s)")
    with ThreadPoolExecutor(max_workers=1) as pool:
        body = f"Check the broker connection.\nAsk {LEAD}: {_QUESTION}\n".encode()
        waiting = pool.submit(lead.delegate, "the task", body, TURN_TIMEOUT_S)
        question = stage.narrator.until(f"{WORKER} to ask", lambda: _open_question(lead), SYNC_TIMEOUT_S)
        stage.narrator.say(
            f"{LEAD}, waiting for a reply, was asked {stage.narrator.id(question['short'])}: {_QUESTION}"
        )
        lead.call("answer", question["short"], _ANSWER)
        sent, reply = waiting.result()
    number = lead.check(sent, reply)
    logged = stage.worker.find("asked", sent.short)
    expect_equal(f"answer received by {WORKER}", logged and logged["answer"], _ANSWER)
    expect_equal("turns for this task", [turn["id"] for turn in stage.worker.events("turn")].count(sent.short), 1)
    stage.narrator.passed(f"the worker's `fleettrio ask` returned the answer: {_ANSWER}")
    report_reply(lead, sent, number)


def _open_question(lead: Lead) -> dict[str, Any] | None:
    """Return the first question in the lead's inbox, if there is one."""
    rows: list[dict[str, Any]] = lead.call("inbox", "--json").json()["messages"]
    return next((row for row in rows if row["kind"] == "ASK"), None)
