"""Compare the caller's branch with a run's series, and send it to have the series replayed on it."""

from collections.abc import Sequence
from typing import NamedTuple

from fleettrio._util.transfers import Call, Progress
from fleettrio._util.usertext import escaped
from fleettrio.errors import USAGE
from fleettrio.git.packing import Limit
from fleettrio.git.projects.branches import current_ref, list_refs, resolve
from fleettrio.git.projects.packs import fetch_missing, present, write_pack
from fleettrio.git.projects.pieces import persist
from fleettrio.git.projects.sending import upload
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.merged import git_of, is_on_own_branch
from fleettrio.runs.laptop.progress import Judged, progress_since
from fleettrio.runs.model.follow_ups import LEFT_OUT
from fleettrio.runs.model.judge import BranchState
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import Part, PreparedRun, PrepareRun, RunResults, RunSummary, RunView, UpdateRun

_HEADS = "refs/heads/"
_MAX_NAMED = 5


class Position(NamedTuple):
    """Where the branch is for which a run's work is meant."""

    standing: BranchState = "unknown"
    branch: str = ""
    commit: str = ""
    is_checked_out: bool = True
    behind: int = 0
    """The number of its commits that the combined work lacks."""
    lost: Sequence[str] = ()
    """The first of the commits that it no longer has, but the combined work does."""
    conflicts: list[str] | None = None
    """The files that conflict. None if this git cannot tell."""
    parts: Sequence[Judged] = ()
    rest: frozenset[int] = frozenset()
    """The tasks that it still needs."""

    @property
    def dropped(self) -> list[int]:
        """The dropped tasks whose changes it has."""
        return [part.n for part, standing in self.parts if part.commit and standing == "merged" and _is_dropped(part)]

    def has(self, n: int) -> bool:
        """Return whether it has any work of a task."""
        return any(part.n == n and part.commit and standing == "merged" for part, standing in self.parts)


def _is_dropped(part: Part) -> bool:
    return part.state in ("dropped", "removed")


def current_branch(repo: ScratchRepository, run_name: str = "") -> str:
    """Return the branch that is checked out, or "" unless it is one of the caller's own."""
    return escaped(current_ref(repo).removeprefix(_HEADS)) if is_on_own_branch(repo, run_name) else ""


def position_of(repo: ScratchRepository, run: RunSummary, results: RunResults | None) -> Position:
    """Judge the branch that the run has recorded, unless the one that is checked out has merged the work."""
    if results and results.summary.combined.commit != run.combined.commit:
        results = None

    current = current_branch(repo, run.name)
    here = _position(repo, run, results, current, repo.head) if current else Position()
    if not (run.branch or current or current_ref(repo)):  # it has started from a detached HEAD too
        detached = _position(repo, run, results, "HEAD", repo.head)
        return here if detached.standing == "merged" else detached
    if run.branch in ("", current) or here.standing == "merged":
        return here

    commit = resolve(repo, _HEADS + run.branch)
    if not commit:
        return Position("gone", run.branch)
    return _position(repo, run, results, run.branch, commit)._replace(is_checked_out=False)


def _position(
    repo: ScratchRepository, run: RunSummary, results: RunResults | None, branch: str, commit: str
) -> Position:
    position = Position("below", branch, commit)
    if results:
        progress = progress_since(repo, results, commit)
        parts = progress.parts[run.id]
        wanted = {part.n for part, _ in parts if not _is_dropped(part)}
        position = position._replace(parts=parts, rest=frozenset(wanted - progress.closed(results)))

    git = git_of(repo)
    head, tip = run.head or run.base, run.combined.commit or ""
    known = present(repo, filter(None, (head, tip)))
    work = [each for each in position.parts if each.part.commit and each.part.state == "succeeded"]
    combined = {standing for part, standing in work if part.final == tip}

    # A follow-up that takes a merged task out again leaves a tip that the branch has had before.
    has_tip = tip in known and git.contains(commit, tip) and "absent" not in combined
    if (has_tip or combined == {"merged"}) and not position.dropped:
        return position._replace(standing="merged")

    if commit == head:
        return position
    if head not in known:
        return position._replace(standing="moved")

    is_within_series = tip in known and commit != tip and git.contains(commit, head) and git.contains(tip, commit)
    has_nothing_to_replay = not tip and run.state == "finished" and all(standing == "merged" for _, standing in work)
    if is_within_series or has_nothing_to_replay:
        return position
    return _moved(repo, position, head, tip if tip in known else head)


