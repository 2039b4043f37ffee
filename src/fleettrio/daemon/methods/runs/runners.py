"""Keep one runner going for each unfinished run, and remove the runs that have expired."""

import collections
import contextlib
import dataclasses
import subprocess
import sys
from collections.abc import Mapping

import trio

from fleettrio._util.environment import inheritable
from fleettrio._util.files import is_folder, remove_tree
from fleettrio._util.observe import get_logger
from fleettrio.config.paths import Paths
from fleettrio.daemon.methods.agents.delegates import Delegates
from fleettrio.daemon.methods.runs.idle_sleep import kept_awake
from fleettrio.daemon.runtime.isolation import isolated
from fleettrio.errors import FleetTrioError
from fleettrio.ids import HostId
from fleettrio.runs.host import upkeep
from fleettrio.runs.host.store import RunStore, run_folders, stored_runs
from fleettrio.runs.host.views import summary, unreadable
from fleettrio.runs.model.records import UNFINISHED, Run, RunError, now_ms
from fleettrio.schema.runs import RunSummary

KEEP_MS = 14 * 86_400_000
"""How long a run stays after its results were fetched, even if its work is merged or dropped."""
_SCAN_S = 300.0
_MIN_RETRY_S = 0.5
_MAX_RETRY_S = 30.0
_STALL_FAILURES = 5
_STEADY_S = 600.0
"""A runner that lasts this long has got past the earlier failures."""
_END_S = 3.0
_ERROR_BYTES = 4_096

log = get_logger("runs")


@dataclasses.dataclass(slots=True)
class _Supervisor:
    run: Run
    scope: trio.CancelScope = dataclasses.field(default_factory=trio.CancelScope)
    ended: trio.Event = dataclasses.field(default_factory=trio.Event)


