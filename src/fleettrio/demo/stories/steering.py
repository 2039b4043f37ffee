"""The story of an operator who watches an agent on another host and interrupts it."""

import shlex
from functools import partial

from fleettrio.demo.lead import FETCH_TIMEOUT_S, Lead
from fleettrio.demo.stories.common import SYNC_TIMEOUT_S, TURN_TIMEOUT_S, agent, expect_equal
from fleettrio.testing.hosts import COMMAND

_BUILDER = "builder@beta"
_BUILD = """grep -q forever && echo 'retrying the build' && sleep 600; exec "$@" reply "$FLEETTRIO_MSG_ID" built"""
"""The agent's script. Its arguments are the `fleettrio` command."""


def steered(lead: Lead) -> None:
    """Steering: alpha's operator sees that an agent on beta is stuck, and interrupts that task"""
    alpha, beta, narrator = lead.stage.alpha, lead.stage.beta, lead.stage.narrator
    beta.call("attach", "--name", "builder", "--command", shlex.join(["/bin/sh", "-c", _BUILD, "sh", *COMMAND]))
    narrator.until("builder to join", partial(agent, alpha, _BUILDER), SYNC_TIMEOUT_S)
    stuck, queued = (lead.send("build", text, _BUILDER) for text in (b"Retry forever.", b"Build the docs."))

    def is_stuck() -> bool:
        peeked = alpha.call("peek", _BUILDER, "--json").json()
        return bool(peeked["queued"]) and "retrying" in peeked["output"]

    narrator.until("builder to get stuck", is_stuck, TURN_TIMEOUT_S)
    for command in ("peek", "interrupt"):
        narrator.say(f"fleettrio {command} {_BUILDER}")
        for line in alpha.call(command, _BUILDER).out.decode().splitlines():
            narrator.say(f"  {line}")

    def warning() -> str | None:
        taken = lead.call("inbox", "--take", "--wait", f"{FETCH_TIMEOUT_S:g}", "--json").json()["messages"]
        return next((each["text"] for each in taken if stuck.short in each["text"]), None)

    narrator.passed(f"its sender was notified: {narrator.until('the warning', warning, TURN_TIMEOUT_S)}")
    done = lead.call("wait", queued.short, "--timeout", f"{TURN_TIMEOUT_S:g}").json()
    expect_equal("reply", done["replies"][0]["text"], "built")
    narrator.passed(f"the queued task {narrator.id(queued.short)} ran next and was answered")
    beta.call("detach", "builder", "--forget")
