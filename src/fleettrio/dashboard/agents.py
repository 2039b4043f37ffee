"""The queries and actions that concern one agent."""

import time

from fleettrio import schema
from fleettrio.client.connection import CallFailed, Client
from fleettrio.errors import USAGE, is_failure
from fleettrio.schema.steering import Decide, Interrupt, Peek

OUTPUT_LINES = 200
HISTORY_MESSAGES = 10
_PREVIEW_LENGTH = 201
"""One more than the page shows, so that it can tell that a text continues. It loads the whole text separately."""
_CONTROL_WAIT_S = 20.0


def read_peek(client: Client, agent: str) -> dict[str, object]:
    return {"peek": client.call("peek", Peek(agent, OUTPUT_LINES)), "peeked_at": time.time_ns() // 1_000_000}


def read_history(client: Client, agent: str) -> dict[str, object]:
    found: schema.HistoryResult = client.call("history", schema.History(agent=agent, limit=HISTORY_MESSAGES))
    for message in found.messages:
        message.text = message.text[:_PREVIEW_LENGTH]
    return {"agent_history": found}


def interrupt(client: Client, agent: str, turn: str) -> object:
    return client.call("interrupt", Interrupt(agent, _required(turn, "turn")))


def decide(client: Client, method: str, agent: str, request: str, *, incomplete: bool = False) -> object:
    return client.call(method, Decide(agent, _required(request, "request"), incomplete))


def _required(shown: str, noun: str) -> str:
    """Refuse an empty id. The daemon would choose one itself, which may not be what the page displayed."""
    if not shown:
        raise CallFailed(f"the {noun} was not named", hint="reload the page", reason="usage", exit_code=USAGE)
    return shown


def stop(client: Client, agent: str) -> schema.MessageView:
    """Stop an agent, and return the status of the request once it has an outcome or the wait is over."""
    request: schema.MessageView = client.call("stop", schema.Stop(agent)).message
    return request if is_failure(request.exit_code) else await_control(client, request.msg_id)


def spawn(client: Client, request: schema.Spawn | None) -> object:
    if request is None:
        raise CallFailed("the agent was not described", hint="reload the page", reason="usage", exit_code=USAGE)
    return client.call("spawn", request)


def await_control(client: Client, msg_id: str) -> schema.MessageView:
    """Return the status of a spawn or stop request once it has an outcome or the wait is over."""
    waited: schema.Waited = client.call("wait", schema.Wait([msg_id], "delivered", _CONTROL_WAIT_S, questions=False))
    return waited.messages[0]