class Runners:
    """The runs of this host. `env` is the daemon's environment."""

    def __init__(self, paths: Paths, host: str, delegates: Delegates, env: Mapping[str, str]) -> None:
        self.folder = paths.runs_dir
        self.lock = trio.Lock()
        """Held while a run is created, changed or removed."""
        self._host = host
        self._delegates = delegates
        self._env = inheritable(env)
        self._changed = trio.Event()
        self._supervised: dict[str, _Supervisor] = {}
        self._damaged: dict[str, RunError] = {}
        self._stops = collections.defaultdict[str, trio.Event](trio.Event)
        """Set for each run that its operator has stopped, until it is over."""

    def store(self, run_id: str) -> RunStore:
        store = self._existing(run_id)
        if damage := self._damaged.get(run_id):
            raise RunError(damage.reason, str(damage), damage.hint)
        return store

    def _existing(self, run_id: str) -> RunStore:
        if not (run_id.isalnum() and is_folder(self.folder / run_id)):
            text = f"{self._host} has no such run; it may have expired, or been pruned"
            raise RunError("no-such-run", text, "the branches that you have fetched remain")
        return RunStore(self.folder / run_id)

    def summaries(self, project: str = "") -> list[RunSummary]:
        """Describe the runs of `project` or of all, newest first, and every run that is `UNREADABLE`. Blocks."""
        found = []
        for store in map(RunStore, run_folders(self.folder)):
            with contextlib.suppress(FileNotFoundError):  # it has just been removed
                try:
                    self.store(store.folder.name)
                    run = store.run()
                    if project in ("", run.project) and not run.is_abandoned:
                        found.append(summary(store, self._host))
                except RunError:
                    found.append(unreadable(store, self._host))
        return sorted(found, key=lambda run: run.created_at, reverse=True)

    def wake(self) -> None:
        """Look at the runs again."""
        self._changed.set()

    def note_stop(self, run_id: str) -> None:
        """End a run whose tasks have been cancelled, even if its runner always fails."""
        self._stops[run_id].set()

    async def halt_if_damaged(self, run_id: str) -> RunError | None:
        """End all that works for a run if its database cannot be read, and return the damage."""
        damage = await trio.to_thread.run_sync(upkeep.damage_of, self._existing(run_id))
        if damage is None:
            self._damaged.pop(run_id, None)
        elif run_id not in self._damaged:
            log.error("run damaged", run=run_id, problem=str(damage))
            if supervisor := self._supervised.get(run_id):
                supervisor.scope.cancel()
                await supervisor.ended.wait()
            await self._end_processes(run_id, supervisor.run.folder if supervisor else "")
            self._damaged[run_id] = damage
            self.wake()
        return damage

    async def _end_processes(self, run_id: str, subfolder: str) -> None:
        try:
            await self._delegates.retire(f"run-{run_id[:8]}")  # `Run.runner_name`, without the record
        finally:
            await trio.to_thread.run_sync(upkeep.end_processes, self.folder / run_id, subfolder)

    async def remove(self, run_id: str, *, is_named: bool = False) -> bool:
        """Delete a run, unless it is still needed."""
        async with self.lock:
            store = self.store(run_id)
            run = await trio.to_thread.run_sync(store.run)
            if not await trio.to_thread.run_sync(lambda: upkeep.may_remove(store, is_named=is_named)):
                return False
            await self._delegates.retire(run.runner_name)
            await trio.to_thread.run_sync(remove_tree, store.folder.rename(self.folder / f".{run_id}"))
        return True

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Supervise the runners until cancelled, which ends them but not their agents."""
        task_status.started()
        async with trio.open_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                with isolated("runs"):
                    for run in await self._scan() if self.folder.exists() else ():
                        self._supervised[run.id] = _Supervisor(run)
                        nursery.start_soon(self._supervise, self._supervised[run.id])
                with trio.move_on_after(_SCAN_S):
                    await self._changed.wait()

    async def _scan(self) -> list[Run]:
        """Clean up, and return the runs that need a runner."""
        stored = await trio.to_thread.run_sync(stored_runs, self.folder)
        folders = await trio.to_thread.run_sync(run_folders, self.folder)
        unsettled = {folder.name for folder in folders}.difference(run.id for run in stored if run.is_over)
        for run_id in unsettled.union(self._supervised, self._damaged):
            with isolated("runs", run_id):
                if (self.folder / run_id).exists():
                    await self.halt_if_damaged(run_id)
        runs = [run for run in stored if run.id not in self._supervised and run.id not in self._damaged]
        for run in (run for run in runs if run.is_over):
            self._stops.pop(run.id, None)
            with isolated("runs", run.name):
                await self._delegates.retire(run.runner_name)
                if run.is_abandoned or 0 < run.fetched_at < now_ms() - KEEP_MS:
                    await self.remove(run.id)
        with isolated("runs"):
            async with self.lock:
                for partial in self.folder.glob(".*/"):
                    await trio.to_thread.run_sync(remove_tree, partial)
        return [run for run in runs if not run.is_over]

    async def _supervise(self, supervisor: _Supervisor) -> None:
        with supervisor.scope:
            async with kept_awake(self._env):
                await self._keep_running(supervisor.run)
        del self._supervised[supervisor.run.id]
        supervisor.ended.set()
        self.wake()

    async def _keep_running(self, run: Run) -> None:
        failures = 0
        while True:
            started = trio.current_time()
            try:
                problem = await self._run_once(run)
            except (OSError, FleetTrioError, trio.BrokenResourceError) as error:
                problem = f"cannot start the runner: {error}"
            if not problem or not (self.folder / run.id).exists():
                return
            failures = failures + 1 if trio.current_time() - started < _STEADY_S else 1
            log.warning("runner failed", run=run.name, problem=problem)
            self.wake()  # its database may be damaged
            try:
                if failures >= _STALL_FAILURES and await self._stand_in(run, problem):
                    return
            except (OSError, FleetTrioError) as error:
                log.warning("run not updated", run=run.name, problem=str(error))
            await trio.sleep(_MIN_RETRY_S)
            with trio.move_on_after(min((failures - 1) * _MIN_RETRY_S, _MAX_RETRY_S)):
                await self._stops[run.id].wait()

    async def _stand_in(self, run: Run, problem: str) -> bool:
        """Record that a runner keeps failing, and carry out a stop in its place. Return whether the run is over."""
        store = self.store(run.id)
        cancelled = await trio.to_thread.run_sync(lambda: [task.is_cancelled for task in store.tasks(*UNFINISHED)])
        if not all(cancelled):
            self._stops.pop(run.id, None)
        elif cancelled:  # perhaps before the daemon restarted
            self.note_stop(run.id)
        is_over = await trio.to_thread.run_sync(_stall, store, problem)
        if is_over or self._stops[run.id].is_set():
            await self._end_processes(run.id, run.folder)
            if not is_over:
                await trio.to_thread.run_sync(upkeep.force_stop, store, problem)
        return (await trio.to_thread.run_sync(store.run)).is_over

    async def _run_once(self, run: Run) -> str:
        """Start a runner and wait for it. Return its last error if it fails."""
        folder = self.folder / run.id
        profiles = {agent.profile for agent in run.agents}
        token = await self._delegates.enrol(run.runner_name, profiles, folder / "checkouts", HostId(run.operator_host))
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", "fleettrio.runs", folder],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=self._env,
            start_new_session=True,
        )
        assert process.stdin is not None
        assert process.stderr is not None
        errors = b""
        try:
            async with process.stdin, process.stderr:
                await process.stdin.send_all(f"{token}\n".encode())
                async for data in process.stderr:
                    errors = (errors + data)[-_ERROR_BYTES:]
                    if text := data[-_ERROR_BYTES:].decode(errors="replace").strip():
                        log.warning("runner error", run=run.name, text=text)
        finally:
            with trio.move_on_after(_END_S, shield=True):
                await process.wait()
            process.kill()
        code = await process.wait()
        last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
        return (last_line or f"the runner exited with code {code}") if code else ""


def _stall(store: RunStore, problem: str) -> bool:
    """Show a runner's failure on its run, and return whether the run is over."""
    with store.editing_run() as run:
        if not run.is_over:
            run.enter("refused" if run.state == "starting" else "stalled", "runner-error", problem)
    return run.is_over
