"""The `run.*` methods. Each is a host call of an operator who manages the host, or of an agent that reads for them."""

import dataclasses
import functools
import os
import secrets
from collections.abc import Awaitable, Callable
from pathlib import Path, PurePosixPath
from typing import Any

import msgspec
import trio

from fleettrio._util.answers import shorten
from fleettrio._util.phrases import counted
from fleettrio.config.decoding import describe_error
from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.launch.launcher import resolve_cwd
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.fleet.ssh.keeper import SshLinks
from fleettrio.daemon.methods.runs.pruning import prune_run
from fleettrio.daemon.methods.runs.readers import READING, readable_project, refusal
from fleettrio.daemon.methods.runs.releases import UnknownRelease, check_same_release
from fleettrio.daemon.methods.runs.runners import Runners
from fleettrio.daemon.methods.teams.transfers import CALL_S, Transfers, disk_errors
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import operator_only
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.deploy.services.catalogue import platform_manager
from fleettrio.deploy.services.logout import check_logout
from fleettrio.errors import USAGE, FleetTrioError
from fleettrio.runs.git.repository import Repository
from fleettrio.runs.host import branch_updates, edits, packing, results, starting, upkeep, views
from fleettrio.runs.host.boundary import describe_boundary
from fleettrio.runs.host.updates import extra_options
from fleettrio.schema import Done, Orphan, runs
from fleettrio.schema.files import PIECE_BYTES, Downloaded
from fleettrio.schema.projects import UploadProject

_Step = Callable[[Any, Origin], Awaitable[msgspec.Struct]]

_FIELDS = 256
"""The bytes of a piece or a diff that are not its data."""
_SUMMARY_BYTES = 1_024


@dataclasses.dataclass(slots=True)
class _Results:
    """What the calls of one transfer have returned, since they may be repeated."""

    started: runs.StartedRun | None = None
    packed: runs.PackedRun | None = None
    run: str = ""
    revision: int | None = None


