"""Send the caller's worktree to the host on which agents will work on it. The caller's repository does not change."""

import fnmatch
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import Call, FileError, Progress, no_progress
from fleettrio.config.paths import Paths
from fleettrio.errors import FleetTrioError
from fleettrio.git.likely_secrets import own_tokens, secret_error
from fleettrio.git.omissions import describe
from fleettrio.git.packing import Limit
from fleettrio.git.projects.branches import current_ref
from fleettrio.git.projects.names import default_branch, is_sendable, tags_of
from fleettrio.git.projects.packs import first_commit, opened, sample_history, write_pack
from fleettrio.git.projects.pieces import in_pieces, persist
from fleettrio.git.safety import CACHES
from fleettrio.git.scope import project_scope
from fleettrio.git.scratch_repository import UNSHALLOW, ScratchRepository
from fleettrio.git.secret_files import secret_in_history
from fleettrio.git.snapshot import Snapshot, omissions_of, take_snapshot
from fleettrio.schema.projects import MAX_NAMES, ImportProject, NameCommits, Named, Offered, OfferProject, UploadProject
from fleettrio.schema.spawns import Spawn, StartPoint

_CLONE = "name a clone on {} with --cwd"


class SentProject(NamedTuple):
    """Where agents can start, and how many bytes were sent."""

    start: StartPoint
    size: int


def send_project(
    call: Call,
    directory: str,
    spawn: Spawn,
    paths: Paths,
    note: Callable[[str], object],
    *,
    confined: bool = False,
    progress: Progress = no_progress,
) -> SentProject:
    """Give the host of `spawn` what it lacks of the worktree that contains `directory`. Raises `FleetTrioError`.

    `note` receives the inclusions and omissions, before any file leaves this host. `confined` is as for
    `attachments.handover.build_handover`.
    """
    with opened(directory, confined=confined) as repo:
        here = Path(directory).resolve()
        scope = project_scope(repo, here, (paths.config_dir, paths.keys_dir, paths.state_dir), own_tokens(paths))
        offer, offered = offer_project(call, repo, spawn.host, spawn.profile, spawn.cwd, [repo.head])
        if confined and (found := secret_in_history(repo, next(iter(offered.shared), ""), scope.tokens)):
            raise secret_error(f"commits that change {found[0]}", found[1], "--from-here", "name a clone with cwd")
        limit = limit_of(offered, spawn.host)
        snapshot = take_snapshot(repo, repo.folder, scope, limit)
        commit = snapshot.commit
        if commit != repo.head and repo.head in offered.shared:  # the host may have the same uncommitted work too
            offered = call("project.offer", msgspec.structs.replace(offer, commits=[commit, *offer.commits]))
        pack = repo.folder / "pack"
        is_new = commit not in offered.shared
        size = write_pack(repo, [commit], offered.shared, pack, limit, thin=not offered.is_partial) if is_new else 0
        for line in _notes(repo, here, snapshot, size):
            note(line)
        if scope.has_untracked and (ignored := _ignored(repo)):
            note(f"the base omits ignored files, which a profile's `setup` can create: {name_list(ignored)}")
        if is_new:
            upload(call, "project.upload", spawn.host, offered.transfer, offered.piece, pack, progress)
            persist(call, "project.import", ImportProject(spawn.host, offered.transfer, commit))
        if not spawn.cwd:
            _send_names(call, repo, spawn.host, offered.transfer, note)
        return SentProject(StartPoint(offer.project, commit, folder_in(repo, commit, here)), size)


def _ignored(repo: ScratchRepository) -> list[str]:
    """Return the ignored files and folders that an agent may miss."""
    options = ("--others", "--ignored", "--exclude-standard", "--directory")
    names = sorted(repo.git("ls-files", "-z", *options).split("\0")[:-1])
    # git also lists a folder that merely has nothing else in it.
    parents = {f"{parent}/" for name in names for parent in Path(name).parents}
    caches = set(CACHES) - {"node_modules"}
    return [
        name
        for name in names
        if name not in parents and not any(fnmatch.filter(Path(name).parts, each) for each in caches)
    ]


