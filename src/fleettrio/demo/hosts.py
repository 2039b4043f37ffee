"""A test host adapted for the demo."""

from collections.abc import Mapping
from pathlib import Path

from fleettrio.demo.narrate import Narrator
from fleettrio.errors import FleetTrioError
from fleettrio.testing import hosts
from fleettrio.testing.hosts import Outcome

START_TIMEOUT_S = 120.0


class CommandFailed(FleetTrioError):
    """A demo command exited with an unexpected code."""


class Host(hosts.Host):
    """A host that reports slow start-ups through the narrator."""

    def __init__(self, name: str, home: Path, env: Mapping[str, str], narrator: Narrator) -> None:
        super().__init__(name, home, env)
        self._narrator = narrator

    def write_config(self, broker: str, password: str, extra: str = "") -> None:
        """Write the configuration, appending the TOML in `extra`, and store the broker password in a private file."""
        # Send a heartbeat every second instead of every five, so that the demo does not wait long for the roster.
        self.configure(broker, self.name, password, f"[timers]\nbeat_s = 1.0\n{extra}")

    def call(self, *arguments: str, token: str | None = None, given: bytes = b"", cwd: Path | None = None) -> Outcome:
        """Run a command like `cli`, but raise `CommandFailed` with its error output if it fails."""
        result = self.cli(*arguments, token=token, given=given, cwd=cwd)
        if result.code != 0:
            raise CommandFailed(f"{result.command}: exit {result.code}\n{result.err}")
        return result

    def start(self) -> None:
        """Start the daemon and wait until it is connected to the broker."""
        self.begin()
        self.wait_ready()

    def wait_ready(self) -> None:
        what = f"{self.name} to connect to the broker"
        self._narrator.until(what, lambda: self.broker_state() == "connected", START_TIMEOUT_S)
