"""`pause` and `resume`: suspend and resume delivery for an agent, a host, a trace or the fleet."""

import click
import msgspec

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import advise, echo, print_json
from fleettrio.errors import FAILED, WAITING
from fleettrio.limits import MAX_BUDGET
from fleettrio.schema.pauses import Pause, Paused
from fleettrio.transports.text.sanitise import one_line


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio pause worker@beta\n"
    "  fleettrio pause beta              # everything on a host; also @beta\n"
    "  fleettrio pause 4e736             # a conversation, by trace or message id\n"
    "  fleettrio pause --all",
)
@click.argument("target", required=False, default="", metavar="[AGENT|HOST|TRACE|ID]")
@click.option("--all", "all_hosts", is_flag=True, help="Pause all delivery on every host.")
@json_option
def pause(target: str, all_hosts: bool, as_json: bool) -> int:
    """Pause delivery for an agent, host or conversation.

    Messages are still accepted, and are held until you resume or they expire. A pause survives restarts. A paused
    agent can still send: its messages are held on hosts where it is paused and delivered on the others.

    To pause other hosts, this host needs the `pause` grant. Add it on the owner's host with `fleettrio host grant HOST
    pause`. The output has a line for each host. If one refuses, the exit code is 3, and the others stay paused. If
    the target is on a host that refuses, it keeps working, and only its messages to this host are held.
    """
    return _request("pause", Pause(target=target, all=all_hosts), as_json=as_json)


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio resume worker@beta\n"
    "  fleettrio resume 4e736            # a loop, by trace or message id\n"
    "  fleettrio resume 4e736 --budget 200\n"
    "  fleettrio resume --all",
)
@click.argument("target", required=False, default="", metavar="[AGENT|HOST|TRACE|ID]")
@click.option("--all", "all_hosts", is_flag=True, help="Resume all delivery on every host.")
@click.option(
    "--budget",
    type=click.IntRange(1, MAX_BUDGET),
    metavar="N",
    help="Allow the conversation N more exchanges before it is held again.",
)
@json_option
def resume(target: str, all_hosts: bool, budget: int | None, as_json: bool) -> int:
    """Resume delivery after a pause, a detected loop or a restore.

    Only resuming a host, or everything, releases the messages that it holds after `fleettrio restore`.

    Resuming an agent, its host or everything also makes an unavailable agent available at once, as after you have
    logged in or added credit. If its model still cannot be used, its next task may fail. Resuming an agent also ends
    its rest from this host's pools.

    Only the operator can resume delivery; agents cannot. Other hosts require the `pause` grant. If one refuses, the
    others still resume, and the exit code is 3. For a conversation it is 0 if something was resumed and the refusing
    host holds no message from this one.
    """
    return _request("resume", Pause(target=target, all=all_hosts, budget=budget or msgspec.UNSET), as_json=as_json)


def _request(method: str, params: Pause, *, as_json: bool) -> int:
    with connect() as client:
        result: Paused = client.call(method, params, 600.0 if params.all else 60.0)
    if as_json:
        print_json(result)
    else:
        echo(f"{method}: {one_line(result.target, 200)}")
        for host in result.hosts:
            advise(f"  {host.host}: {one_line(host.sentence, 300)}", indent="    ")
    states = {host.state for host in result.hosts}
    if result.resumed and not params.all:
        states.discard("refused")  # a refusing host that is known to hold a message is listed as failed
    return FAILED if states & {"failed", "refused"} else WAITING if "waiting" in states else 0
