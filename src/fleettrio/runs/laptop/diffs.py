"""Get a task's diff: from the fetched commits, which are what the caller would merge, or else from the host."""

import contextlib
import tempfile

from fleettrio._util.transfers import Call, FileError
from fleettrio.git.projects.pieces import persist
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.git.repository import CUT
from fleettrio.schema.runs import OneTask, RunSummary, RunTask, TaskDiff
from fleettrio.wire.causal import is_object_id

_MAX_BYTES = 2**20


def origin_of(run: RunSummary, task: RunTask) -> str:
    """Return the commit from which a task's changes are measured."""
    return task.origin if task.origin and is_object_id(task.origin) else run.base


def diff_of(call: Call, repo: ScratchRepository, run: RunSummary, task: RunTask) -> str:
    """Return a patch, which is cut with a mark if it is long."""
    if not task.commit:
        return ""
    commits = (origin_of(run, task), task.commit)
    if task.branch and all(map(is_object_id, commits)):
        # A partial clone may lack a file.
        with contextlib.suppress(FileError), tempfile.TemporaryFile(dir=repo.folder) as file:
            repo.write_patch(*commits, file, binary=False)
            file.seek(0)
            text = file.read(_MAX_BYTES).decode(errors="replace")
            return text + CUT if file.read(1) else text
    diff: TaskDiff = persist(call, "run.diff", OneTask(run.host, run.id, task.n))
    return diff.text
