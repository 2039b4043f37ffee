"""The runner: check the base, try the agents, work through the tasks, combine, settle and verify them, and clean up.

It may be killed at any point. A step that fails because of the machine is repeated, while the run is `stalled`. Any
other step has a few tries, and then fails its task.
"""

import contextlib
import errno
import os
import sys
import threading
import time
import traceback

from fleettrio._util.shell_commands import end_commands
from fleettrio.client.errors import ClientError
from fleettrio.config.paths import Paths
from fleettrio.errors import ConfigError, FleetTrioError
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host.store import RunStore, is_disk_full
from fleettrio.runs.model.records import UNFINISHED, RunError
from fleettrio.runs.runner.agents import AgentError
from fleettrio.runs.runner.attempts import Slot
from fleettrio.runs.runner.availability import Availability, Obstacle
from fleettrio.runs.runner.base_check import BaseCheck
from fleettrio.runs.runner.combining import Combiner
from fleettrio.runs.runner.logins import following_logins, save_logins
from fleettrio.runs.runner.trials import try_agents
from fleettrio.runs.runner.verifying import end_verification, queue_verification
from fleettrio.runs.runner.workspace import HALTING, Workspace

POLL_S = 0.25
RETRY_S = 5.0
MAX_TRIES = 3
STALL_S = 60.0
"""The time without progress after which a run stalls, and the time with progress after which the stall ends."""
LASTING_S = 5.0
"""The time after which a run stalls if the obstacle needs a person, or is known to outlast `STALL_S`."""
VERIFIER_WAIT_S = 900.0
"""How long a run stalls, in all, before it finishes without the rest of its verification."""


