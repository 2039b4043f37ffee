"""`fleettrio fetch`: bring agents' work into this repository, as branches."""

import click

from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_error, print_json
from fleettrio.cli.common.paths import working_directory
from fleettrio.cli.common.transfer import progress_bar
from fleettrio.errors import FAILED
from fleettrio.git.projects.fetching import describe_fetched, fetch_failed, fetch_work
from fleettrio.schema.projects import FetchReport
from fleettrio.transports.text.sanitise import one_line


@click.command(epilog="\b\nExamples:\n  fleettrio fetch group:crew\n  fleettrio fetch coder@box reviewer@box")
@click.argument("agents", nargs=-1, required=True, metavar="AGENT...")
@json_option
def fetch(agents: tuple[str, ...], as_json: bool) -> int:
    """Bring agents' work into this repository, as branches.

    Creates or advances the branch fleet/HOST/NAME with each agent's commits, plus one for its uncommitted work. A
    spawned agent's other branches and stashes come too. An AGENT is a name, group:NAME or role:NAME. It takes no part,
    and may be away or stopped.

    Your files and other branches do not change. If the branch is in use, or has other, unmerged commits, the
    work goes to fleet/HOST/NAME.2 instead. You can fetch from the agents that you spawned and, as the operator, from
    any agent of a host that this one manages.
    """
    report = FetchReport([])
    with connect() as client:
        for result in fetch_work(client.call, working_directory(), list(agents), progress=progress_bar):
            report.agents.append(result)
            if result.outcome == "failed":
                print_error(
                    one_line(f"cannot fetch {result.agent}: {result.detail}", 1_200), one_line(result.hint, 400)
                )
            elif not as_json:
                summary, *notes = describe_fetched(result)
                echo(one_line(summary, 1_200), indent="  ")
                command = notes.pop() if result.merge_command else ""
                for note in notes:
                    echo(f"  {one_line(note, 2_000)}", indent="    ")
                if command:
                    print(command)  # not wrapped, so that it can be copied
    if as_json:
        print_json(report)
    return FAILED if fetch_failed(report.agents) else 0
