"""The `project.*` methods, which put a caller's commits into a repository on the host of its future agents."""

import secrets
from pathlib import Path

import trio

from fleettrio.core.agents.spawn_client import requester
from fleettrio.core.model.actions import Fail
from fleettrio.core.model.envelopes import human_of
from fleettrio.core.model.handlers import Refused
from fleettrio.daemon.agents.launch.launcher import resolve_cwd
from fleettrio.daemon.agents.launch.projects import note_returned
from fleettrio.daemon.agents.launch.worktree import check_source
from fleettrio.daemon.agents.spawning import LaunchRunner
from fleettrio.daemon.methods.teams.transfers import CALL_S, Transfers, disk_errors
from fleettrio.daemon.runtime.calls import NEW_CALL, CallFailed
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.git.projects.names import create_names
from fleettrio.git.projects.packs import import_pack, opened, present
from fleettrio.schema import Done
from fleettrio.schema.projects import ImportProject, NameCommits, Named, Offered, OfferProject, UploadProject
from fleettrio.wire.kinds import Kind

_FIELDS = 256
"""The bytes of an upload that are not its data."""


class ProjectMethods:
    """Both sides: the socket methods, and the host calls that they make."""

    def __init__(self, executor: Executor, calls: HostCalls, launches: LaunchRunner, folder: Path) -> None:
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me.host
        self._limit = executor.files.blobs.limits.message_bytes
        self._calls = calls
        self._launches = launches
        self._transfers = Transfers[Path](folder)
        """With the repository that each is for."""
        calls.serve("project.offer", OfferProject, self._offer)
        calls.serve("project.upload", UploadProject, self._upload)
        calls.serve("project.import", ImportProject, self._import)
        calls.serve("project.name", NameCommits, self._name)
        self._naming = trio.Lock()

    def methods(self) -> dict[str, Handler]:
        return {
            "project.offer": self.offer,
            "project.upload": self.upload,
            "project.import": self.import_,
            "project.name": self.name,
        }

    async def offer(self, params: OfferProject, caller: Caller, _: Connection) -> Offered:
        host, by = self._calls.host(params.host), identity_of(caller)
        if isinstance(refused := requester(NEW_CALL, self._gateway.roster, by, Kind.SPAWN), Fail):
            raise CallFailed(refused)
        offered = await self._calls.call(host, "project.offer", params, Offered, by=by)
        offered.limit = min(offered.limit, self._limit)
        return offered

    async def upload(self, params: UploadProject, caller: Caller, _: Connection) -> Done:
        return await self._calls.call(
            self._calls.host(params.host), "project.upload", params, Done, by=identity_of(caller)
        )

    async def import_(self, params: ImportProject, caller: Caller, _: Connection) -> Done:
        host, by = self._calls.host(params.host), identity_of(caller)
        return await self._calls.call(host, "project.import", params, Done, by=by, limit_s=CALL_S)

    async def name(self, params: NameCommits, caller: Caller, _: Connection) -> Named:
        host = self._calls.host(params.host)
        return await self._calls.call(host, "project.name", params, Named, by=identity_of(caller), limit_s=CALL_S)

    def _is_operator(self, origin: Origin) -> bool:
        return origin.by == human_of(self._gateway.settings.me.fleet_id, origin.host)

    async def _offer(self, params: OfferProject, origin: Origin) -> Offered:
        await self._launches.refresh_profiles()
        try:
            if params.profile or not self._is_operator(origin):
                self._gateway.spawns.admission.check_project(params.profile, origin.host, origin.by)
        except Refused as refused:
            hint = refused.hint or "`fleettrio list` shows the profiles"
            tool_hint = refused.hint or "fleet_list shows the profiles"
            raise CallError(FAILED, refused.reason, refused.detail, hint, tool_hint) from None
        launcher = self._launches.launcher
        with disk_errors(self._me):
            if params.cwd:
                profile = self._launches.profiles.get(params.profile)
                repository = await trio.to_thread.run_sync(resolve_cwd, params.cwd, profile.roots)
                check_source(repository, launcher.worktree_folder)
            else:
                repository = await launcher.projects.prepare(params.project, params.name, params.user, params.email)
            self._transfers.begin(origin, name := secrets.token_hex(16), repository)
        shared, is_partial = await trio.to_thread.run_sync(_inspect, repository, params.commits, abandon_on_cancel=True)
        return Offered(name, shared, self._limit, self._calls.room(self._me) - _FIELDS, is_partial)

    async def _upload(self, params: UploadProject, origin: Origin) -> Done:
        transfer = self._transfers.get(origin, params.transfer)
        if params.offset + len(params.data) > self._limit:
            raise CallError(USAGE, "files-oversize", f"the pack is over the limit of {self._me}", "")
        with disk_errors(self._me):
            await trio.to_thread.run_sync(transfer.write, params.offset, params.data)
        return Done()

    async def _import(self, params: ImportProject, origin: Origin) -> Done:
        transfer = self._transfers.get(origin, params.transfer)
        async with transfer.lock:
            await trio.to_thread.run_sync(_import, transfer.state, transfer.file, params.commit, abandon_on_cancel=True)
        return Done()

    async def _name(self, params: NameCommits, origin: Origin) -> Named:
        repository = self._transfers.get(origin, params.transfer).state
        if not self._launches.launcher.projects.id_of(repository / ".git"):
            return Named([*params.refs])  # a clone's names are its owner's
        async with self._naming:
            return await trio.to_thread.run_sync(_name, repository, params, self._is_operator(origin))


def _name(repository: Path, params: NameCommits, is_operator: bool) -> Named:
    with opened(repository) as repo:
        left = create_names(repo, params, may_move=is_operator)
        note_returned(repo.common_dir, {commit for ref, commit in params.refs.items() if ref not in left})
    return Named(left)


def _inspect(repository: Path, commits: list[str]) -> tuple[list[str], bool]:
    with opened(repository) as repo:
        return present(repo, commits), repo.is_partial


def _import(repository: Path, pack: Path, commit: str) -> None:
    """Import the pack, unless an earlier call did."""
    try:
        with opened(repository) as repo:
            if not present(repo, [commit]):
                import_pack(repo, pack, commit)
    finally:
        pack.unlink(missing_ok=True)
