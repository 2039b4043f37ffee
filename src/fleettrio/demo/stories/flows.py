"""Stories about coordination across hosts: broadcasts, claims and traces."""

from typing import Any

from fleettrio.demo.lead import Lead, StoryFailed
from fleettrio.demo.stage import CODER, LEAD, WORKER
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, expect_equal, report_reply
from fleettrio.errors import FAILED
from fleettrio.states import event_word, state_word


def broadcast(lead: Lead) -> None:
    """Broadcast: one message reaches every agent, and the sender sees each outcome"""
    stage = lead.stage
    summary, tasks = lead.broadcast("broadcast", b"Who is there? Count me.\n", (WORKER, CODER), TURN_TIMEOUT_S)
    expect_equal("recipients", sorted(task.to for task in tasks), sorted([WORKER, CODER]))
    stage.narrator.passed(f"{stage.narrator.id(tasks[0].short)} from {LEAD} to all agents: {summary}")
    for task in tasks:
        report_reply(lead, task, lead.check(task, lead.reply_to(task)))


def claimed(lead: Lead) -> None:
    """Claims: two hosts compete for the same piece of work, and only one holds it at a time"""
    stage = lead.stage
    lead.call("claim", "beta:issue-149")
    stage.narrator.say(f"{LEAD} claimed beta:issue-149; the prefix names the host that grants the claim")
    second = stage.beta.cli("claim", "beta:issue-149")
    if second.code != FAILED or LEAD not in second.err:
        raise StoryFailed(f"expected the second claim to be refused, got exit code {second.code}: {second.err}")
    stage.narrator.passed(f"the operator on beta was refused: {second.err.splitlines()[0].removeprefix('error: ')}")
    lead.call("release", "beta:issue-149")
    again = stage.beta.call("claim", "beta:issue-149", "--json").json()
    expect_equal("fencing token", again["fence"], 2)
    stage.narrator.passed("after the lead released the claim, the operator acquired it with a higher fencing token")
    stage.beta.call("release", "beta:issue-149")


def traced(lead: Lead) -> None:
    """Trace: beta lists the events of a message on both hosts, in causal order"""
    stage = lead.stage
    task, reply = lead.delegate("traced task", b"Follow me, please.\n", TURN_TIMEOUT_S)
    number = lead.check(task, reply)
    lines = stage.narrator.until("the complete trace", lambda: _complete_trace(lead, task.trace_id), SYNC_TIMEOUT_S)
    task_lines = [line for line in lines if line["msg_id"] == task.msg_id]
    steps = [(line["host"], line["what"]) for line in task_lines]
    expected = [("alpha", "accepted"), ("beta", "waiting"), ("beta", "injected")]
    expect_equal("order of events", [step for step in steps if step in expected], expected)
    for line in task_lines:
        reason = state_word(line["reason"]) if line["what"] == "told" else line["reason"]
        stage.narrator.say(f"{line['host']:5}  {event_word(line['what'], line['reason'])}  {reason}".rstrip())
    hosts = " and ".join(sorted({line["host"] for line in lines}))
    stage.narrator.passed(f"the trace of the task and its reply has {len(lines)} events from {hosts}, in order")
    report_reply(lead, task, number)


def _complete_trace(lead: Lead, trace_id: str) -> list[dict[str, Any]] | None:
    """Return the trace that beta collects from both hosts, or None until it shows that the reply was fetched."""
    trace = lead.stage.beta.call("trace", trace_id, "--json").json()
    expect_equal("unresponsive hosts", trace["silent"], [])
    lines: list[dict[str, Any]] = trace["journal"]
    return lines if any(line["host"] == "alpha" and line["what"] == "drained" for line in lines) else None
