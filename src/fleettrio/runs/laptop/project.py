"""What a run needs of the caller's clone apart from its commits, and what stays behind."""

import functools
import stat
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import msgspec

from fleettrio._util.phrases import name_list
from fleettrio._util.sizes import format_size
from fleettrio._util.transfers import FileError
from fleettrio.git.omissions import describe
from fleettrio.git.projects.branches import resolve
from fleettrio.git.safety import version_problem
from fleettrio.git.scratch_repository import ScratchRepository
from fleettrio.git.snapshot import Snapshot, omissions_of
from fleettrio.runs.laptop.git_rules import rules_of
from fleettrio.runs.laptop.included_files import INCLUDE, select
from fleettrio.schema.runs import MAX_REQUEST_BYTES, RunRequest


def with_local_state(repo: ScratchRepository, request: RunRequest) -> RunRequest:
    """Add the included files and the caller's rules to a request."""
    if problem := version_problem(repo.query("--version")):
        raise FileError(problem, reason="old-git", hint="update git on this machine")
    commands = f"{request.options.setup}\n{request.options.check}"
    rules = rules_of(repo, request.refs, commands)
    return msgspec.structs.replace(request, files=_included_files(repo, request.folder), rules=rules)


def check_size(size: int) -> None:
    if size > MAX_REQUEST_BYTES:
        text = f"the tasks and the files that {INCLUDE} names exceed {format_size(MAX_REQUEST_BYTES)}"
        raise FileError(text, reason="files-oversize", hint="have --setup create large files, such as dependencies")


def _included_files(repo: ScratchRepository, folder: str) -> dict[str, tuple[int, bytes]]:
    found = {name: (repo.tree / name).stat() for name in select(repo, folder).files}
    check_size(sum(status.st_size for status in found.values()))
    return {name: (stat.S_IMODE(status.st_mode), (repo.tree / name).read_bytes()) for name, status in found.items()}


def uncommitted(repo: ScratchRepository, file: Path | None) -> list[str]:
    """Return the changed tracked files, and the untracked ones in the task file's folder unless that is the top."""
    folder = file.parent if file and file.parent != repo.tree and file.is_relative_to(repo.tree) else None
    return [
        name
        for name, is_tracked in _status(repo).items()
        if is_tracked or (folder and (repo.tree / name).is_relative_to(folder))
        if repo.tree / name != file
    ]


@functools.lru_cache(maxsize=1)  # one command asks twice
def _status(repo: ScratchRepository) -> dict[str, bool]:
    """Map each uncommitted file to whether git tracks it. Only the caller's own git has filters such as Git LFS."""
    options = ("--porcelain", "-z", "--untracked-files=all", "--no-renames", "--ignore-submodules=dirty")
    entries = repo.query("--no-optional-locks", "status", *options).split("\0")[:-1]
    untracked_first = sorted(entries, key=lambda each: each[0] != "?")  # after `git rm --cached`, a file is both
    return {each[3:]: each[0] != "?" for each in untracked_first if PurePosixPath(each[3:]).name != INCLUDE}


def notes(repo: ScratchRepository, request: RunRequest, file: Path | None, *, has_untracked: bool) -> Iterator[str]:
    """Say what is included and omitted. `file` is the task file, which need not be committed."""
    changed = (name for name, is_tracked in _status(repo).items() if is_tracked or has_untracked)
    if others := [name for name in changed if repo.tree / name != file]:
        yield f"warning: uncommitted changes stay behind: {name_list(others)}"
    if file and request.format not in ("", "list") and not file.is_relative_to(repo.tree):
        yield "warning: the plan is outside the repository; agents get its tasks, but no design or other file beside it"
    if request.folder:
        yield f"the project is all of {repo.tree}; agents, set-up and checks start in {request.folder}"
    yield from notes_on_included(repo, request.folder)
    if repo.query("config", "--bool", "commit.gpgsign", empty_on=(1,)) == "true":
        yield "you sign your commits, but those of the run are unsigned"
    everything = repo.diff("diff-tree", "-r", repo.git("mktree"), repo.head)
    omitted = omissions_of(repo, Snapshot(repo.head, [], {"submodule": ()}), everything)
    # A set-up that mentions `submodule` or `lfs` fetches those files.
    omitted = {reason: paths for reason, paths in omitted.items() if reason not in request.options.setup}
    yield from (f"warning: the base {phrase}" for phrase in describe(omitted))
    if resolve(repo, "refs/heads/run"):
        yield "warning: you have a branch named run, so the run's branches get hyphens in place of slashes"


def notes_on_included(repo: ScratchRepository, folder: str) -> Iterator[str]:
    """Say which ignored files a run gets that is started in `folder`, and which lines of the lists select none."""
    files, symlinks, idle = select(repo, folder)
    if files:
        yield f"each checkout gets these ignored files: {name_list(files)}"
    if symlinks:
        yield f"warning: {INCLUDE} does not follow symlinks, so these stay behind: {name_list(symlinks)}"
    if idle:
        lines = name_list([f"`{line.text}` ({line.folder / INCLUDE}:{line.number})" for line in idle])
        yield f"warning: these lines select no ignored file: {lines}; write one pattern on each line, as in .gitignore"
