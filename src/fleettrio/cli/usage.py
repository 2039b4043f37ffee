"""Print `fleettrio --help` without loading click or any command.

A test compares the text, at every width, with the one that click builds from `cli.main` and the commands themselves.
"""

from __future__ import annotations

import shutil
import sys
import textwrap

from fleettrio.cli.common.streams import prepare_streams
from fleettrio.integrations.harnesses import HARNESSES

__all__ = ("HELP_SECTIONS", "help_text", "print_help")

HELP_SECTIONS = {
    "Messaging": {
        "send": "Send a message to one or more agents",
        "reply": "Reply to a message",
        "wait": "Wait for the replies to messages that you sent earlier",
        "broadcast": "Send a message to a group or the whole fleet",
        "ask": "Ask a question and wait for the answer",
        "answer": "Answer a question",
        "inbox": "List or read your queued messages",
        "show": "Show the delivery status or content of a message",
        "files": "Save the attachments of a message",
        "history": "Read or search past conversations",
        "trace": "Show the timeline of a conversation across hosts",
        "cancel": "Cancel a queued message, or interrupt the work on it",
        "erase": "Erase the text and attachments of a message",
    },
    "Agents": {
        **{harness: f"Start {title} as an agent" for harness, title in HARNESSES.items()},
        "acp": "Start any agent that speaks the Agent Client Protocol (ACP)",
        "spawn": "Start agents from a profile, on any host",
        "fetch": "Bring agents' work into this repository, as branches",
        "relaunch": "Start agents again, with their conversations",
        "peek": "Show an agent's current task, queue, output and open dialog",
        "interrupt": "End an agent's current turn, keeping the agent and its inbox",
        "approve": "Allow an agent's permission request, once",
        "deny": "Refuse an agent's permission request",
        "stop": "Stop agents and delete their inboxes",
        "attach": "Register a terminal, command or script as an agent",
        "detach": "Detach an agent, keeping its name and inbox",
        "claim": "Claim a work item so that others do not duplicate it",
        "release": "Release a claim",
        "token": "Manage tokens for programs that run without a terminal",
        "mcp": "Run the MCP server on standard input and output",
    },
    "Fleet": {
        "list": "List the agents and hosts in the fleet",
        "ping": "Test the connection to a host or agent",
        "pause": "Pause delivery for an agent, host or conversation",
        "resume": "Resume delivery after a pause or a detected loop",
        "connect": "Add a machine that you can reach with ssh",
        "disconnect": "Close the ssh link to a host",
        "invite": "Invite a host to the fleet",
        "join": "Join a fleet with an invitation",
        "init": "Create this host's key and, optionally, a new fleet",
        "host": "Manage trusted hosts and their grants",
        "broker": "Set up, run and check the RabbitMQ broker",
        "regions": "Show the links and routes between regions",
        "dlq": "Inspect, retry and delete dead letters",
    },
    "Operations": {
        "up": "Start the daemon on this host",
        "down": "Stop the daemon on this host",
        "restart": "Restart the daemon, to apply new settings or an upgrade",
        "service": "Start fleettrio at boot, with systemd or launchd",
        "status": "Show the daemon's status, and what needs you",
        "dashboard": "Watch and control the fleet in a web browser",
        "doctor": "Diagnose problems and suggest fixes",
        "logs": "Show the daemon's log",
        "metrics": "Print the daemon's metrics in the Prometheus text format",
        "backup": "Save this host's keys, settings and store to FILE",
        "restore": "Rebuild this host, or replace its store, from a backup",
        "config": "Show and validate the configuration",
        "setup": "Add fleettrio to a harness's settings",
        "notify": "Show and test your notification channels",
        "prune": "Clean up panes, worktrees and inboxes of former agents",
        "demo": "Run a demo fleet on this machine",
        "bench": "Run performance benchmarks",
        "uninstall": "Undo all harness setups, stop the daemon and remove its services",
    },
}
"""The headings and their commands, in display order. A summary is the first sentence of the command's help."""
_OPTIONS = {"--version": "Show the version and exit.", "-h, --help": "Show this message and exit."}


def print_help() -> None:
    prepare_streams()
    sys.stdout.write(help_text())
    sys.stdout.flush()


def help_text() -> str:
    """Lay the help out for the terminal's width, as click does."""
    width = max(min(shutil.get_terminal_size().columns, 80) - 2, 50)

    def fill(text: str, label: str = "  ") -> str:
        return textwrap.fill(text, width, initial_indent=label, subsequent_indent=" " * len(label))

    def section(heading: str, rows: dict[str, str], column: int) -> str:
        return "\n".join([f"{heading}:", *(fill(text, f"  {name:{column}}  ") for name, text in rows.items())])

    longest = max(len(name) for rows in HELP_SECTIONS.values() for name in rows)
    paragraphs = (
        "Usage: fleettrio [OPTIONS] [COMMAND] [ARGS]...",
        fill("Send messages between AI coding agents, on one host or many."),
        fill("Run without a command for an overview of agents, messages and problems."),
        section("Options", _OPTIONS, max(map(len, _OPTIONS))),
        *(section(heading, rows, longest) for heading, rows in HELP_SECTIONS.items()),
        "  Examples:\n    fleettrio claude --name lead\n    fleettrio send worker@beta 'please review' --wait",
        fill("Run `fleettrio COMMAND --help` for details of a command."),
    )
    return "\n\n".join(paragraphs) + "\n"
