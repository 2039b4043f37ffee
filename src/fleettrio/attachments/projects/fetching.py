"""Bring agents' work into the caller's repository, as the branches `fleet/HOST/NAME`.

Invariants:
1. The worktree, the index and all other branches stay as they are.
2. A branch only moves forward, unless it still is where the last fetch of the same agent left it. Its earlier tip is
   then saved under `refs/fleettrio/saved/`.
3. A branch that cannot move, or that is checked out, stays. The work then goes to `fleet/HOST/NAME.2`, and so on.
4. The agent's host learns that the work was fetched only once a branch has it.
"""

from __future__ import annotations

import itertools
import secrets
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext

from fleettrio.attachments.base import Call, FileError, Progress, no_progress
from fleettrio.attachments.projects.packs import import_pack, opened, present, sample_history
from fleettrio.attachments.projects.pieces import in_pieces, persist
from fleettrio.attachments.scratch_repository import UNSHALLOW, ScratchRepository
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.schema.files import Downloaded
from fleettrio.schema.projects import DownloadWork, Fetched, Packed, PackWork, WorkFetched
from fleettrio.schema.teams import Member, Members, Team

__all__ = ("describe_fetched", "fetch_work")

_LAST = "refs/fleettrio/fetched/"
_SAVED = "refs/fleettrio/saved/"


def fetch_work(
    call: Call,
    directory: str,
    addresses: list[str],
    *,
    confined: bool = False,
    progress: Callable[[str], AbstractContextManager[Progress]] = lambda _: nullcontext(no_progress),
) -> Iterator[Fetched]:
    """Fetch the work of each agent that `addresses` name. One agent's failure is a result, and not an error."""
    with opened(directory, confined=confined) as repo:
        stored = (path for name in ("refs", "logs") for path in (repo.common_dir / name).glob("**"))
        if confined and any(path.is_symlink() for folder in stored for path in (folder, *folder.iterdir())):
            raise FileError(f"the refs of {repo.tree} contain a link", reason="file-not-allowed", hint="ask the user")
        team: Members = call("team", Team(addresses, stopped=True))
        for host, problem in team.unanswered.items():
            yield Fetched(agent=f"@{host}", outcome="failed", reason="host-silent", detail=problem)
        for member in team.members:
            try:
                with progress(member.address) as report:
                    result = _fetch(call, repo, member, report)
            except FleetTrioError as error:
                reason = getattr(error, "reason", "failed")
                if reason == "other-project" and repo.is_shallow:  # the common commits may be those that it lacks
                    reason, error.hint = "shallow-clone", f"this clone is shallow; run `{UNSHALLOW}`, and try again"
                outcome = "skipped" if member.in_group and reason in ("other-project", "no-work-tree") else "failed"
                result = Fetched(
                    agent=member.address, outcome=outcome, reason=reason, detail=str(error), hint=error.hint
                )
            yield result


def describe_fetched(result: Fetched) -> list[str]:
    """Return the lines that report one agent's result."""
    if not result.branch:
        return [f"{result.agent}: {result.outcome}: {result.detail}"]
    parts = [f"{result.commits} commit{'s' * (result.commits > 1)}"] * (result.commits > 0)
    work = " and ".join([*parts, *["uncommitted work"] * result.has_uncommitted]) or "no work yet"
    changes = f" ({result.changes})" if result.changes else ""
    return [f"{result.branch}: {result.outcome}, with {work}{changes}", *(f"  {note}" for note in result.notes)]


def _fetch(call: Call, repo: ScratchRepository, member: Member, progress: Progress) -> Fetched:
    if member.problem:
        raise FileError(member.problem, reason="host-silent", hint=f"fleettrio ping {member.host}", exit_code=FAILED)
    last, transfer = _resolve(repo, _LAST + member.gid), secrets.token_hex(16)
    have = sample_history(repo, [tip for tip in (last, repo.head) if tip])
    packed: Packed = persist(call, "work.pack", PackWork(member.host, member.gid, transfer, have, repo.is_partial))
    with (pack := repo.folder / "pack").open("wb") as file:

        def move(offset: int, length: int) -> int:
            request = DownloadWork(member.host, member.gid, transfer, offset, length)
            piece: Downloaded = persist(call, "work.download", request)
            if not piece.data:
                raise FileError(f"{member.host} sent less than it announced", reason="malformed", exit_code=FAILED)
            return file.write(piece.data)

        in_pieces(packed.size, packed.piece, move, progress)
    import_pack(repo, pack, packed.commit)
    result = _summary(repo, member, packed)
    _place(repo, f"fleet/{member.host}/{member.name}", last, result)
    repo.write("update-ref", _LAST + member.gid, packed.commit)
    try:
        if removal := persist(call, "work.fetched", WorkFetched(member.host, member.gid, transfer)).detail:
            result.notes.append(removal)
    except FleetTrioError as error:
        result.notes.append(f"{member.host} was not told of this fetch, so `stop` will keep the worktree: {error}")
    return result


def _summary(repo: ScratchRepository, member: Member, packed: Packed) -> Fetched:
    """Describe the work since the agent's start or, if that is unknown, what the caller's HEAD lacks."""
    since = next(iter(present(repo, [packed.base] if packed.base else [])), repo.head)
    base = repo.git("merge-base", since, packed.commit, empty_on=(1,)) if since else ""
    # A partial clone may lack the earlier versions of the changed files.
    compare = ("diff-tree", "-r", "--shortstat", base or repo.git("mktree"), packed.commit)
    return Fetched(
        agent=member.address,
        outcome="created",
        commit=packed.commit,
        commits=int(repo.git("rev-list", "--count", packed.head, *[f"^{since}"] * bool(since))),
        has_uncommitted=packed.commit != packed.head,
        changes=repo.git(*compare, empty_on=(128,) if repo.is_partial else ()).strip(),
        notes=[f"it {note}" for note in packed.omitted],
    )


def _place(repo: ScratchRepository, name: str, last: str, result: Fetched) -> None:
    """Put the commit on the first of the agent's branches that can take it, and complete `result`."""
    commit, checkouts = result.commit, repo.query("worktree", "list", "--porcelain").splitlines()
    for number in itertools.count(1):
        result.branch = name + f".{number}" * (number > 1)
        tip = _resolve(repo, ref := f"refs/heads/{result.branch}")
        base = repo.git("merge-base", tip, commit, empty_on=(1,)) if tip else ""
        if tip == commit or (base == commit and tip != last):
            result.outcome = "unchanged"
            return
        is_free = f"branch {ref}" not in checkouts and not repo.query("symbolic-ref", "-q", ref, empty_on=(1,))
        if is_free and tip in (base, last):
            break
        result.notes.append(
            f"{result.branch} was left alone: it {'has other commits' if is_free else 'is checked out'}"
        )
    if tip != base:
        repo.write("update-ref", saved := f"{_SAVED}{result.branch}/{tip[:12]}", tip)
        result.notes.append(f"its earlier tip is saved as {saved}")
    repo.write("update-ref", "--create-reflog", "-m", "fleettrio fetch", ref, commit, tip)
    result.outcome = "updated" if tip else "created"


def _resolve(repo: ScratchRepository, ref: str) -> str:
    return repo.query("rev-parse", "-q", "--verify", ref, empty_on=(1,))
