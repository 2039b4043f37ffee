"""The connection for the commands of runs, which outlasts a sleep or a restart of the daemon."""

import contextlib
import math
import os
import time
from collections.abc import Iterator
from typing import Any

import msgspec

from fleettrio.cli.agents.start import ensure_daemon
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.operator import require_operator
from fleettrio.cli.common.output import ProgressLine, note, warn
from fleettrio.client.errors import CallFailed, ConnectionLost, DaemonMissing
from fleettrio.client.link import RECONNECT_S
from fleettrio.config.paths import resolve_paths
from fleettrio.errors import ConfigError
from fleettrio.git.projects.pieces import is_transient
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.identity.host import load_fleet
from fleettrio.runs.laptop.finding import find_run, matching_runs
from fleettrio.runs.laptop.saved_reviews import SavedReview, load_review
from fleettrio.schema.runs import RunSummary, RunView, ShowRun

_FIRST_POLL_S = 0.1
_LAST_POLL_S = 2.0
_AWAY_S = 3.0
"""How long a host may take to return before the saved copy of its run is used."""


class Session:
    """Makes calls that are safe to repeat, and says when their host cannot be reached.

    If it `only_reads`, the caller may be an agent, which does not start the daemon.
    """

    def __init__(self, *, only_reads: bool = False) -> None:
        self._paths = resolve_paths(os.environ)
        try:
            require_operator(self._paths)
        except ConfigError:
            if not only_reads:
                raise
            self._client = connect()
        else:
            self._client = ensure_daemon()
        self.is_operator = self._client.welcome.is_person
        self._failures: dict[str, int] = {}
        self._status = ""
        self.host = self._client.welcome.host
        self.line = ProgressLine()
        self.saved: SavedReview | None = None
        """What answers in place of a host that is away."""

    def close(self) -> None:
        self.line.clear()
        self._client.close()

    def reconnect(self) -> None:
        self.close()
        self._client = connect(warns=False)

    def call(self, method: str, params: msgspec.Struct) -> Any:
        if self.saved:
            return self.saved.answer(method, params)
        host = getattr(params, "host", "")
        failures = self._failures.pop(host, 0)
        try:
            return self._call(method, params)
        except CallFailed as error:
            if is_transient(error):
                self._failures[host] = failures + 1
                if failures == 1:  # the caller has not given up
                    self.line.clear()
                    note(f"waiting for {host or self.host}: {error}")
            raise

    def _call(self, method: str, params: msgspec.Struct) -> Any:
        deadline = 0.0
        while True:
            try:
                if deadline:
                    self.reconnect()
                return self._client.call(method, params)
            except ConnectionLost, DaemonMissing:
                deadline = deadline or time.monotonic() + RECONNECT_S
                if time.monotonic() > deadline:
                    raise
            self.show("waiting for the daemon")
            time.sleep(0.5)

    def show(self, status: str) -> None:
        """Show progress in place or, without a terminal, as a line for each change."""
        if status != self._status and not self.line.is_enabled:
            note(status)
        self._status = status
        self.line.show(status)

    def find(self, repo: ScratchRepository | None, address: str) -> RunSummary:
        """Return the run `[NAME][@HOST]`, from this host or one that it manages."""
        fleet = load_fleet(self._paths)
        managed = (
            [host for host in fleet.hosts if fleet.trusts(host) and fleet.manages(self.host, host)] if fleet else []
        )
        warnings: list[str] = []
        self.line.show("asking for the run")
        try:
            return find_run(
                self.call, repo, address.removeprefix("run:"), sorted({self.host, *managed}), warnings.append
            )
        finally:
            self.line.clear()
            for warning in warnings:
                warn(warning)

    def find_to_read(self, repo: ScratchRepository, address: str) -> RunSummary:
        """Like `find`, but continue with the copy from the run's last fetch if its host is away."""
        for run in matching_runs(repo, address.removeprefix("run:"))[:1]:
            with contextlib.suppress(CallFailed):  # `find` deals with a run that has gone
                saved = load_review(repo, run.id)
                if saved and not next(self.watch(run.host, run.id, time.monotonic() + _AWAY_S), None):
                    warn(f"{run.host} is away, so this is the run as you last fetched it, without any later change")
                    self.saved = saved
                    return saved.view.summary
        return self.find(repo, address)

    def watch(self, host: str, run_id: str, deadline: float = math.inf, *, first: int = 0) -> Iterator[RunView]:
        """Yield `run.show`'s result repeatedly until `deadline`, and wait for a host that is away."""
        pause = _FIRST_POLL_S
        while True:
            try:
                yield self.call("run.show", ShowRun(host, run_id, first))
            except CallFailed as error:
                if not is_transient(error):
                    raise
            if time.monotonic() >= deadline:
                return
            time.sleep(pause)
            pause = min(pause * 1.1, _LAST_POLL_S)
