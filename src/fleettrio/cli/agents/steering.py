"""`peek`, `interrupt`, `approve` and `deny`: see what an agent is doing, end its turn, and decide its requests."""

import sys

import click

from fleettrio.cli.agents.peek_view import command_line, decision_command, format_peeked, quote, show_agent
from fleettrio.cli.common.connect import connect, connect_in_background
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.options import json_option, not_blank
from fleettrio.cli.common.output import echo, note, print_json
from fleettrio.client.errors import CallFailed
from fleettrio.errors import FleetTrioError
from fleettrio.schema.steering import Decide, Decided, Interrupt, Interrupted, Peek, Peeked

_request_option = click.option(
    "--request", metavar="ID", callback=not_blank, help="The request to decide (default: the one that `peek` showed)."
)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio peek worker@beta\n"
    "  fleettrio peek worker@beta -f\n"
    "  fleettrio peek worker --lines 200 --json"
)
@click.argument("agent", callback=not_blank)
@click.option("--follow", "-f", is_flag=True, help="Update every second until Ctrl-C. In a pipe, print only changes.")
@click.option(
    "--lines", "-n", type=click.IntRange(0, 200), default=40, show_default=True, metavar="N", help="Lines of output."
)
@click.option("--terminal", is_flag=True, help="Open the agent's terminal, to type in it. Ctrl-b d leaves it.")
@click.option("--json", "as_json", is_flag=True, help="Output as JSON; with --follow, one line per change.")
def peek(agent: str, follow: bool, lines: int, terminal: bool, as_json: bool) -> int:
    """Show an agent's current task, queue, output and open dialog.

    This does not disturb the agent, and its output is not stored. Only an operator can peek. For an agent on another
    host, this host needs the `peek` grant, or both hosts need `own`.

    With --terminal you can answer any dialog, such as a login. It uses ssh for a host that `fleettrio connect` linked.
    """
    if terminal and (follow or as_json):
        raise click.UsageError("--terminal cannot be combined with --follow or --json")
    if terminal:
        from fleettrio.cli.agents.terminal import open_terminal

        with connect() as client:
            found, host = client.call("peek", Peek(agent, lines=0)), client.welcome.host
        return open_terminal(found, host)
    if follow:
        from fleettrio.cli.agents.peek_follow import follow_agent

        follow_agent(Peek(agent, lines), as_json=as_json)
        return 0
    return show_agent(connect, agent, lines=lines, as_json=as_json)


@click.command(epilog="\b\nExample:\n  fleettrio interrupt worker@beta")
@click.argument("agent", callback=not_blank)
@click.option("--turn", metavar="ID", callback=not_blank, help="Interrupt only this turn, as shown by `peek`.")
@json_option
def interrupt(agent: str, turn: str, as_json: bool) -> int:
    """End an agent's current turn, keeping the agent and its inbox.

    The senders of the turn's tasks are notified, and the next queued message is delivered. To prevent that, run
    `fleettrio pause AGENT` first. Changes that the agent has already made are not undone.

    If no turn is running, the tasks that wait for pending work end instead. What the agent has delegated for a task
    ends with it, but its subagents and background commands keep running.

    Anyone can interrupt a turn that received their own message. Other turns require an operator, and on another host
    the `interrupt` grant, or `own` on both hosts.
    """
    with connect() as client:
        result: Interrupted = client.call("interrupt", Interrupt(agent, turn))
    if as_json:
        print_json(result)
    else:
        tasks = f", which was working on {', '.join(task[-8:] for task in result.tasks)}" if result.tasks else ""
        echo(f"interrupted {result.agent}{tasks}", indent="  ")
    return 0


@click.command(epilog="\b\nExample:\n  fleettrio peek worker@beta\n  fleettrio approve worker@beta")
@click.argument("agent", callback=not_blank)
@_request_option
@click.option("--incomplete", is_flag=True, help="Approve even a request that is too long to be shown in full.")
@json_option
def approve(agent: str, request: str, incomplete: bool, as_json: bool) -> int:
    """Allow an agent's permission request, once.

    Only a request that you have seen is approved, and it is printed. If `peek` has not shown the current one on this
    terminal or to this script, this command shows it and asks; without a terminal, it fails and prints the command to
    run.

    Only an operator can approve. For an agent on another host, this host needs the `approve` grant, or both hosts need
    `own`.
    """
    return _decide("approve", Decide(agent, request, incomplete), as_json=as_json)


@click.command(epilog="\b\nExample:\n  fleettrio peek worker@beta\n  fleettrio deny worker@beta")
@click.argument("agent", callback=not_blank)
@_request_option
@json_option
def deny(agent: str, request: str, as_json: bool) -> int:
    """Refuse an agent's permission request.

    The request is chosen as for `fleettrio approve`, and the same grants apply.
    """
    return _decide("deny", Decide(agent, request), as_json=as_json)


def _decide(method: str, params: Decide, *, as_json: bool) -> int:
    with connect() as client:
        try:
            decided: Decided = client.call(method, params)
        except CallFailed as problem:
            if params.request or problem.reason not in ("not-seen", "request-changed"):
                raise
            decided = client.call(method, _confirm_current(method, params, problem, may_ask=not as_json))
    if as_json:
        print_json(decided)
    else:
        echo(f"{'approved' if decided.approved else 'denied'} the request of {decided.agent}", indent="  ")
        if decided.approved:
            print("\n".join(quote(decided.text)) or f"  this host has not seen request {one_line(decided.request, 64)}")
    return 0


def _confirm_current(method: str, params: Decide, problem: CallFailed, *, may_ask: bool) -> Decide:
    """Show the agent's current request, and return it if the operator confirms the decision."""
    agent = params.agent
    # In the background, so that merely repeating the command does not decide the request.
    with connect_in_background(warns=False) as client:
        peeked: Peeked = client.call("peek", Peek(agent, lines=0))
    if peeked.dialog is None:
        raise FleetTrioError(
            f"{peeked.agent} has no open permission request; it is {peeked.status}", hint=command_line("peek", agent)
        )
    sections = format_peeked(peeked)
    print(sections.state[0], *sections.task, *sections.dialog, sep="\n", file=sys.stderr)
    if not peeked.dialog.request:
        text = f"the dialog of {peeked.agent} can only be answered in its terminal"
        options = ["--terminal"] if peeked.attach else []
        raise FleetTrioError(text, hint=command_line("peek", agent, *options))
    lacks_option = method == "approve" and peeked.dialog.incomplete and not params.incomplete
    if lacks_option or not (may_ask and sys.stdin.isatty() and sys.stderr.isatty()):
        command = decision_command(method, peeked.agent, peeked.dialog)
        raise FleetTrioError(str(problem), hint=f"to {method} the request above: {command}")
    if problem.reason == "request-changed":
        note("this is not the request that `peek` last showed")
    click.confirm(f"{method.capitalize()} this request of {one_line(peeked.agent, 140)}?", abort=True, err=True)
    return Decide(peeked.agent, peeked.dialog.request, params.incomplete)
