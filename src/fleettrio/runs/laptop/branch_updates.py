"""Compare the caller's branch with a run's combined work, and send it to be merged with that."""

from collections.abc import Sequence
from typing import NamedTuple

from fleettrio._util.transfers import Call, Progress
from fleettrio._util.usertext import escaped
from fleettrio.git.packing import Limit
from fleettrio.git.projects.packs import present, write_pack
from fleettrio.git.projects.pieces import persist
from fleettrio.git.projects.sending import upload
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.merged import git_of, is_on_own_branch
from fleettrio.runs.laptop.progress import progress_since
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import PreparedRun, PrepareRun, RunResults, UpdateRun


class Position(NamedTuple):
    """Where the caller's own branch is. The defaults are those of any other HEAD."""

    branch: str = ""
    is_merged: bool = False
    """Whether it has all the combined work, or has merged the combined branch, and has no dropped task."""
    behind: int = 0
    """Otherwise, the number of its commits that the combined work lacks."""
    needs_update: bool = False
    """Whether there are any, or the combined work has a commit of the caller's that it no longer has."""
    conflicts: list[str] | None = None
    """The files that conflict. None if this git cannot tell."""
    dropped: Sequence[int] = ()
    """The dropped tasks whose changes it has."""
    rest: frozenset[int] = frozenset()
    """The tasks that it still needs."""


def position_of(repo: ScratchRepository, run: RunResults) -> Position:
    if not is_on_own_branch(repo, run.summary.name):
        return Position()
    git = git_of(repo)
    progress = progress_since(repo, run)
    parts = progress.parts[run.summary.id]
    work = [each for each in parts if each.part.commit]
    wanted = {part.n for part, _ in parts if part.state not in ("dropped", "removed")}
    position = Position(
        escaped(repo.query("symbolic-ref", "--short", "HEAD")),
        dropped=[part.n for part, standing in work if standing == "merged" and part.n not in wanted],
        rest=frozenset(wanted - progress.closed(run)),
    )
    tip = run.summary.combined.commit
    combined = [standing for part, standing in work if part.final == tip and part.n in wanted]
    is_fetched = bool(tip and present(repo, [tip]))
    has_all = tip and (set(combined) == {"merged"} or (is_fetched and git.contains(repo.head, tip)))
    if has_all and not position.dropped:
        return position._replace(is_merged=True)
    known = tip if tip and is_fetched else run.head
    if not tip and run.summary.state == "finished":
        return position
    if not (present(repo, [known]) and git("merge-base", repo.head, known, codes=(0, 1))):
        return position
    behind = int(git("rev-list", "--count", repo.head, f"^{known}", "--"))
    has_lost = run.head != run.summary.base and not (present(repo, [run.head]) and git.contains(repo.head, run.head))
    position = position._replace(behind=behind, needs_update=bool(behind) or has_lost)
    if not behind:
        return position
    merge = git.run(
        "merge-tree", "--write-tree", "--name-only", "--no-messages", repo.head, known, codes=(0, 1, 128, 129)
    )
    files = merge.stdout.decode(errors="replace").split("\n")[1:-1]
    return position._replace(conflicts=[*map(escaped, files)] if merge.returncode < 2 else None)


def send_head(call: Call, repo: ScratchRepository, run: RunResults, progress: Progress) -> str:
    """Have the host merge HEAD into the combined work, if it needs that. Say what happens."""
    summary = run.summary
    position = position_of(repo, run)
    if not position.branch:
        raise RunError("usage", "HEAD is not a branch of your own", "switch to the branch that is to get the work")
    if not position.needs_update:
        return "there is nothing to update"
    prepared: PreparedRun = persist(call, "run.prepare", PrepareRun(summary.host, run.profiles))
    shared = present(repo, filter(None, (summary.base, run.head, summary.combined.commit)))
    limit = Limit(prepared.limit, f"raise `[files] message_bytes` on {summary.host}, or merge by hand")
    write_pack(repo, [repo.head], shared, pack := repo.folder / "pack", limit, thin=False)
    upload(call, "run.upload", summary.host, prepared.transfer, prepared.piece, pack, progress)
    persist(
        call, "run.update", UpdateRun(summary.host, summary.id, prepared.transfer, repo.head, position.branch[:200])
    )
    return f"{summary.host} merges {position.branch} into the combined work, and checks the result"
