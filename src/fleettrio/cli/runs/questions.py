"""Pass the first-run questions of a run's agents on to the operator."""

import re
import sys

import click

from fleettrio.cli.agents.peek_view import command_line, decision_command, quote
from fleettrio.cli.common.display import one_line
from fleettrio.cli.common.output import warn
from fleettrio.cli.runs.session import Session
from fleettrio.client.errors import CallFailed
from fleettrio.schema.steering import Decide, DialogView, Peek


class Questions:
    """Asks each question once, even if several agents have it for their own checkouts."""

    def __init__(self, session: Session, host: str, *, may_ask: bool) -> None:
        self._session = session
        self._host = host
        self._may_ask = may_ask and sys.stdin.isatty() and sys.stderr.isatty()
        self._answers: dict[str, bool] = {}
        self._seen: set[tuple[str, str]] = set()

    def pass_on(self, name: str) -> None:
        """Deal with the question at which the agent `name` stands, unless that has been done."""
        agent = f"{name}@{self._host}"
        try:
            dialog: DialogView | None = self._session.call("peek", Peek(agent, lines=0)).dialog
        except CallFailed:  # its announcement may not have arrived yet
            return
        if dialog is None or (agent, dialog.request) in self._seen:
            return
        self._seen.add((agent, dialog.request))
        self._session.line.clear()
        if not dialog.request:
            command = command_line("peek", agent, "--terminal")
            warn(f"{agent} has stopped at a question, such as a login; answer it in another terminal: `{command}`")
            return
        command = decision_command("approve", agent, dialog)
        question = re.sub(r"[\s│]", "", dialog.text).replace(f"/{name}", "/")  # a path may be wrapped anywhere
        if not question or question not in self._answers:
            print(f"{one_line(agent, 140)} asks:", *quote(dialog.text), sep="\n", file=sys.stderr)
            if not self._may_ask:
                warn(f"{agent} is left out unless you approve this within 10 minutes: `{command}`")
                return
            self._answers[question] = click.confirm("Approve this?", err=True)
        method = "approve" if self._answers[question] else "deny"
        try:
            self._session.call(method, Decide(agent, dialog.request))
        except CallFailed as error:
            warn(f"{agent} did not get your answer: {error}; try `{decision_command(method, agent, dialog)}`")
