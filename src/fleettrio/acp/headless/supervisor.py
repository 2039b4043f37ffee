"""Decide the requests of an unattended client, and keep its journal."""

import os
import threading
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from fleettrio.acp.lines import record
from fleettrio.integrations.acp.command import AcpCommand
from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.confinement import confined, follow_logins, shares_login
from fleettrio.integrations.harnesses.dialogs import describe
from fleettrio.integrations.harnesses.journal import Entry, append_entry
from fleettrio.integrations.harnesses.unattended import Unattended
from fleettrio.schema.runs import Usage, Window


class Supervisor:
    """Serves one process of the client."""

    def __init__(self, command: AcpCommand) -> None:
        assert command.permit
        self.permit = command.permit
        self.session = Unattended(command.permit, Path(command.worktree), Path.cwd(), os.environ)
        self._client = command.argv[0]
        self._totals: dict[str, tuple[int, int]] = {}
        self._quota: list[Window] = []

    def command(self, *arguments: str) -> Sequence[str]:
        """Return the command line that starts the client. Raises `ConfigError`."""
        if shares_login(self._client):  # the runner does this too, but ends with the daemon, unlike the client
            following = ([self._client], dict(os.environ), threading.Event())
            threading.Thread(target=follow_logins, args=following, daemon=True).start()
        return confined(self._client, (self._client, *arguments), self.session)

    def check_version(self, version: str) -> list[str]:
        """Return warnings, or raise `ConfigError`. A client may have updated itself since the agent was started."""
        return integration_of(self._client).requirements.check_version(self._client, version)

    def introduce(self, program: str, model: str, *notes: str, login: str = "") -> None:
        """Record what the trial of an agent prints."""
        client = f"{program}, model {model or 'unknown'}"
        if login:
            client += f", with {login}"
        self._append(Entry(about="; ".join((client, *notes))))

    def deny(self, tool: str, arguments: Mapping[str, object]) -> None:
        text = describe(tool, arguments)
        record(f"[denied] {text}")
        self._append(Entry(denied=text))

    def decline(self, question: str) -> None:
        """Record a question that the model must decide by itself."""
        record(f"[question] {question}")
        self._append(Entry(question=question.encode(errors="replace").decode()))

    def spend(self, key: str, model: str, inputs: int, outputs: int) -> None:
        """Record the tokens by which the running total `key` has grown."""
        old_inputs, old_outputs = self._totals.get(key, (0, 0))
        usage = Usage(max(0, inputs - old_inputs), max(0, outputs - old_outputs), (model,) if model else ())
        self._totals[key] = (max(inputs, old_inputs), max(outputs, old_outputs))
        if usage.input_tokens or usage.output_tokens:
            self._append(Entry(usage=usage))

    def skip(self, key: str, inputs: int, outputs: int) -> None:
        """Start a running total with the tokens that an earlier process has recorded."""
        self._totals.setdefault(key, (inputs, outputs))

    def spent_besides(self, key: str) -> tuple[int, int]:
        """Return the input and output tokens of all other totals."""
        others = [total for name, total in self._totals.items() if name != key]
        return sum(each[0] for each in others), sum(each[1] for each in others)

    def report_quota(self, windows: Iterable[tuple[str, object, object]]) -> None:
        """Record the name, the used percentage and the reset time in Unix seconds of each window that is valid."""
        quota = [
            Window(profile=self._client, name=name, used_percent=round(used, 1), resets_at=1_000 * count(reset))
            for name, used, reset in windows
            if isinstance(used, (int, float)) and 0 <= used < 1_000
        ]
        if quota and quota != self._quota:
            self._quota = quota
            self._append(Entry(quota=quota))

    def _append(self, entry: Entry) -> None:
        append_entry(Path(self.permit.journal), entry)


def count(*values: object) -> int:
    """Add up the values that are plausible as numbers of tokens or seconds."""
    return sum(int(value) for value in values if isinstance(value, (int, float)) and 0 < value < 2**37)