class RunMethods:
    """Both sides: the socket methods, and the host calls that they make."""

    def __init__(
        self,
        paths: Paths,
        executor: Executor,
        calls: HostCalls,
        launches: LaunchRunner,
        runners: Runners,
        links: SshLinks,
    ) -> None:
        self._executor = executor
        self._links = links
        self._paths = paths
        self._me = executor.gateway.settings.me.host
        self._limit = executor.files.blobs.limits.message_bytes
        self._roster = executor.gateway.roster
        self._calls = calls
        self._launches = launches
        self._runners = runners
        self._transfers = Transfers[_Results](paths.packs_dir / "runs")
        handlers: dict[str, _Step] = {
            "run.prepare": self._prepare,
            "run.upload": self._upload,
            "run.start": self._start,
            "run.list": self._list,
            "run.show": self._show,
            "run.results": self._results,
            "run.task": self._task,
            "run.diff": self._diff,
            "run.change": self._change,
            "run.update": self._update,
            "run.stop": self._stop,
            "run.pack": self._pack,
            "run.download": self._download,
            "run.fetched": self._fetched,
            "run.merged": self._merged,
            "run.prune": self._prune,
        }
        for method, (params, _) in runs.METHODS.items():
            calls.serve(method, params, functools.partial(self._serve, method, handlers[method]))

    def methods(self) -> dict[str, Handler]:
        action = "start, change or fetch runs"
        table = {name: operator_only(functools.partial(self._forward, name), action) for name in runs.METHODS}
        return table | {name: functools.partial(self._read, name) for name in READING}

    async def _read(self, method: str, params: Any, caller: Caller, connection: Connection) -> Any:
        if not caller.is_operator:
            project = await readable_project(caller, connection, self._roster)
            if method == "run.list":
                params = runs.ListRuns(params.host, project)
            else:
                view = await self._forward("run.show", runs.ShowRun(params.host, params.run, 0), caller, connection)
                if view.summary.project != project:
                    raise refusal()
        return await self._forward(method, params, caller, connection)

    async def _forward(self, method: str, params: Any, _caller: Caller, _connection: Connection) -> Any:
        host = self._calls.host(params.host)
        if not runs.serves_stop(method, params):
            try:
                check_same_release(host, self._executor, self._links)
            except UnknownRelease:  # a harmless call says why the host cannot be reached, or outlasts its heartbeat
                await self._calls.call(host, "run.list", runs.ListRuns(host), runs.Runs, limit_s=CALL_S)
                check_same_release(host, self._executor, self._links)
        return await self._calls.call(host, method, params, runs.METHODS[method][1], limit_s=CALL_S)

    async def _serve(self, method: str, step: _Step, params: Any, origin: Origin) -> msgspec.Struct:
        if not runs.serves_stop(method, params):
            check_same_release(origin.host, self._executor, self._links)
        return await step(params, origin)

    async def _on_disk[T](self, function: Callable[..., T], *arguments: object) -> T:
        with disk_errors(self._me):
            return await trio.to_thread.run_sync(function, *arguments)

    async def _edit[T](self, function: Callable[..., T], *arguments: object) -> T:
        async with self._runners.lock:
            try:
                return await self._on_disk(function, *arguments)
            finally:
                self._runners.wake()

    # --- starting

    async def _prepare(self, params: runs.PrepareRun, origin: Origin) -> runs.PreparedRun:
        await self._launches.refresh_profiles()
        profiles = self._launches.profiles.for_run(params.profiles, params.verifier)
        with disk_errors(self._me):
            self._transfers.begin(origin, name := secrets.token_hex(16), _Results())
        piece = min(self._calls.room(self._me) - _FIELDS, PIECE_BYTES)
        survives_reboot = await self._on_disk(self._starts_at_boot)
        logout_fix = await self._on_disk(self._logout_fix)
        return runs.PreparedRun(self._me, profiles, name, piece, survives_reboot, logout_fix, self._limit)

    def _logout_fix(self) -> str:
        return next((check.fix for check in check_logout(self._paths, self._launches.env, os.getpid())), "")

    def _starts_at_boot(self) -> bool:
        try:
            manager = platform_manager(self._paths, self._launches.env)
            return "daemon" in manager.installed() and manager.starts_at_boot()
        except FleetTrioError:
            return False

    async def _upload(self, params: UploadProject, origin: Origin) -> Done:
        if params.offset + len(params.data) > max(runs.MAX_REQUEST_BYTES, self._limit):
            raise CallError(USAGE, "oversize", "the tasks and included files are too large", "split the run")
        await self._on_disk(self._transfers.get(origin, params.transfer).write, params.offset, params.data)
        return Done()

    async def _start(self, params: runs.RunTransfer, origin: Origin) -> runs.StartedRun:
        transfer = self._transfers.get(origin, params.transfer)
        async with transfer.lock:
            if transfer.state.started is None:
                try:
                    transfer.state.started = await self._create(await self._on_disk(_read, transfer.file), origin)
                finally:
                    transfer.file.unlink(missing_ok=True)
        return transfer.state.started

    async def _create(self, request: runs.RunRequest, origin: Origin) -> runs.StartedRun:
        earlier = await self._on_disk(starting.run_to_update, self._runners.folder, request, origin.host)
        verifier = extra_options(runs.ExtraOptions(), request).verifier
        profiles = self._launches.profiles.for_run(earlier.team if earlier else request.profiles, verifier)
        if request.cwd:
            source = await self._on_disk(resolve_cwd, request.cwd, self._launches.profiles.get(profiles[0].name).roots)
        else:
            source = self._launches.launcher.projects.find(request.project)
        started = await self._edit(starting.start, self._runners.folder, source, request, profiles, origin.host)
        await self._on_disk(describe_boundary, started, self._runners.store(started.id), self._paths)
        return started

    # --- reading and changing

    async def _list(self, params: runs.ListRuns, origin: Origin) -> runs.Runs:
        stored = await self._on_disk(self._runners.summaries, params.project)
        found = [run for run in stored if run.state != views.UNREADABLE]
        listed = found[: origin.room // _SUMMARY_BYTES]
        return runs.Runs(listed, len(found) - len(listed))

    async def _show(self, params: runs.ShowRun, origin: Origin) -> runs.RunView:
        return await self._on_disk(views.page, self._runners.store(params.run), self._me, params.first, origin.room)

    async def _results(self, params: runs.ShowRun, origin: Origin) -> runs.RunResults:
        return await self._on_disk(results.page, self._runners.store(params.run), self._me, params.first, origin.room)

    async def _task(self, params: runs.OneTask, origin: Origin) -> runs.TaskDetail:
        return await self._on_disk(views.detail, self._runners.store(params.run), params.n, origin.room)

    async def _diff(self, params: runs.OneTask, origin: Origin) -> runs.TaskDiff:
        store = self._runners.store(params.run)
        task = await self._on_disk(store.task, params.n, runs.MAX_TASKS)
        if not task.commit:
            return runs.TaskDiff("")
        diff = Repository(store.folder).diff
        return runs.TaskDiff(await self._on_disk(diff, task.origin, task.commit, origin.room - _FIELDS))

    async def _change(self, params: runs.ChangeTask, origin: Origin) -> Done:
        store = self._runners.store(params.run)
        if params.action == "again":
            self._launches.profiles.for_run((await self._on_disk(store.run)).team)
        return Done(shorten(await self._edit(edits.change, store, params), (origin.room - _FIELDS) // 4))

    async def _update(self, params: runs.UpdateRun, origin: Origin) -> Done:
        transfer = self._transfers.get(origin, params.transfer)
        async with transfer.lock:
            if not transfer.state.run:
                await self._edit(branch_updates.update_branch, self._runners.store(params.run), params, transfer.file)
                transfer.state.run = params.run
                transfer.file.unlink()
        return Done()

    async def _stop(self, params: runs.OneRun, _: Origin) -> Done:
        if await self._runners.halt_if_damaged(params.run):
            return Done("ended its agents")
        count = await self._edit(edits.stop, self._runners.store(params.run))
        self._runners.note_stop(params.run)
        return Done(f"cancelled {counted(count, 'unfinished task')}")

    # --- fetching

    async def _pack(self, params: runs.PackRun, origin: Origin) -> runs.PackedRun:
        store = self._runners.store(params.run)
        with disk_errors(self._me):
            transfer = self._transfers.begin(origin, params.transfer, _Results(run=params.run))
        state = transfer.state
        async with transfer.lock:
            if state.packed is None:
                piece = min(origin.room - _FIELDS, PIECE_BYTES)
                packed, state.revision = await self._on_disk(
                    packing.pack, store, params, transfer.file, self._limit, piece
                )
                state.packed = packed
        return state.packed

    async def _download(self, params: runs.DownloadRun, origin: Origin) -> Downloaded:
        transfer = self._transfers.get(origin, params.transfer)
        return Downloaded(await self._on_disk(transfer.read, params.offset, min(params.length, origin.room - _FIELDS)))

    async def _fetched(self, params: runs.RunTransfer, origin: Origin) -> Done:
        transfer = self._transfers.get(origin, params.transfer)
        transfer.file.unlink(missing_ok=True)
        if transfer.state.revision is None:
            return Done()
        store = self._runners.store(transfer.state.run)
        await self._edit(packing.note_fetched, store, transfer.state.revision)
        return Done(await self._on_disk(upkeep.files_left, store.folder))

    # --- removing

    async def _merged(self, params: runs.MergedRun, _: Origin) -> Done:
        async with self._runners.lock:  # an expiry waits for the next scan, since the caller may still need the run
            await self._on_disk(upkeep.note_merged, self._runners.store(params.run), params)
        return Done()

    async def _prune(self, params: runs.PruneRun, _: Origin) -> Orphan:
        return await prune_run(self._runners, params.run, remove=params.take, is_named=True)


def _read(path: Path) -> runs.RunRequest:
    try:
        with path.open("rb") as file:
            request = msgspec.msgpack.decode(file.read(runs.MAX_REQUEST_BYTES), type=runs.RunRequest)
    except msgspec.ValidationError as error:
        text = f"the run's description is invalid: {describe_error(error)}"
        raise CallError(USAGE, "malformed", text, "correct the value and try again") from None
    except (FileNotFoundError, msgspec.DecodeError) as error:
        raise CallError(USAGE, "malformed", f"the run's description is invalid: {error}", "upload it again") from None
    if {"/", "//", "..", ".git"}.intersection(PurePosixPath(request.folder).parts):
        raise CallError(USAGE, "usage", f"{request.folder!r} is not a folder of the project", "give a relative path")
    return request
