"""What the operator asks of `run`, and the options that a new run takes from an earlier one."""

import shlex
from collections import Counter
from pathlib import Path

import msgspec

from fleettrio.git.projects.sending import folder_in
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.runs.laptop.results import recorded_results
from fleettrio.runs.laptop.source import source_of
from fleettrio.runs.reading.task_file import TaskFile
from fleettrio.runs.wording.status import describe_team
from fleettrio.schema.runs import RunOptions


class RunPlan(msgspec.Struct, kw_only=True):
    """What the operator has asked for."""

    name: str
    tasks: TaskFile
    options: RunOptions
    omitted: list[str] = []
    """The options that were not given."""
    extra: dict[str, object] = {}
    """The fields of `ExtraOptions` that were given."""
    directory: Path
    """The caller's folder, without symlinks."""
    file: Path | None = None
    """The task file, which need not be committed. None for a stream."""
    host: str = ""
    profiles: list[str] = []
    cwd: str = ""
    new: bool = False
    allow_dirty: bool = False
    rerun_failed: bool = False
    as_list: bool = False
    source: str = ""
    folder: str = ""
    in_order: bool = False
    list_name: str = ""
    list_keys: list[str] = []
    """The last five are as in `RunRequest`."""

    def locate(self, repo: ScratchRepository, own_host: str) -> None:
        """Fill in what depends on the clone, and the default host."""
        self.host = self.host or own_host
        self.source = source_of(repo, self.file)
        self.folder = folder_in(repo, repo.head, self.directory) if repo.head else ""


def inherit(repo: ScratchRepository, plan: RunPlan) -> list[str]:
    """Fill in the omitted options from the last run in the plan's folder and on its host, and say which."""
    runs = [run for run in recorded_results(repo) if (run.summary.host, run.folder) == (plan.host, plan.folder)]
    if not runs:
        return []
    last = runs[-1]
    words = []
    for name in ("setup", "check"):
        if name in plan.omitted and (command := getattr(last.options, name)):
            setattr(plan.options, name, command)
            words += [f"--{name}", command]
    if "teardown" in plan.omitted and last.extra.teardown:
        plan.extra["teardown"] = last.extra.teardown
        words += ["--teardown", last.extra.teardown]
    if "profiles" in plan.omitted and last.profiles:
        plan.profiles = last.profiles
        words += ["--with", describe_team(Counter(last.profiles), ",")]
    if "verifier" in plan.omitted and last.extra.verifier and plan.options.check and plan.extra.get("verify", True):
        plan.extra["verifier"] = last.extra.verifier
        words += ["--verify", last.extra.verifier]
    if "models" in plan.omitted:
        used = [*plan.profiles, plan.extra.get("verifier")] if plan.profiles else last.extra.models
        models = {name: model for name, model in last.extra.models.items() if name in used}
        plan.extra |= {"models": models} if models else {}
        words += (word for name, model in models.items() for word in ("--model", f"{name}={model}"))
    if "cwd" in plan.omitted and last.cwd:
        plan.cwd = last.cwd
        words += ["--cwd", last.cwd]
    for name in ("read", "write"):
        if name in plan.omitted and (paths := getattr(last.extra, name)):
            plan.extra[name] = paths
            words += (word for path in paths for word in (f"--{name}", path))
    return [f"as in the run {last.summary.name}: {shlex.join(words)}"] if words else []
