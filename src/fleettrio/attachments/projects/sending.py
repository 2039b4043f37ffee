"""Send the caller's worktree to the host on which agents will work on it. The caller's repository does not change."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from fleettrio._util.sizes import format_size
from fleettrio.attachments.base import Call, FileError, Progress, no_progress
from fleettrio.attachments.git_secrets import secret_in_history
from fleettrio.attachments.likely_secrets import own_tokens, secret_error
from fleettrio.attachments.omissions import describe
from fleettrio.attachments.projects.packs import first_commit, opened, sample_history, write_pack
from fleettrio.attachments.projects.pieces import in_pieces, persist
from fleettrio.attachments.scratch_repository import UNSHALLOW, ScratchRepository
from fleettrio.attachments.snapshot import omissions_of, take_snapshot
from fleettrio.config.paths import Paths
from fleettrio.schema.projects import ImportProject, Offered, OfferProject, UploadProject
from fleettrio.schema.spawns import Spawn, StartPoint

__all__ = ("SentProject", "send_project")

_CLONE = "clone the repository on {}, and name that clone with --cwd"


class SentProject(NamedTuple):
    """Where agents can start, and what their spawner should know."""

    start: StartPoint
    size: int
    notes: list[str]


def send_project(
    call: Call, directory: str, spawn: Spawn, paths: Paths, *, confined: bool = False, progress: Progress = no_progress
) -> SentProject:
    """Give the host of `spawn` what it lacks of the worktree that contains `directory`. Raises `FleetTrioError`.

    `confined` is as for `attachments.handover.build_handover`.
    """
    host = spawn.host or "this host"
    with opened(directory, confined=confined) as repo:
        if not repo.head:
            raise FileError(f"{repo.tree} has no commit yet", reason="no-work-tree", hint="make a first commit")
        if repo.is_shallow and not spawn.cwd:
            hint = f"run `{UNSHALLOW}`, or {_CLONE.format(host)}"
            raise FileError(f"{repo.tree} is a shallow clone", reason="shallow-clone", hint=hint)
        here, tokens = Path(directory).resolve(), own_tokens(paths) if confined else ()
        private = (paths.config_dir, paths.keys_dir, paths.state_dir)
        snapshot = take_snapshot(repo, repo.folder, private, here if confined else None, tokens)
        start = StartPoint(first_commit(repo), snapshot.commit, _folder(repo, snapshot.commit, here))
        offered: Offered = call("project.offer", _offer(repo, spawn, start))
        base = next((each for each in offered.shared if each != snapshot.commit or each == repo.head), "")
        if spawn.cwd and not offered.shared:
            text = f"{spawn.cwd} on {host} has no commit in common with {repo.tree}"
            hint = f"name a clone of this repository, or omit --cwd; in a shallow clone, run `{UNSHALLOW}`"
            raise FileError(text, reason="other-project", hint=hint)
        if confined and (found := secret_in_history(repo, base, tokens)):
            raise secret_error(f"commits that change {found[0]}", found[1], "--from-here", "name a clone with cwd")
        size = 0
        if start.commit not in offered.shared:
            pack = repo.folder / "pack"
            size = write_pack(
                repo,
                start.commit,
                offered.shared,
                pack,
                offered.limit,
                _CLONE.format(host),
                thin=not offered.is_partial,
            )
            _upload(call, spawn.host, offered, pack, progress)
            persist(call, "project.import", ImportProject(spawn.host, offered.transfer, start.commit))
        omitted = omissions_of(repo, snapshot, repo.diff("diff-tree", "-r", repo.git("mktree"), start.commit))
        extra = f", plus your uncommitted work as {start.commit[:12]}" * (start.commit != repo.head)
        sent = f"sent {format_size(size)}" if size else "nothing had to be sent"
        notes = [f"the base {note}" for note in (*snapshot.included, *describe(omitted))]
        return SentProject(start, size, [f"base: {repo.head[:12]}{extra}; {sent}", *notes])


def _folder(repo: ScratchRepository, commit: str, here: Path) -> str:
    """Return the caller's folder in the worktree, or "" for its top or if the commit lacks that folder."""
    inner = here.relative_to(repo.tree)
    return str(inner) if inner.parts and repo.git("ls-tree", commit, "--", f"{inner}/") else ""


def _offer(repo: ScratchRepository, spawn: Spawn, start: StartPoint) -> OfferProject:
    return OfferProject(
        host=spawn.host,
        profile=spawn.profile,
        cwd=spawn.cwd,
        project=start.project,
        name=(repo.common_dir.parent if repo.common_dir.name == ".git" else repo.tree).name[:100],
        commits=sample_history(repo, [start.commit]),
        user=repo.settings.get("user.name", "")[:100],
        email=repo.settings.get("user.email", "")[:100],
    )


def _upload(call: Call, host: str, offered: Offered, pack: Path, progress: Progress) -> None:
    with pack.open("rb") as file:

        def move(offset: int, length: int) -> int:
            persist(call, "project.upload", UploadProject(host, offered.transfer, offset, data := file.read(length)))
            return len(data)

        in_pieces(pack.stat().st_size, offered.piece, move, progress)
