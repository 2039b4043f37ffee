"""The story about dead letters: messages that the broker could not deliver."""

from typing import Any

from fleettrio.demo.lead import Lead, StoryFailed
from fleettrio.demo.stage import LEAD
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, agent, expect_equal, gid_of

_CLERK = "clerk@beta"


def dead_letter(lead: Lead) -> None:
    """Dead letter: a message expires in the broker, the sender is notified, and the operator discards it"""
    stage = lead.stage
    stage.beta.call("attach", "--name", "clerk", "--takes", "pull")
    stage.narrator.until(f"alpha to see {_CLERK}", lambda: _has_inbox(lead), SYNC_TIMEOUT_S)
    stage.expire_messages(gid_of(stage.alpha, _CLERK))
    stage.beta.stop()
    stage.narrator.say(f"stopped beta and set a broker policy that quickly expires messages for {_CLERK}")
    task = lead.send("unfetched task", b"Please send today's minutes.\n", _CLERK)
    stage.narrator.say(f"{LEAD} sent {stage.narrator.id(task.short)}")
    view = stage.narrator.until(f"{LEAD} to be notified", lambda: _outcome(lead, task.msg_id), TURN_TIMEOUT_S)
    expect_equal("state and reason without beta", (view["state"], view["reason"]), ("unknown", "expired"))
    stage.narrator.passed(f"{LEAD} was notified: {view['sentence']}")
    stage.beta.start()
    stage.narrator.until("beta to confirm it", lambda: lead.show(task.msg_id)["state"] == "expired", TURN_TIMEOUT_S)
    stage.narrator.passed("beta came back and confirmed that it had never received the message, which is now expired")
    letter = stage.narrator.until("the dead letter", lambda: _find_dead_letter(lead, task.msg_id), SYNC_TIMEOUT_S)
    journal = stage.alpha.call("trace", task.trace_id, "--local", "--json").json()["journal"]
    expect_equal("dead-letter reports", [line["what"] for line in journal].count("dead-letter"), 1)
    stage.narrator.passed(
        f"`fleettrio dlq list` on alpha shows {letter['short']} ({letter['reason']}), which was reported once"
    )
    stage.alpha.call("dlq", "drop", letter["short"])
    if _find_dead_letter(lead, task.msg_id):
        raise StoryFailed("the dead letter is still listed after `fleettrio dlq drop`")
    stage.narrator.passed("the operator discarded it with `fleettrio dlq drop`")


def _has_inbox(lead: Lead) -> bool:
    """Return whether the clerk's queue exists on the broker and alpha knows the clerk."""
    clerk = agent(lead.stage.beta, _CLERK)
    return clerk is not None and clerk["inbox"] == "open" and agent(lead.stage.alpha, _CLERK) is not None


def _outcome(lead: Lead, msg_id: str) -> dict[str, Any] | None:
    view = lead.show(msg_id)
    return view if view["state"] not in ("waiting", "accepted", "written", "confirmed") else None


def _find_dead_letter(lead: Lead, msg_id: str) -> dict[str, Any] | None:
    letters: list[dict[str, Any]] = lead.stage.alpha.call("dlq", "list", "--json").json()["letters"]
    return next((letter for letter in letters if letter["msg_id"] == msg_id), None)