class Runner:
    """Works on one run. It stops at its end, or when its options change, and the daemon then starts the next."""

    def __init__(self, paths: Paths, token: str, store: RunStore) -> None:
        self._store = store
        self._run = store.run()
        self._repository = Repository(store.folder)
        self._workspace = Workspace(paths, store, self._repository, "all", self._run.check_profile)
        self._trial = Workspace(paths, store, self._repository, "trial", self._run.check_profile)
        self._combiner = Combiner(store, self._repository, self._workspace)
        self._slots = [Slot(paths, token, store, self._repository, agent) for agent in self._run.agents]
        self._is_done = threading.Event()
        self._concluded_revision = -1

    def run(self) -> None:
        with following_logins(self._run.builtin):
            self._run_to_end()

    def _run_to_end(self) -> None:
        with contextlib.suppress(OSError, FleetTrioError):  # each workspace then tries by itself
            Workspace.end_commands_of(self._workspaces())
        for workspace in self._workspaces():  # an earlier runner's commands no longer have their turn
            with contextlib.suppress(OSError, FleetTrioError):  # its next step tries again
                workspace.release()
        if self._run.state == "starting":
            self._start()
        run = self._store.run()
        if run.is_over:
            return
        profiles = {agent.name: agent.profile for agent in run.agents if agent.state == "ready"}
        availability = Availability(profiles, run.team)
        slots = [slot for slot in self._slots if slot.name in profiles]
        while self._work(slots, availability) and not self._finish():
            pass

    def halt(self, code: int) -> None:
        """End the running commands, and then this process. Any thread may call it."""
        HALTING.set()
        try:
            for workspace in self._workspaces() * 2:  # a command may have been starting
                end_commands(workspace.cwd)
            save_logins(self._run.builtin)
        finally:
            os._exit(code)

    def _workspaces(self) -> list[Workspace]:
        return [self._trial, self._workspace, *(each for slot in self._slots for each in (slot.worktree, slot.checker))]

    # --- starting

    def _start(self) -> None:
        base_check = BaseCheck(self._store, self._repository, self._trial, self._workspace)
        try:
            refusal = base_check.refusal() or try_agents(self._store, self._slots)
        except (OSError, FleetTrioError) as error:
            refusal = self._obstacle(error)
        with self._store.editing_run() as run:
            if not (refusal or run.is_abandoned):
                return run.enter("running")
        self._clean_up()
        refusal = refusal or Obstacle("cancelled")
        return self._store.enter("refused", refusal.reason, refusal.detail)

    # --- working

    def _work(self, slots: list[Slot], availability: Availability) -> bool:
        """Return True once every task has finished, or False if the options have changed."""
        self._is_done.clear()
        threads = [threading.Thread(target=self._serve, args=(slot, availability), daemon=True) for slot in slots]
        for thread in threads:
            thread.start()
        if not self._await_tasks(availability):
            return False
        self._is_done.set()
        for thread in threads:
            thread.join()
        return True

    def _serve(self, slot: Slot, availability: Availability) -> None:
        tries = 0
        while not self._is_done.is_set():
            try:
                if not slot.advance(availability):
                    self._is_done.wait(POLL_S)
                elif tries:
                    availability.report(slot.name)
                tries = 0
            except Exception as error:  # noqa: BLE001 - one task's files must not halt the other agents
                tries += 1
                availability.report(slot.name, obstacle := self._obstacle(error))
                slot.note(obstacle)
                if tries % MAX_TRIES == 0:
                    self._give_up(slot, obstacle, error)
                self._is_done.wait(RETRY_S)

    def _give_up(self, slot: Slot, obstacle: Obstacle, error: Exception) -> None:
        is_of_host = obstacle.reason != "runner-error" or isinstance(error, (ConfigError, RunError))
        try:
            slot.give_up(obstacle, is_of_host=is_of_host)
        except (OSError, FleetTrioError) as other:
            self._obstacle(other)

    def _obstacle(self, error: Exception) -> Obstacle:
        if isinstance(error, ClientError):  # the daemon has gone; the next runner connects again
            raise error
        is_expected = isinstance(error, (OSError, FleetTrioError))
        print(error if is_expected else "".join(traceback.format_exception(error)), file=sys.stderr)
        if is_disk_full(self._store.folder) or getattr(error, "errno", 0) in (errno.ENOSPC, errno.EDQUOT):
            return Obstacle("disk-full", str(error))
        if isinstance(error, AgentError) and error.reason == "paused":
            return Obstacle("paused", str(error))
        return Obstacle("runner-error", str(error) if is_expected else repr(error))

    def _await_tasks(self, availability: Availability) -> bool:
        """Wait until every task has finished, and combine them whenever none makes progress.

        Return False if the options have changed.
        """
        agreed_at = time.monotonic()
        waited_s = 0.0
        revision = self._store.run().revision
        while unfinished := self._store.numbers(*UNFINISHED):
            run = self._store.run()
            if run.options != self._run.options:
                return False
            obstacle = availability.stall()
            is_due = time.monotonic() - agreed_at > _patience_s(obstacle)
            if obstacle and (is_due or run.state == "stalled"):
                self._store.enter("stalled", obstacle.reason, obstacle.detail)
                if run.combined_revision != run.revision and obstacle.reason != "disk-full":
                    self._combiner.combine(is_last=False)
                if self._store.task(unfinished[0]).verifies:
                    waited_s += time.monotonic() - agreed_at
                if waited_s > VERIFIER_WAIT_S:
                    end_verification(self._store, obstacle.reason)
                agreed_at = time.monotonic()
            elif not obstacle and (is_due or run.state == "running" or run.revision != revision):
                self._store.enter("running")
                agreed_at = time.monotonic()
            revision = run.revision
            time.sleep(POLL_S)
        return True

    # --- finishing

    def _finish(self) -> bool:
        """Combine the tasks. Return False if more work follows, such as a settlement or a verification."""
        if self._store.numbers(*UNFINISHED):  # the operator has just added one
            return True
        run = self._store.run()
        if run.reason not in ("runner-error", "disk-full"):  # a fault that recurs is one stall
            self._store.enter("running", "combining")
        if run.revision != self._concluded_revision and self._settles_conflicts():
            return False
        self._clean_up()
        if run.revision != self._concluded_revision:  # a verifier changes no result
            if not self._combine():
                return False
            self._concluded_revision = run.revision
        if queue_verification(self._store):
            return False
        with self._store.editing_run() as run:
            is_current = run.combined_revision == run.revision == self._concluded_revision
            if is_current and not self._store.numbers(*UNFINISHED):
                run.enter("finished")
        return True

    def _settles_conflicts(self) -> bool:
        """Try to queue a settlement while the checkouts remain, since it would have to create them again."""
        with contextlib.suppress(OSError, FleetTrioError):  # as on a full disk, which the clean-up may cure
            return self._combiner.settles_conflicts()
        return False

    def _combine(self) -> bool:
        """Return False if that must be repeated, as after a settlement."""
        try:
            is_stored = self._combiner.combine(is_last=True)
        except OSError as error:
            if (obstacle := self._obstacle(error)).reason == "disk-full":
                self._store.enter("stalled", obstacle.reason, obstacle.detail)
            raise
        self._workspace.discard()
        return is_stored

    def _clean_up(self) -> None:
        for slot in self._slots:
            slot.remove()
        self._trial.discard()
        self._workspace.discard()


def _patience_s(obstacle: Obstacle | None) -> float:
    is_lasting = obstacle and (obstacle.reason in ("login", "credit") or obstacle.until > time.time() + STALL_S)
    return LASTING_S if is_lasting else STALL_S
