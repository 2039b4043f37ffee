"""`fleettrio wait --agent`: wait until an agent is idle or blocked."""

import time
from collections.abc import Collection

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.output import ProgressLine, note, print_error, print_json
from fleettrio.cli.common.wait import reconnect
from fleettrio.client.errors import DaemonEnded
from fleettrio.errors import FAILED, NO_BROKER, WAITING
from fleettrio.schema.attention import AgentState, ShowAgentState
from fleettrio.transports.text.sanitise import one_line

_POLL_S = 0.25
_GONE = ("away", "stopping", "gone")


def wait_for_agent(agent: str, until: Collection[str], timeout_s: float, *, as_json: bool) -> int:
    """Wait until the agent has one of the states `until`, and return the exit code. Report each other state once."""
    deadline, previous = time.monotonic() + timeout_s, ""
    with connect() as client:
        while True:
            try:
                found: AgentState = client.call("agent_state", ShowAgentState(agent))
            except DaemonEnded:
                reconnect(client, ProgressLine(), deadline)
                continue
            agent, state = found.address, found.state
            text = one_line(f"{agent} {'has messages to handle' if state == 'queued' else f'is {state}'}", 300)
            if state in until or state in _GONE or time.monotonic() >= deadline:
                break
            if state != previous:
                note(text)
            previous = state
            time.sleep(_POLL_S)
    if as_json:
        print_json(found)
    elif state in until:
        print(state)
    if state in until:
        return 0
    print_error(text if state in _GONE else f"the time limit is over, and {text}", "fleettrio list")
    return FAILED if state in _GONE else NO_BROKER if state == "offline" else WAITING
