"""The dashboard's access to the daemon.

Each job uses a new connection, so a restart of the daemon needs no recovery. The dashboard never reads the operator's
token file: the daemon identifies it like any other process, and a job runs only if the result is the operator.
"""

from collections.abc import Callable
from pathlib import Path

import anyio
import anyio.to_thread
import msgspec

from fleettrio import __version__
from fleettrio.client.connection import CallFailed, Client, ConnectionLost, DaemonEnded, DaemonMissing
from fleettrio.client.outdated import check_daemon
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.schema import Hello


class Problem(msgspec.Struct):
    """An error as the page receives it."""

    reason: str
    message: str
    hint: str = ""

    @classmethod
    def of(cls, error: FleetTrioError) -> Problem:
        if isinstance(error, CallFailed):
            return cls(error.reason, str(error), error.hint)
        reason = "daemon-stopped" if isinstance(error, DaemonMissing | DaemonEnded) else "daemon-unresponsive"
        return cls(reason, str(error), error.hint)


class Daemon:
    """Runs blocking jobs against the socket at `path`, each in a worker thread."""

    def __init__(self, path: Path, token: str) -> None:
        self._path = path
        self._token = token
        self.changed = anyio.Event()
        """Set and replaced after each action, so that event streams refresh at once."""

    async def run[T](self, job: Callable[[Client], T], timeout_s: float) -> T:
        """Return the result of `job`, or raise `FleetTrioError`."""
        with anyio.move_on_after(timeout_s):
            return await anyio.to_thread.run_sync(self._run, job, abandon_on_cancel=True)
        raise ConnectionLost(f"the daemon did not respond within {timeout_s:.0f} s", hint="run `fleettrio doctor`")

    def announce_change(self) -> None:
        previous, self.changed = self.changed, anyio.Event()
        previous.set()

    def _run[T](self, job: Callable[[Client], T]) -> T:
        with Client.connect(self._path, self._token) as client:
            if not (welcome := client.welcome).is_person:
                why = welcome.caller_problem or f"it is running as the agent {welcome.caller}"
                hint = "start `fleettrio dashboard` in a terminal of your own, and keep that terminal open"
                text = f"only this host's operator can use the dashboard: {why}"
                raise CallFailed(text, hint=hint, reason="not-a-person", exit_code=FAILED)
            check_daemon(welcome.version)
            client.checks_release = True  # for runs
            client.call("hello", Hello(self._token, __version__, background=True))
            return job(client)
