"""Print `fleettrio --help` without loading click or any command."""

import shutil
import sys
import textwrap

from fleettrio.cli.common.streams import prepare_streams
from fleettrio.integrations.harnesses import HARNESSES

FIRST_COMMANDS = {
    "run": "Turn a plan or a list of tasks into checked branches",
    "review": "Fetch a run's branches, and show what needs a decision",
    "connect": "Add a machine that you can reach with ssh",
    "dashboard": "Watch and control the fleet in a web browser",
    "doctor": "Diagnose problems and suggest fixes",
    **{harness: f"Start {title} as an agent" for harness, title in list(HARNESSES.items())[:1]},
    "list": "List the agents and hosts in the fleet",
    "send": "Send a message to one or more agents",
    "peek": "Show an agent's current task, queue, output and open dialog",
}
"""The commands that a new user needs, in the order of use, each with the first sentence of its own help."""
HELP_SECTIONS = {
    "Runs": "run review",
    "Messaging": "send reply wait broadcast ask answer inbox show files history trace cancel erase",
    "Agents": f"{' '.join(HARNESSES)} acp spawn fetch relaunch peek interrupt approve deny stop attach detach "
    "claim release token mcp",
    "Fleet": "list ping pause resume connect disconnect invite join init host broker regions dlq",
    "Operations": "up down restart service status dashboard doctor logs metrics backup restore config setup notify "
    "prune demo bench uninstall",
}
"""Every command under its heading, in display order."""
_EXAMPLES = """Examples:
  fleettrio connect box
  fleettrio run plan.md --on box --check 'make test'
  fleettrio review"""


def print_help() -> None:
    prepare_streams()
    sys.stdout.write(help_text())
    sys.stdout.flush()


def help_text() -> str:
    """Lay the help out for the terminal's width."""
    width = max(min(shutil.get_terminal_size().columns, 80) - 2, 50)

    def fill(text: str, label: str = "") -> str:
        return textwrap.fill(text, width, initial_indent=label, subsequent_indent=" " * len(label))

    def section(heading: str, rows: dict[str, str]) -> str:
        return "\n".join([f"{heading}:", *(fill(text, f"  {name:10}  ") for name, text in rows.items() if text)])

    others = {
        heading: ", ".join(name for name in names.split() if name not in FIRST_COMMANDS)
        for heading, names in HELP_SECTIONS.items()
    }
    paragraphs = (
        "Usage: fleettrio [--version] [COMMAND] [ARGS]...",
        fill(
            "Hand a plan to AI coding agents, here or over ssh, and merge one branch that passes your check. "
            "Agents can also message each other. Run without a command for an overview."
        ),
        section("Start here", FIRST_COMMANDS),
        section("Other commands", others),
        _EXAMPLES,
        fill(
            "For details, run `fleettrio help COMMAND` or `fleettrio --commands`. "
            "To have your agent write the plan, tell it to read `fleettrio --skill`."
        ),
    )
    return "\n\n".join(paragraphs) + "\n"
