"""The `work.*` methods, by which `fetch` reads an agent's worktree. The agent takes no part, and may have exited."""

from __future__ import annotations

import dataclasses
import functools
from pathlib import Path
from typing import TypeVar

import msgspec
import trio

from fleettrio._util.sizes import format_size
from fleettrio.attachments.omissions import describe, name_list
from fleettrio.attachments.packing import Limit
from fleettrio.attachments.projects.packs import opened, present, write_pack
from fleettrio.attachments.scope import Scope
from fleettrio.attachments.scratch_repository import ScratchRepository
from fleettrio.attachments.snapshot import omissions_of, take_snapshot
from fleettrio.config.paths import Paths
from fleettrio.daemon.api.auth.callers import Caller
from fleettrio.daemon.api.server.host_calls import HostCalls, Origin
from fleettrio.daemon.api.server.listener import CallError, Connection, Handler
from fleettrio.daemon.api.server.permissions import identity_of
from fleettrio.daemon.api.teams.transfers import CALL_S, Transfers, disk_errors
from fleettrio.daemon.launch.worktree import base_of, find_worktree, record_fetched
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.runtime.tasks.launch import LaunchRunner, describe_removal
from fleettrio.errors import FAILED, USAGE
from fleettrio.ids import Gid
from fleettrio.schema import Done
from fleettrio.schema.files import Downloaded
from fleettrio.schema.projects import DownloadWork, Packed, PackWork, WorkFetched
from fleettrio.wire.gids import is_gid

__all__ = ("WorkMethods",)

R = TypeVar("R", bound=msgspec.Struct)

_FIELDS = 32
"""The bytes of a download that are not its data."""


@dataclasses.dataclass(slots=True)
class _Work:
    packed: Packed | None = None


