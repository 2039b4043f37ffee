"""`doctor --probe HARNESS`: send a test message along the normal delivery path and report the outcome.

- `seen`: the agent's hook confirmed the message, or a turn was observed to start with it.
- `not-known`: the message was injected, but delivery was not confirmed.
- `not-delivered`: the message was not delivered in time. It is recalled, and the reason is reported.
"""

import os
import secrets
import time

import click
import msgspec

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import echo, print_json
from fleettrio.client.connection import Client
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FAILED, UNKNOWN
from fleettrio.integrations.harnesses import HARNESSES
from fleettrio.schema import AgentView, Cancel, Empty, MessageView, Send, SendResult, Show, Shown, Status, Wait, Waited
from fleettrio.states import via_label

_MAX_CALL_S = 20.0
_UNAVAILABLE = ("away", "stopping", "gone", "starting")


class ProbeResult(msgspec.Struct):
    """The output of `doctor --probe --json`. `outcome` is `seen`, `not-known`, `not-delivered` or `no-agent`."""

    harness: str
    outcome: str
    detail: str
    agent: str = ""
    id: str = ""
    via: str = ""
    seconds: float = 0.0


def probe(harness: str, *, limit_s: float, as_json: bool) -> int:
    """Probe a local agent that runs in `harness`. Return exit code 0 if seen, 5 if unconfirmed, otherwise 3.

    Raise `UsageError` if the harness is neither built in nor used by a local agent.
    """
    require_operator(resolve_paths(os.environ))
    with connect() as client:
        found = _probe(client, harness, limit_s)
    if as_json:
        print_json(found)
    else:
        echo(f"{harness}  {found.outcome.replace('-', ' ')}: {found.detail}")
    return {"seen": 0, "not-known": UNKNOWN}.get(found.outcome, FAILED)


def _probe(client: Client, harness: str, limit_s: float) -> ProbeResult:
    status: Status = client.call("status", Empty())
    local_agents = [agent for agent in status.fleet.agents if agent.host == client.welcome.host]
    known = sorted({*HARNESSES, *(agent.harness for agent in local_agents if agent.harness)})
    if harness not in known:
        raise click.UsageError(
            f"unknown harness {harness!r}; choose from {', '.join(known)}", click.get_current_context()
        )
    agent = _choose(local_agents, harness)
    if agent is None:
        hint = f"no {harness} agent is running on this host; start one with `fleettrio {harness}` and try again"
        return ProbeResult(harness, "no-agent", hint)
    mark = secrets.token_hex(4)
    body = f"This is a delivery test (mark {mark}). No action or reply is needed."
    started = time.monotonic()
    send = Send(to=[agent.address], body=body.encode(), wants_reply=False, expires_s=min(2 * limit_s + 60, 86_400))
    sent: SendResult = client.call("send", send)
    msg_id = sent.messages[0].msg_id
    message = _wait(client, msg_id, limit_s)
    seconds = round(time.monotonic() - started, 1)
    outcome, detail = _classify(message, agent)
    if outcome == "not-delivered":
        client.call("cancel", Cancel(msg_id))
    return ProbeResult(harness, outcome, detail, agent.name, message.short, message.via, seconds)


def _choose(local_agents: list[AgentView], harness: str) -> AgentView | None:
    """Choose an available agent in `harness`, preferring an idle one."""
    available = [agent for agent in local_agents if agent.harness == harness and agent.status not in _UNAVAILABLE]
    return min(available, key=lambda agent: agent.status != "idle", default=None)


def _wait(client: Client, msg_id: str, limit_s: float) -> MessageView:
    deadline = time.monotonic() + limit_s
    while (remaining := deadline - time.monotonic()) > 0:
        waited: Waited = client.call("wait", Wait([msg_id], "delivered", min(remaining, _MAX_CALL_S)))
        if waited.done:
            break
    shown: Shown = client.call("show", Show(msg_id))
    return next((view for view in shown.messages if view.direction == "out"), shown.messages[0])


def _classify(message: MessageView, agent: AgentView) -> tuple[str, str]:
    if message.state in ("injected", "answered"):
        return "seen", f"{agent.name} received the message ({via_label(message.via)})"
    if message.state == "unconfirmed":
        return "not-known", f"written to {agent.name} ({via_label(message.via)}), but no turn was seen to start"
    return "not-delivered", f"{message.sentence}; the message was recalled"