def _moved(repo: ScratchRepository, position: Position, head: str, newest: str) -> Position:
    """Describe how a branch differs from the combined work `newest`, which stands on `head`."""
    git = git_of(repo)
    behind = int(git("rev-list", "--count", position.commit, f"^{newest}", "--"))
    lost = git("log", f"-{_MAX_NAMED}", "--format=%h %s", head, f"^{position.commit}", "--").splitlines()
    position = position._replace(standing="moved", behind=behind, lost=[*map(escaped, lost)])
    if lost or not behind:
        return position

    options = ("--write-tree", "--name-only", "--no-messages")
    merge = git.run("merge-tree", *options, position.commit, newest, codes=(0, 1, 128, 129))
    files = merge.stdout.decode(errors="replace").split("\n")[1:-1]
    return position._replace(conflicts=[*map(escaped, files)] if merge.returncode < 2 else None)


def replaced_remotes(repo: ScratchRepository, run: RunSummary) -> list[str]:
    """Return the remotes to which the caller has pushed a combined branch that the run has since replaced."""
    branch, tip = run.combined.branch, run.combined.commit
    if not (branch and tip):
        return []
    pushed = list_refs(repo, f"refs/remotes/*/{branch}")
    replaced = (ref for ref, commit in pushed.items() if not git_of(repo).contains(tip, commit))
    return [escaped(ref.removeprefix("refs/remotes/").removesuffix(f"/{branch}")) for ref in replaced]


def send_branch(
    call: Call, repo: ScratchRepository, view: RunView, results: RunResults, onto: str, progress: Progress
) -> str:
    """Have the host replay the series on the branch `onto`, by default the run's own. Say what happens."""
    run = results.summary
    branch = branch_to_send(repo, run, onto)
    position = _position(repo, run, results, branch, resolve(repo, _HEADS + branch))

    has_left_out = any(task.combined in LEFT_OUT for task in view.tasks)
    has_reverted = any(standing == "reverted" for _, standing in position.parts) and position.commit != run.head
    is_needed = position.standing == "moved" or has_left_out or has_reverted
    if not is_needed and onto in ("", run.branch):
        return "there is nothing to update"

    prepared: PreparedRun = persist(call, "run.prepare", PrepareRun(run.host, results.profiles))
    shared = present(repo, filter(None, (run.base, run.head, run.combined.commit)))
    if repo.is_partial:
        fetch_missing(repo, position.commit, shared)
    limit = Limit(prepared.limit, f"raise `[files] message_bytes` on {run.host}, or rebase by hand")
    write_pack(repo, [position.commit], shared, pack := repo.folder / "pack", limit, thin=False)
    upload(call, "run.upload", run.host, prepared.transfer, prepared.piece, pack, progress)

    request = UpdateRun(run.host, run.id, prepared.transfer, position.commit, branch)
    request.merged = [part.commit for part, standing in position.parts if part.commit and standing == "merged"]
    request.reverted = [part.commit for part, standing in position.parts if part.commit and standing == "reverted"]
    persist(call, "run.update", request)
    return f"{run.host} replays the tasks on {branch}" + (", and checks the result" if results.options.check else "")


def branch_to_send(repo: ScratchRepository, run: RunSummary, onto: str) -> str:
    """Return the branch of an update, or refuse if that is in doubt."""
    if onto:
        if onto.startswith(f"run/{run.name}/") or _HEADS + onto not in list_refs(repo, _HEADS):
            raise RunError(
                "usage", f"--onto names {escaped(onto)}, which is no branch of your own", "correct it", USAGE
            )
        return onto

    current = current_branch(repo, run.name)
    if not current or run.branch not in ("", current):
        text = f"the run's work is meant for {run.branch}, which is not checked out" if run.branch else ""
        hint = "name the branch that is to get the work, with --onto BRANCH"
        raise RunError("usage", text or "HEAD is not a branch of your own", hint, USAGE)
    return current