class WorkMethods:
    """Both sides: the socket methods, and the host calls that they make."""

    def __init__(self, executor: Executor, calls: HostCalls, launches: LaunchRunner, paths: Paths) -> None:
        self._gateway = executor.gateway
        self._me = executor.gateway.settings.me.host
        self._limit = executor.files.blobs.limits.message_bytes
        self._calls = calls
        self._launches = launches
        self._private = (paths.config_dir, paths.keys_dir, paths.state_dir)
        self._transfers = Transfers[_Work](paths.packs_dir / "out")
        calls.serve("work.pack", PackWork, self._pack)
        calls.serve("work.download", DownloadWork, self._download)
        calls.serve("work.fetched", WorkFetched, self._fetched)

    def methods(self) -> dict[str, Handler]:
        return {"work.pack": self.pack, "work.download": self.download, "work.fetched": self.fetched}

    async def pack(self, params: PackWork, caller: Caller, _: Connection) -> Packed:
        packed = await self._forward("work.pack", params, Packed, caller)
        if packed.size > self._limit:
            text = f"the work has {format_size(packed.size)}, but this host's limit is {format_size(self._limit)}"
            raise CallError(USAGE, "files-oversize", text, "raise `[files] message_bytes` on this host")
        return packed

    async def download(self, params: DownloadWork, caller: Caller, _: Connection) -> Downloaded:
        return await self._forward("work.download", params, Downloaded, caller)

    async def fetched(self, params: WorkFetched, caller: Caller, _: Connection) -> Done:
        return await self._forward("work.fetched", params, Done, caller)

    async def _forward(
        self, method: str, params: PackWork | DownloadWork | WorkFetched, result: type[R], caller: Caller
    ) -> R:
        if not is_gid(params.agent):
            raise CallError(USAGE, "usage", f"{params.agent!r} is not a global id", "call `team` first")
        host, by = self._calls.host(params.host), identity_of(caller)
        return await self._calls.call(host, method, params, result, by=by, agent=Gid(params.agent), limit_s=CALL_S)

    async def _pack(self, params: PackWork, origin: Origin) -> Packed:
        folder, base = self._folder_of(origin.agent)
        with disk_errors(self._me):
            transfer = self._transfers.begin(origin, params.transfer, _Work())
        async with transfer.lock:
            if transfer.state.packed is None:
                write = functools.partial(self._write_pack, folder, base, params, transfer.file, origin.room)
                transfer.state.packed = await trio.to_thread.run_sync(write, abandon_on_cancel=True)
            assert transfer.state.packed is not None
            return transfer.state.packed

    def _folder_of(self, gid: Gid) -> tuple[Path, str]:
        """Return the agent's worktree or else its working directory, and the commit at which the former began."""
        spawn, entity = self._gateway.spawns.rows.get(gid), self._gateway.roster.entities.get(gid)
        if spawn and spawn.tree and (tree := Path(spawn.tree)).is_dir():
            return find_worktree(tree, tree).path, base_of(tree)
        if entity is None or not entity.cwd:
            raise CallError(FAILED, "no-work-tree", "it has no working directory", "")
        return Path(entity.cwd), ""

    def _write_pack(self, folder: Path, base: str, params: PackWork, file: Path, room: int) -> Packed:
        have, thin = params.have, not params.is_partial
        with opened(folder, confined=self._launches.profiles.has_sandboxes) as repo:
            if not repo.head:
                raise CallError(FAILED, "no-work-tree", "its repository has no commit", "")
            if not (shared := present(repo, have)) and have:
                text = "it works in a repository that has no commit in common with this one"
                raise CallError(
                    FAILED,
                    "other-project",
                    text,
                    "`fleettrio list` shows its project; fetch from there",
                    "ask the agent for its directory, and fetch in a clone of that project",
                )
            limit = Limit(self._limit, "have the agent delete large files")
            snapshot = take_snapshot(repo, repo.folder, Scope(self._private), limit)
            size = write_pack(repo, [snapshot.commit], shared, file, limit, thin=thin)
            since = next(iter(present(repo, [base] * bool(base)) or shared), "") or repo.git("mktree")
            omitted = omissions_of(repo, snapshot, repo.diff("diff-tree", "-r", since, snapshot.commit))
            return Packed(
                snapshot.commit, repo.head, base, size, room - _FIELDS, [*describe(omitted), *_elsewhere(repo)]
            )

    async def _download(self, params: DownloadWork, origin: Origin) -> Downloaded:
        with disk_errors(self._me), self._transfers.get(origin, params.transfer).file.open("rb") as file:
            file.seek(params.offset)
            return Downloaded(await trio.to_thread.run_sync(file.read, min(params.length, origin.room - _FIELDS)))

    async def _fetched(self, params: WorkFetched, origin: Origin) -> Done:
        transfer, spawn = self._transfers.get(origin, params.transfer), self._gateway.spawns.rows.get(origin.agent)
        with disk_errors(self._me):
            transfer.file.unlink(missing_ok=True)
            if not (spawn and spawn.tree and transfer.state.packed and await trio.Path(spawn.tree).is_dir()):
                return Done()
            record_fetched(Path(spawn.tree), transfer.state.packed.commit)
        if spawn.state.is_in_use:
            return Done()
        return Done(describe_removal(await self._launches.launcher.drop_worktree(Path(spawn.tree))))


def _elsewhere(repo: ScratchRepository) -> list[str]:
    """Describe the work that the agent has put aside, and that stays in its repository."""
    visited = set(repo.query("rev-list", "--walk-reflogs", "HEAD").split())
    listed = repo.query("for-each-ref", "--no-merged=HEAD", "--format=%(objectname) %(refname:short)", "refs/heads")
    branches = [name for tip, name in map(str.split, listed.splitlines()) if tip in visited]
    stashes = repo.query("rev-list", "--walk-reflogs", "--parents", "refs/stash", "--", empty_on=(128,)).splitlines()
    count = sum(line.split()[1] in visited for line in stashes)
    phrases = [f"omits other branches that it has worked on: {name_list(branches)}"] * bool(branches)
    return phrases + [f"omits the repository's stash, of which {count} may be its own"] * bool(count)
