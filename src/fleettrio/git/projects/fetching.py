"""Bring agents' work into the caller's repository, as the branches `fleet/HOST/NAME`.

Invariants:
1. The worktree, the index and all other branches stay as they are.
2. The agent's host learns that the work was fetched only once refs lead to all of it.
"""

import hashlib
import re
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext

import msgspec

from fleettrio._util.phrases import counted, name_list
from fleettrio._util.transfers import Call, FileError, Progress, no_progress
from fleettrio._util.usertext import escaped
from fleettrio.errors import FAILED, FleetTrioError
from fleettrio.git.projects.branches import SAVED, place, resolve
from fleettrio.git.projects.packs import git_errors, import_pack, opened, sample_history
from fleettrio.git.projects.pieces import in_pieces, persist
from fleettrio.git.projects.summary import summarise
from fleettrio.git.scratch_repository import UNSHALLOW, ScratchRepository
from fleettrio.schema.files import Downloaded
from fleettrio.schema.projects import DownloadWork, Fetched, Packed, PackWork, WorkFetched
from fleettrio.schema.teams import Member, Members, Team

_LAST = "refs/fleettrio/fetched/"
_STASHES = "refs/fleettrio/stashes/"
_MAX_SIDE_TIPS = 100
_MAX_NAME = 60
_PACK_FAILURES = frozenset({"files-oversize", "oversize", "git-failed"})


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
        stored = (path for name in ("refs", "logs") for path in (repo.common_dir / name).glob("**/"))
        if confined and any(path.is_symlink() for folder in stored for path in (folder, *folder.iterdir())):
            raise FileError(f"the refs of {repo.tree} contain a link", reason="file-not-allowed", hint="ask the user")
        team: Members = call("team", Team(addresses, stopped=True))
        for host, problem in team.unanswered.items():
            yield Fetched(agent=f"@{host}", outcome="failed", reason="host-silent", detail=problem)
        names = Counter(member.name for member in team.members)
        for member in team.members:
            try:
                with progress(member.address) as report, git_errors(repo.tree, confined=confined):
                    result = _fetch(call, repo, member, report)
            except FleetTrioError as error:
                reason = getattr(error, "reason", "failed")
                if reason == "other-project" and repo.is_shallow:  # the common commits may be those that it lacks
                    reason, error.hint = "shallow-clone", f"this clone is shallow; run `{UNSHALLOW}`, and try again"
                is_one_of_several = member.in_group or names[member.name] > 1
                outcome = "skipped" if is_one_of_several and reason in ("other-project", "no-work-tree") else "failed"
                result = Fetched(
                    agent=member.address, outcome=outcome, reason=reason, detail=str(error), hint=error.hint
                )
            yield result


def fetch_failed(results: list[Fetched]) -> bool:
    """Return whether any agent failed, or all were skipped."""
    outcomes = {result.outcome for result in results}
    return "failed" in outcomes or outcomes == {"skipped"}


def describe_fetched(result: Fetched) -> list[str]:
    """Return the lines that report one agent's result."""
    if not result.branch:
        return [f"{result.agent}: {result.outcome}: {result.detail}"]
    parts = [counted(result.commits, "commit")] if result.commits > 0 else []
    if result.has_uncommitted:
        parts.append("uncommitted work")
    work = " and ".join(parts) or "no new work"
    changes = f" ({result.changes})" if result.changes else ""
    notes = [*result.notes]
    if result.commit_first:
        notes.append(f"before you take it, commit your changes to {name_list(result.commit_first)}")
    if result.merge_command:
        notes.append(f"to take it: {result.merge_command}")
    return [f"{result.branch}: {result.outcome}, with {work}{changes}", *(f"  {note}" for note in notes)]


def _fetch(call: Call, repo: ScratchRepository, member: Member, progress: Progress) -> Fetched:
    if member.problem:
        raise FileError(member.problem, reason="host-silent", hint=f"fleettrio ping {member.host}", exit_code=FAILED)
    notes = []
    transfer = secrets.token_hex(16)
    try:
        packed = _download(call, repo, member, transfer, progress, side_work=True)
    except FleetTrioError as error:  # a large file that the agent has reset away must not block the rest
        if getattr(error, "reason", "") not in _PACK_FAILURES:
            raise
        transfer = secrets.token_hex(16)
        packed = _download(call, repo, member, transfer, progress, side_work=False)
        notes.append(f"its other branches, stashes and abandoned commits stay on {member.host}: {error}")
    placed = place(repo, f"fleet/{member.host}/{member.name}", packed.commit, _LAST + member.gid)
    result = summarise(repo, member.address, packed, placed)
    result.notes += notes
    for ref, note in _place_side_work(repo, member, packed):
        result.side_refs.append(ref)
        result.notes.append(note)
    try:
        if removal := persist(call, "work.fetched", WorkFetched(member.host, member.gid, transfer)).detail:
            result.notes.append(removal)
    except FleetTrioError as error:
        result.notes.append(f"{member.host} was not told of this fetch, so `stop` will keep the worktree: {error}")
    return result


def _download(
    call: Call, repo: ScratchRepository, member: Member, transfer: str, progress: Progress, *, side_work: bool
) -> Packed:
    """Add the agent's commits to the repository."""
    have = sample_history(repo, [tip for tip in (resolve(repo, _LAST + member.gid), repo.head) if tip])
    have += repo.query("for-each-ref", "--format=%(objectname)", f"{_LAST}{member.gid}+*").split()[:_MAX_SIDE_TIPS]
    params = PackWork(member.host, member.gid, transfer, have, repo.is_partial, side_work or msgspec.UNSET)
    packed: Packed = persist(call, "work.pack", params)
    with (pack := repo.folder / "pack").open("wb") as file:

        def move(offset: int, length: int) -> int:
            request = DownloadWork(member.host, member.gid, transfer, offset, length)
            piece: Downloaded = persist(call, "work.download", request)
            if not piece.data:
                raise FileError(f"{member.host} sent less than it announced", reason="malformed", exit_code=FAILED)
            return file.write(piece.data)

        in_pieces(packed.size, packed.piece, move, progress)
    import_pack(
        repo, pack, packed.commit, *packed.branches.values(), *packed.stashes, *filter(None, [packed.abandoned])
    )
    return packed


def _place_side_work(repo: ScratchRepository, member: Member, packed: Packed) -> Iterator[tuple[str, str]]:
    """Give each piece of side work a ref, and yield it with a note. The other host chose the names of the branches."""
    agent = f"{member.host}/{member.name}"
    for name, commit in packed.branches.items():
        label = re.sub(r"[^\w-]", "-", name.encode()[:_MAX_NAME].decode(errors="ignore"))
        last_ref = f"{_LAST}{member.gid}+{hashlib.sha256(name.encode()).hexdigest()[:16]}"
        placed = place(repo, f"fleet/{agent}+{label}", commit, last_ref)
        yield (
            f"refs/heads/{placed.branch}",
            "; ".join([f"its branch {escaped(name)} is {placed.branch}", *placed.notes]),
        )
    for commit in packed.stashes:
        repo.write("update-ref", ref := f"{_STASHES}{agent}/{commit[:12]}", commit)
        yield ref, f"it has a stash: git stash apply {ref}"
    if packed.abandoned:
        repo.write("update-ref", ref := f"{SAVED}fleet/{agent}/{packed.abandoned[:12]}", packed.abandoned)
        yield ref, f"commits that it amended or abandoned are saved as {ref}"
