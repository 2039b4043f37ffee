"""Follow SPAWN and STOP requests to their outcomes, one or several, and print those."""

from collections.abc import Sequence

from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import advise, echo, note, print_error, print_json
from fleettrio.cli.common.wait import Waiter, describe, wait_for, worst_exit
from fleettrio.client.connection import Client
from fleettrio.errors import FAILED, WAITING, is_failure
from fleettrio.schema import ControlResult, MessageView
from fleettrio.schema.teams import TeamResult

DEFAULT_TIMEOUT = "10m"


def report_outcome(client: Client, result: ControlResult, timeout: float, *, wait: bool, as_json: bool) -> int:
    """Print the outcome of a command's only request, and return the exit code."""
    message = result.message
    code = worst_exit([message])
    if wait and _can_wait(result):
        note(f"{message.short} to {message.recipient}")
        return wait_for(client, [message], "delivered", timeout, as_json=as_json)
    if as_json:
        print_json(result)
    elif not code:
        echo(f"{message.short}  {describe(message)}", indent=" " * 10)
    if code:
        print_error(f"{message.short} to {message.recipient}: {message.sentence}", f"fleettrio show {message.short}")
    return code


def await_outcome(client: Client, result: ControlResult, deadline: float) -> MessageView:
    """Return the request once it has an outcome, or as it is at the monotonic `deadline`."""
    waiter = Waiter(client, [result.message], "delivered", as_json=True)
    try:
        if _can_wait(result):
            waiter.run(deadline)
    finally:
        waiter.line.clear()
    return waiter.views[0]


def _can_wait(result: ControlResult) -> bool:
    """An agent that stops itself loses its identity, so it cannot wait for the result."""
    return not is_failure(result.message.exit_code) and result.gid != result.message.sender_gid


def result_of(agent: str, view: MessageView) -> TeamResult:
    outcome = {"ready": "ready", "done": "stopped"}.get(
        view.state, "failed" if is_failure(view.exit_code) else "pending"
    )
    detail = view.detail if outcome == "stopped" else "" if outcome == "ready" else view.sentence
    return TeamResult(agent=agent, outcome=outcome, reason=view.reason, detail=detail, id=view.msg_id)


def print_result(result: TeamResult) -> None:
    detail = result.detail.removeprefix(f"{result.outcome}: ")
    line = one_line(f"{result.agent}: {result.outcome}" + (f": {detail}" if detail else ""), 1_200)
    if result.outcome == "failed":
        return print_error(line, f"fleettrio show {result.id[-8:]}" if result.id else "")
    return advise(f"{line}, on the branch {result.branch}" if result.branch else line, indent="  ")


def exit_code(results: Sequence[TeamResult], *, wait: bool) -> int:
    outcomes = {result.outcome for result in results}
    return FAILED if outcomes & {"failed", "skipped"} else WAITING if wait and "pending" in outcomes else 0
