"""The `work.*` methods, by which `fetch` reads an agent's worktree. The agent takes no part, and may have exited."""

import dataclasses
import functools
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
import trio

from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size
from fleettrio._util.usertext import escaped
from fleettrio.config.paths import Paths
from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.daemon.agents.launch.worktree import find_worktree
from fleettrio.daemon.agents.launch.worktree_records import base_of, record_fetched
from fleettrio.daemon.agents.spawning import LaunchRunner, describe_removal
from fleettrio.daemon.methods.teams.transfers import CALL_S, Transfers, disk_errors
from fleettrio.daemon.methods.teams.worktrees import AgentWorktree, agent_worktrees
from fleettrio.daemon.runtime.executor import Executor
from fleettrio.daemon.socket.auth.callers import Caller
from fleettrio.daemon.socket.host_calls import HostCalls, Origin
from fleettrio.daemon.socket.jsonrpc import CallError
from fleettrio.daemon.socket.permissions import identity_of
from fleettrio.daemon.socket.service import Connection, Handler
from fleettrio.errors import FAILED, USAGE
from fleettrio.git.likely_secrets import by_name
from fleettrio.git.omissions import describe
from fleettrio.git.packing import Limit
from fleettrio.git.projects.packs import opened, present, write_pack
from fleettrio.git.projects.side_work import SideWork, side_work
from fleettrio.git.scope import Scope, project_scope
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.git.snapshot import commit_tree, omissions_of, take_snapshot
from fleettrio.ids import Gid
from fleettrio.schema import Done
from fleettrio.schema.files import Downloaded
from fleettrio.schema.projects import DownloadWork, Packed, PackWork, WorkFetched
from fleettrio.wire.gids import is_gid

_FIELDS = 32
"""The bytes of a download that are not its data."""


@dataclasses.dataclass(slots=True)
class _Work:
    packed: Packed | None = None
    commits: Sequence[str] = ()
    """What to record once the caller has the pack."""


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
        params.limit = self._limit
        packed = await self._forward("work.pack", params, Packed, caller)
        if packed.size > self._limit:
            text = f"the work has {format_size(packed.size)}, but this host's limit is {format_size(self._limit)}"
            raise CallError(USAGE, "files-oversize", text, "raise `[files] message_bytes` on this host")
        return packed

    async def download(self, params: DownloadWork, caller: Caller, _: Connection) -> Downloaded:
        return await self._forward("work.download", params, Downloaded, caller)

    async def fetched(self, params: WorkFetched, caller: Caller, _: Connection) -> Done:
        return await self._forward("work.fetched", params, Done, caller)

    async def _forward[R: msgspec.Struct](
        self, method: str, params: PackWork | DownloadWork | WorkFetched, result: type[R], caller: Caller
    ) -> R:
        if not is_gid(params.agent):
            raise CallError(USAGE, "usage", f"{params.agent!r} is not a global id", "call `team` first")
        host, by = self._calls.host(params.host), identity_of(caller)
        return await self._calls.call(host, method, params, result, by=by, agent=Gid(params.agent), limit_s=CALL_S)

    async def _pack(self, params: PackWork, origin: Origin) -> Packed:
        tree = self._worktree_of(origin.agent)
        folder = await self._folder_of(origin.agent, tree)
        with disk_errors(self._me):
            transfer = self._transfers.begin(origin, params.transfer, _Work())
        async with transfer.lock:
            if transfer.state.packed is None:
                write = functools.partial(self._write_pack, folder, bool(tree), params, transfer.file, origin.room)
                transfer.state = await trio.to_thread.run_sync(write, abandon_on_cancel=True)
            assert transfer.state.packed is not None
            return transfer.state.packed

    def _worktree_of(self, gid: Gid) -> AgentWorktree | None:
        return agent_worktrees(self._gateway, self._launches.launcher).get(gid)

    async def _folder_of(self, gid: Gid, tree: AgentWorktree | None) -> Path:
        """Return the agent's worktree, or else its working directory."""
        if tree is None:
            entity = self._gateway.roster.entities.get(gid)
            if entity is None or not entity.cwd:
                raise CallError(FAILED, "no-work-tree", "it has no working directory", "")
            return Path(entity.cwd)
        if tree.is_stopped:
            await self._launches.launcher.repair_worktree(tree.path)
        try:
            return find_worktree(tree.path, tree.path).path
        except LaunchError as error:
            error.hint = f"on {self._me}, copy what you need from that folder, and then delete it"
            raise

    def _write_pack(self, folder: Path, is_own: bool, params: PackWork, file: Path, room: int) -> _Work:
        """Pack the work in `folder`. Unless that `is_own` worktree of the agent, the rest of it may be a person's."""
        have = params.have
        base = base_of(folder) if is_own else ""
        limit = Limit(min(self._limit, params.limit or self._limit), "have the agent delete large files")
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
            scope = Scope(self._private) if is_own else project_scope(repo, folder, self._private, ())
            snapshot = take_snapshot(repo, repo.folder, scope, limit)
            since = next(iter(present(repo, [base] if base else []) or shared), "") or repo.git("mktree")
            changes = repo.diff("diff-tree", "-r", since, snapshot.commit)
            omitted = omissions_of(repo, snapshot, changes)
            packed = Packed(snapshot.commit, repo.head, base, 0, room - _FIELDS, describe(omitted))
            if named := [change.path for change in changes if change.status == "A" and by_name(Path(change.path))]:
                packed.omitted.append(f"adds likely secrets, which you may not want to merge: {name_list(named)}")
            commits = [snapshot.commit]
            side = side_work(repo, [base])
            if is_own and params.side_work:
                packed.branches = {escaped(name): tip for name, tip in side.branches.items()}
                packed.stashes = side.stashes
                packed.abandoned = _joined(repo, side.abandoned)
                commits += filter(None, (*side.commits, packed.abandoned))
            else:
                packed.omitted += _describe_omitted(side)
            packed.size = write_pack(repo, commits, shared, file, limit, thin=not params.is_partial)
            return _Work(packed, commits if have else ())  # an empty repository belongs to no project

    async def _download(self, params: DownloadWork, origin: Origin) -> Downloaded:
        transfer = self._transfers.get(origin, params.transfer)
        length = min(params.length, origin.room - _FIELDS)
        with disk_errors(self._me):
            return Downloaded(await trio.to_thread.run_sync(transfer.read, params.offset, length))

    async def _fetched(self, params: WorkFetched, origin: Origin) -> Done:
        transfer = self._transfers.get(origin, params.transfer)
        tree = self._worktree_of(origin.agent)
        with disk_errors(self._me):
            transfer.file.unlink(missing_ok=True)
            if not (tree and transfer.state.commits):
                return Done()
            record_fetched(tree.path, origin.host, transfer.state.commits)
        if not tree.is_stopped or tree.spawner_host not in ("", origin.host):
            return Done()
        return Done(describe_removal(await self._launches.launcher.drop_worktree(tree.path, origin.host)))


def _joined(repo: ScratchRepository, commits: list[str]) -> str | None:
    """Return one commit that leads to all of these, however many they are."""
    if len(commits) < 2:
        return next(iter(commits), None)
    return commit_tree(repo, f"{commits[0]}^{{tree}}", commits, "Abandoned commits")


def _describe_omitted(side: SideWork) -> Iterator[str]:
    if side.branches:
        yield f"omits other branches that it has worked on: {name_list(side.branches)}"
    if side.stashes:
        yield f"omits the repository's stash, of which {len(side.stashes)} may be its own"
