"""Refuse a run whose agents would lack a document, or whose work no test would check. Functions raise `RunError`."""

from fleettrio._util.phrases import name_list
from fleettrio.errors import USAGE
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.audit.names import is_source, is_test
from fleettrio.runs.laptop.continuing import Continuation
from fleettrio.runs.laptop.included_files import INCLUDE
from fleettrio.runs.laptop.named_documents import missing_documents
from fleettrio.runs.laptop.plan_file import paths_in_head
from fleettrio.runs.laptop.run_plan import RunPlan
from fleettrio.runs.model.records import RunError

_RUST_TEST = r"^[[:space:]]*#\[([a-z_]+::)?test[](]"
"""Rust keeps its unit tests in the sources."""


def check_documents(repo: ScratchRepository, plan: RunPlan, continued: Continuation) -> None:
    """Refuse a new task that names a document which stays behind in the clone."""
    if plan.allow_dirty:
        return
    stored = (part.key for part in continued.updated.parts) if continued.updated else ()
    old = {*stored, *continued.earlier.done}
    tasks = [task for task in continued.tasks.tasks if task.key not in old]
    untracked, ignored = missing_documents(repo, plan, tasks)
    remedies = []
    if untracked:
        remedies.append(f"commit {name_list(untracked)}")
    if ignored:
        remedies.append(f"name the ignored {name_list(ignored)} in {INCLUDE}")
    if remedies:
        text = f"a run starts from HEAD, which lacks what the tasks name: {name_list([*untracked, *ignored])}"
        raise RunError("uncommitted", text, f"{', and '.join(remedies)}; if no task needs that, add --allow-dirty")


def require_check(repo: ScratchRepository, plan: RunPlan) -> None:
    """Refuse a new run of a project with tests, if `--check` was neither given nor inherited."""
    if "check" in plan.omitted and not plan.options.check and (test := _first_test(repo)):
        text = f"the project has tests, such as {test}, but the run has no check"
        raise RunError("no-check", text, "add --check with the command that runs them, or --check '' for none", USAGE)


def _first_test(repo: ScratchRepository) -> str:
    paths = paths_in_head(repo)
    test = next((path for path in paths if is_source(path) and is_test(path)), "")
    if test or not any(path.endswith(".rs") for path in paths):
        return test
    found = repo.git("grep", "-lzE", _RUST_TEST, "--", "*.rs", env={"GIT_LITERAL_PATHSPECS": "0"}, empty_on=(1,))
    return found.partition("\0")[0]
