"""Keep a finished run's tasks and answers in the clone, so that it can be reviewed while its host is away."""

import contextlib
import hashlib
import secrets
from pathlib import Path

import msgspec

from fleettrio._util.files import make_folder, write_atomic
from fleettrio._util.transfers import Call
from fleettrio.git.projects.pieces import persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.model.records import RunError
from fleettrio.schema.runs import OneTask, RunView, TaskDetail, TaskDiff


class SavedReview(msgspec.Struct):
    """A run as its last fetch found it."""

    view: RunView
    details: dict[int, TaskDetail]

    def answer(self, method: str, params: msgspec.Struct) -> msgspec.Struct:
        """Answer `run.show`, `run.task` or `run.diff` in place of the host."""
        if not isinstance(params, OneTask):
            return self.view
        if params.n not in self.details:
            raise RunError("no-such-task", f"the run has no task {params.n}", "`fleettrio review` lists its tasks")
        if method == "run.diff":
            return TaskDiff("[the diff needs the host, or the task's branch as it was fetched]\n")
        return self.details[params.n]


def load_review(repo: ScratchRepository, run_id: str) -> SavedReview | None:
    try:
        return msgspec.json.decode(_path(repo, run_id).read_bytes(), type=SavedReview)
    except OSError, ValueError:
        return None


def save_review(call: Call, repo: ScratchRepository, view: RunView) -> None:
    """Replace the copy of a run, or discard it if the run has not finished. Ask only for the changed tasks."""
    run = view.summary
    earlier = load_review(repo, run.id)
    discard_review(repo, run.id)
    if run.state != "finished":
        return
    details = {task.n: earlier.details[task.n] for task in earlier.view.tasks if task in view.tasks} if earlier else {}
    for n in (task.n for task in view.tasks if task.n not in details):
        details[n] = persist(call, "run.task", OneTask(run.host, run.id, n))
    make_folder((path := _path(repo, run.id)).parent)
    draft = path.with_suffix(f".{secrets.token_hex(4)}")
    write_atomic(path, msgspec.json.encode(SavedReview(view, details)), draft, replace=True)


def discard_review(repo: ScratchRepository, run_id: str) -> None:
    with contextlib.suppress(OSError):
        _path(repo, run_id).unlink()


def _path(repo: ScratchRepository, run_id: str) -> Path:
    return repo.common_dir / "fleettrio-reviews" / hashlib.sha256(run_id.encode()).hexdigest()[:16]
