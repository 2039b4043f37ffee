"""Decide the state of an agent for a script that waits for it."""

from fleettrio.core.fleet.roster import Target
from fleettrio.core.gateway import Gateway
from fleettrio.core.model.rows import Entity
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.errors import FAILED
from fleettrio.ids import WallMs
from fleettrio.schema.attention import AgentState


def agent_state(address: str, gateway: Gateway, now: WallMs) -> AgentState:
    """Return the state of an agent. One that has just been sent a task is not idle, although it has not started yet."""
    target = gateway.roster.resolve(address)
    if not isinstance(target, Target):
        raise CallError(FAILED, "no-such-recipient", target.message, target.hint, target.tool_hint)
    gid, host, agent = target.gid, target.host, gateway.roster.find(target.gid)
    state = agent.listed_status if isinstance(agent, Entity) else agent.status if agent else "starting"
    if gateway.roster.is_offline(host, now):
        state = "offline"
    elif state == "idle":
        recipients = {gid for _, gid in gateway.ledger.rows} | {row.gid for row in gateway.outbox.open_rows()}
        owes_reply = target.takes == "push" and gateway.outbox.requests.is_owed_by(host, gid)
        state = "queued" if owes_reply or gid in recipients else state
    return AgentState(gateway.roster.address(gid, host), state)