def _send_names(call: Call, repo: ScratchRepository, host: str, transfer: str, note: Callable[[str], object]) -> None:
    """Name the current branch, the default branch and the tags on `host`. Agents can work without them."""
    where = host or "this host"
    refs = {current_ref(repo): repo.head}
    for ref, tip in default_branch(repo).items():
        refs[ref] = repo.git("merge-base", repo.head, tip, empty_on=(1,))
        if refs[ref] != tip:
            note(f"the commits of {ref.removeprefix('refs/heads/')} that your HEAD lacks stay behind")
    tags, annotated = tags_of(repo)
    sendable = [(ref, commit) for ref, commit in (refs | tags).items() if commit and is_sendable(ref)]
    if len(sendable) > MAX_NAMES:
        note(f"the oldest {len(sendable) - MAX_NAMES} tags stay behind")
    refs = dict(sendable[:MAX_NAMES])
    params = NameCommits(host, transfer, refs, [ref for ref in annotated if ref in refs])
    try:
        named: Named = persist(call, "project.name", params)
    except FleetTrioError as error:
        note(f"your tags and branch names stay behind: {error}")
        return
    if named.left:
        note(f"these names are already in use on {where}, and differ from yours: {name_list(named.left)}")


def offer_project(
    call: Call, repo: ScratchRepository, host: str, profile: str, cwd: str, tips: list[str]
) -> tuple[OfferProject, Offered]:
    """Begin a transfer, and learn what `host` has of the history of `tips`."""
    where = host or "this host"
    if not repo.head:
        raise FileError(f"{repo.tree} has no commit yet", reason="no-work-tree", hint="make a first commit")
    if repo.is_shallow and not cwd:
        hint = f"run `{UNSHALLOW}`, or {_CLONE.format(where)}"
        raise FileError(f"{repo.tree} is a shallow clone", reason="shallow-clone", hint=hint)
    offer = _offer(repo, host, profile, cwd, tips)
    offered: Offered = call("project.offer", offer)
    if cwd and not offered.shared:
        text = f"{cwd} on {where} has no commit in common with {repo.tree}"
        hint = f"name a clone of this repository, or omit --cwd; in a shallow clone, run `{UNSHALLOW}`"
        raise FileError(text, reason="other-project", hint=hint)
    return offer, offered


def limit_of(offered: Offered, host: str) -> Limit:
    return Limit(offered.limit, f"have git ignore large files, {_CLONE.format(host or 'this host')}")


def _notes(repo: ScratchRepository, here: Path, snapshot: Snapshot, size: int) -> Iterator[str]:
    if here != repo.tree:
        yield f"the project is all of {repo.tree}"
    extra = f", plus your uncommitted work as {snapshot.commit[:12]}" if snapshot.commit != repo.head else ""
    yield f"base: {repo.head[:12]}{extra}; " + (f"sending {format_size(size)}" if size else "nothing has to be sent")
    omitted = omissions_of(repo, snapshot, repo.diff("diff-tree", "-r", repo.git("mktree"), snapshot.commit))
    yield from (f"the base {phrase}" for phrase in (*snapshot.included, *describe(omitted)))


def folder_in(repo: ScratchRepository, commit: str, here: Path) -> str:
    """Return the caller's folder in the worktree, or "" for its top or if the commit lacks that folder."""
    inner = here.relative_to(repo.tree)
    return str(inner) if inner.parts and repo.git("ls-tree", commit, "--", f"{inner}/") else ""


def _offer(repo: ScratchRepository, host: str, profile: str, cwd: str, tips: list[str]) -> OfferProject:
    return OfferProject(
        host=host,
        profile=profile,
        cwd=cwd,
        project=first_commit(repo),
        name=(repo.common_dir.parent if repo.common_dir.name == ".git" else repo.tree).name[:100],
        commits=sample_history(repo, tips),
        user=repo.settings.get("user.name", "")[:100],
        email=repo.settings.get("user.email", "")[:100],
    )


def upload(call: Call, method: str, host: str, transfer: str, piece: int, path: Path, progress: Progress) -> None:
    """Send a file in pieces of at most `piece` bytes."""
    with path.open("rb") as file:

        def move(offset: int, length: int) -> int:
            persist(call, method, UploadProject(host, transfer, offset, data := file.read(length)))
            return len(data)

        in_pieces(path.stat().st_size, piece, move, progress)
